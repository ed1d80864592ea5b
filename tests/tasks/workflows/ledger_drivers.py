"""Users of the random programs in `test_random_ledgers`, each with the rules for its ledger."""

from __future__ import annotations

import random
import re
import threading
from collections import Counter, defaultdict
from datetime import timedelta
from typing import Any

from tests.support.patience import PATIENCE, eventually
from tests.support.workflows import Incidents
from tocsin.clock import now
from tocsin.store.workflows.lost_requests import HAS_LOST_REQUEST
from workflows.ledger_programs import EFFECTS, generate, walk

MAX_RESETS = 8
_BREAKS_INVARIANT = re.sub(r"ON_DAYS\(.*?\)", "true", HAS_LOST_REQUEST)
_TABLES = (
    "workflow_events",
    "workflow_inbox",
    "attempts",
    "run_outputs",
    "dead_runs",
    "runs",
    "workflow_jobs",
    "workflows",
    "jobs",
)


class Driver:
    """User of one program."""

    has_faults = False

    def __init__(self, incidents: Incidents, seed: int) -> None:
        self.chance, self.tag, self._incidents = random.Random(seed), f"p{seed}", incidents
        self.is_cancelled = self.chance.random() < 0.25
        self.program = generate(self.chance, may_fail=not self.is_cancelled, with_families=True)
        self.ledger = incidents.ledger(self.tag)
        self.sent: list[str] = []
        self.actions: Counter[str] = Counter()
        self.end: dict[str, Any] = {}

    def drive(self) -> None:
        arguments = [self.tag, self.program, []]
        self._request("", workflow="workflows.ledger_programs.program", id=self.tag, args=arguments)
        for number in range(self.chance.randint(0, 4)):
            self._let_it_work()
            self._act(self.chance.choice(("signal", "update", "pause", "reset")), f"m{number}")
        self._let_it_work()
        if self.is_cancelled:
            self._request("/cancel")
            self.ledger.add("cancelled")
        else:
            self._act("signal", "end")
        while (status := self._wait()) == "failed" and self.actions["repair"] < MAX_RESETS:
            self._repair()
        assert status == ("cancelled" if self.is_cancelled else "succeeded"), self.end["error"]

    def _let_it_work(self) -> None:
        threading.Event().wait(
            self.chance.choice((0, 0.02, 0.1, 0.3))
        )  # chooses a random point, and waits for nothing

    def _act(self, action: str, name: str) -> None:
        self.actions[action] += 1
        if action == "reset":
            self._request("/reset")
        elif action == "pause":
            if "code" not in self._request("/pause"):
                self.ledger.add("paused")
                self._let_it_work()
                self.ledger.add("resumed")
                self._request("/resume")
        else:
            while not self._send(action, name):
                assert self._wait() == "failed"
                assert self.actions["repair"] < MAX_RESETS, self.end["error"]
                self._repair()
            self.sent.append(name)

    def _send(self, kind: str, name: str) -> bool:
        """Send a message; return False if the workflow has failed first. An update is sent again with its ID."""
        if kind == "signal":
            return "code" not in self._request("/signal", name="note", args=[name])
        if "code" in (accepted := self._request("/update", name="deposit", args=[name], id=name)):
            return False
        reply = self._get(f"{accepted['runId']}/answers/{name}")
        assert reply.get("result") == name or reply.get("code") == "workflow_ended", reply
        return "code" not in reply

    def _repair(self) -> None:
        self.actions["repair"] += 1
        if self.chance.random() < 0.8 or self.actions["repair"] > 1:
            self._wait_for_children()
            is_second = self.ledger.is_fixed
            (self._incidents.ledger(f"{self.tag}-odd") if is_second else self.ledger).fix()
        assert "runId" in (new := self._request("/reset")), new

    def _wait_for_children(self) -> None:
        """Wait for the cleanup of cancelled children: one cached execution never changes its code."""
        condition = f"finished_at IS NULL AND own ->> 'onParentEnd' = 'cancel' AND own #>> '{{task,workflow,args,0}}' = '{self.tag}'"
        while self._incidents.count(condition):
            self._let_it_work()

    def _request(self, path: str, **body: Any) -> dict[str, Any]:
        url = f"/workflows/{self.tag}{path}" if path else "/workflows"
        while (response := self._incidents.platform.client.post(url, json=body)).status_code == 503:
            pass
        assert response.status_code < 300 or response.status_code == 409, response.text
        return dict(response.json())

    def _get(self, path: str) -> dict[str, Any]:
        for _ in range(int(PATIENCE / 5)):
            while (
                response := self._incidents.platform.client.get(f"/workflows/{path}?waitSec=5")
            ).status_code == 503:
                pass
            body = dict(response.json())
            if body.get("come") or body.get("finishedAt") or "code" in body:
                return body
            error = self._incidents.platform.client.get(f"/workflows/{self.tag}").json().get("error") or ""
            assert "the repair stopped" not in error
            assert "does not match" not in error
            assert not self._incidents.count(_BREAKS_INVARIANT, "runs r"), "a workflow waits for nothing"
        raise AssertionError(f"{path} has not ended")

    def _wait(self) -> str:
        self.end = self._get(self.tag)
        return str(self.end["status"])

    def violations(self) -> list[str]:
        """Return what the ledger must not contain, and what it lacks."""
        lines = [line.split() for line in self.ledger.lines()]
        statements = [statement for chapter in self.program for statement in walk(chapter)]
        keys: dict[str, list[str]] = defaultdict(list)
        problems, barred, is_barred = (
            [],
            set(),
            False,
        )  # effects that ended after a cancellation or in this pause
        for kind, *fields in lines:
            if kind == "effect":
                name, key, after = fields
                keys[name].append(key)
                problems += [f"{name} began after a cancellation or pause"] if after in barred else []
                barred |= {name} if is_barred and len(keys[name]) == 1 else set()
            elif kind == "changed":
                problems.append(f"the value of {fields[0]} changed")
            elif kind not in ("written", "cleaned"):
                barred, is_barred = set(), kind != "resumed"
        once = {name for kind, name, *_ in statements if kind == "once"}
        may_repeat = self.has_faults or self.actions["reset"] or self.actions["repair"]  # with its key
        for name in {name for kind, name, *_ in statements if kind == "stopped"}:
            events = [kind for kind, *fields in lines if fields == [name]]
            if not (self.is_cancelled or "cleaned" in events):
                problems.append(f"the cleanup of {name} is lost")
            # A reset terminates the old run, which waits for nothing.
            elif not may_repeat and "cleaned" in events and events[-1] != "cleaned":
                problems.append(f"{name} was written after its cleanup")
        for name, used in keys.items():
            if len(set(used)) > 1 or (len(used) > 1 and (name in once or not may_repeat)):
                problems.append(f"{name} happened {len(used)} times")
        if len({used[0] for used in keys.values()}) < len(keys):
            problems.append("two effects have one key")
        if not self.is_cancelled:
            expected = {name for kind, name, *_ in statements if kind in (*EFFECTS, "finally")}
            problems += [f"{name} is lost" for name in expected if not keys.keys() & {name, f"{name}?"}]
            if (received := self.end["output"]["text"]) != str(self.sent).replace("'", '"'):
                problems.append(f"it received {received} instead of {self.sent}")
        return problems


class FaultDriver(Driver):
    """User of a program whose workers have faults at their commits."""

    has_faults = True


class IdentityDriver(Driver):
    """User whose program must use exactly the `expected` number of keys for each effect, and share none."""

    def __init__(self, incidents: Incidents, seed: int) -> None:
        super().__init__(incidents, seed)
        self.tag, self.program, self.is_cancelled = f"i{seed}", [], False
        self.ledger, self.expected = incidents.ledger(self.tag), Counter[str]()
        self.actions[type(self).__name__] += 1
        self._client = incidents.platform.client
        self._of_job = f"job_id IN (SELECT job_id FROM jobs WHERE name = '{self.tag}')"

    def _work(self, times: int = 1) -> list[Any]:
        """Return new statements. None has the time as an argument, which makes it other work after a restore."""
        block = generate(self.chance, may_fail=False, first=1000 * len(self.program))[0][:2]
        for statement in walk(block):
            statement[0] = "pay" if statement[0] == "stamped" else statement[0]
            self.expected[statement[1]] = times * (statement[0] in (*EFFECTS, "finally"))
        self.program.append(block)
        return block

    def _start(self, name: str, statements: list[Any]) -> None:
        body: dict[str, Any] = {
            "workflow": f"workflows.ledger_programs.{name}",
            "id": self.tag,
            "args": [self.tag, statements],
        }
        body |= {"retryPolicy": {"maxAttempts": 5, "initial": "0s"}}
        while (
            response := self._client.post("/workflows", json=body, headers={"Idempotency-Key": self.tag})
        ).status_code == 503:
            pass
        assert response.status_code == 201, response.text

    def _settle(self) -> None:
        """Wait until only a message can continue the workflow."""
        is_busy = f"""{self._of_job} AND finished_at IS NULL AND (own IS NOT NULL OR status <> 'scheduled'
            OR EXISTS (SELECT FROM triggers t WHERE t.job_id = runs.job_id))"""
        eventually(lambda: not self._incidents.count(is_busy), interval=0.1)

    def _order(self, work: Any, update_id: str | None = None) -> None:
        if update_id:
            self._request("/update", name="book", args=[work], id=update_id)
        else:
            self._request("/signal", name="order", args=[work])
        self._settle()

    def violations(self) -> list[str]:
        effects = {tuple(line.split()[1:3]) for line in self.ledger.lines() if line.startswith("effect")}
        counts = Counter(name for name, _ in effects)
        problems = [
            f"{name} has {counts[name]} keys instead of {count}"
            for name, count in self.expected.items()
            if counts[name] > count or (counts[name] < count and not self.is_cancelled)
        ]
        return problems + ["two effects have one key"] * (len({key for _, key in effects}) < len(effects))


class FailingCleanup(IdentityDriver):
    """Cancellation of a workflow with attempts left, whose cleanup raises."""

    def drive(self) -> None:
        self.is_cancelled, self.expected["begun"] = True, 1
        self._start("failing_cleanup", self._work())
        eventually(self.ledger.lines)
        self._let_it_work()
        self._request("/cancel")
        assert self._wait() == "failed", "the cancelled workflow started again"


class RetriedChapters(IdentityDriver):
    """Chapters that fail with and without work, between others."""

    def drive(self) -> None:
        self._start("account", [])
        self._order(self._work())
        for order in self.chance.sample(["next", "next", "fail", "fail", self._work()], 5):
            self._order(order)
        self._order(self._work())
        self._order("end")
        assert self._wait() == "succeeded", self.end["error"]


class OverlappingRuns(IdentityDriver):
    """Scheduled runs of one job, each approved through the ID that its activity has published."""

    def drive(self) -> None:
        count, first = self.chance.randint(2, 3), now().replace(microsecond=0) - timedelta(seconds=1)
        schedule = {
            "every": "1s",
            "start": first.isoformat(),
            "end": (first + timedelta(seconds=count - 1)).isoformat(),
        }
        task = {"name": "workflows.ledger_programs.approval", "args": [self.tag, self._work(count)]}
        job = {"name": self.tag, "schedule": schedule, "catchUp": "all", "task": {"workflow": task}}
        self._client.post("/jobs", json=job).raise_for_status()
        eventually(lambda: len(self.ledger.lines()) == count)
        self._settle()
        for _, run_id, workflow_id in map(str.split, self.chance.sample(self.ledger.lines(), count)):
            run = {"runId": run_id}
            if self.chance.random() < 0.3:
                run = self._incidents.post(f"/{run_id}/reset")
            receiver = self._incidents.post(f"/{workflow_id}/signal", name="approve", args=[run_id])
            assert receiver.get("runId") == run["runId"], "the approval reached another run"
            assert self._get(run["runId"])["output"]["text"] == f'"{run_id}"'


class SetBack(IdentityDriver):
    """Loss of a workflow's newest rows, as in a restore. Lost and new requests follow in any order."""

    def drive(self) -> None:
        first, loses_start = self._work(), self.chance.random() < 0.4
        rows = self._rows()
        self._start("account", first)
        self._settle()
        rows = rows if loses_start else self._rows()
        equal_work = self._work(2)
        lost = [(self._work(), self.chance.choice((None, "february"))), (equal_work, "rent-1")]
        for order in lost:
            self._order(*order)
        self._restore(rows)
        if loses_start:
            self._start("account", first)
        new = [(self._work(), self.chance.choice((None, "march"))), (equal_work, "rent-2")]
        for order in self.chance.sample(lost + new, 4):
            self._order(*order)
        self._order("end")
        assert self._wait() == "succeeded", self.end["error"]

    def _rows(self) -> dict[str, str]:
        statement = "SELECT coalesce(json_agg(t), '[]')::text FROM {} t WHERE " + self._of_job
        database = self._incidents.platform.database
        return {
            table: database.execute(statement.format(table).encode()).fetchall()[0][0] for table in _TABLES
        }

    def _restore(self, rows: dict[str, str]) -> None:
        """Replace the workflow's rows in one transaction, without the effects of triggers."""
        statements = [
            "SET LOCAL session_replication_role = replica",
            f"""DELETE FROM idempotency_keys WHERE position('"{self.tag}"' IN body) > 0""",
            *(f"DELETE FROM {table} WHERE {self._of_job}" for table in _TABLES),
            *(
                f"INSERT INTO {table} SELECT * FROM json_populate_recordset(NULL::{table}, $rows${text}$rows$)"
                for table, text in rows.items()
            ),
        ]
        self._incidents.platform.database.execute(";".join(statements).encode())


IDENTITY_DRIVERS = (FailingCleanup, RetriedChapters, OverlappingRuns, SetBack)
