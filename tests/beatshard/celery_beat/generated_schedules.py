"""Generated schedules of a real beat, with bad entries, slow handlers and faults. The judge reads the app's queue."""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from queue import Empty
from random import Random
from urllib.parse import urlsplit

from kombu import Connection

from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually
from tests.support.platform import Platform
from tests.support.relay import Relay
from tocsin.ids import parse_run_id

BAD_KINDS = ("unencodable", "refused_header", "far_expiry", "missing_exchange", "raising")
SLOW_KINDS = ("slow_before", "slow_after")
FAULTS = ("lost_request", "lost_response", "kill")
REPEATS_PER_FAULT = 100
_LIVE_RUNS = """
SELECT FROM runs r JOIN jobs j USING (partition_id, job_id)
WHERE j.name = ANY(%s) AND r.scheduled_at <= to_timestamp(%s) AND r.finished_at IS NULL
"""
_UNUSUAL_RUNS = """
SELECT j.name, extract(epoch FROM r.scheduled_at)::bigint, r.status, r.attempt, r.reason, r.error
FROM runs r JOIN jobs j USING (partition_id, job_id) WHERE r.status <> 'succeeded' ORDER BY r.scheduled_at LIMIT 200
"""


class Schedule:
    """Entries and faults of one seed."""

    def __init__(self, seed: int) -> None:
        random = Random(seed)
        self.faults = [random.choice(FAULTS)] if random.random() < 0.5 else []
        count, self.period = (500, 16) if "kill" in self.faults else (30, 2)
        self.kinds = ["plain"] * count
        self.kinds += random.sample(BAD_KINDS, random.choice((0, 2, len(BAD_KINDS))))
        if len(self.kinds) > count:
            # Each refused message costs a new connection, which takes a loaded machine a third of a second.
            self.period = max(self.period, 8)
        self.kinds += random.choice(([], [], [random.choice(SLOW_KINDS)]))
        self.kinds += ["singleton"] * (random.random() < 0.6 and "kill" not in self.faults)
        # A loaded machine cannot send the larger schedules within a second, and its retries would never end.
        self.timeout = 1 if self.period == 2 and set(self.kinds) & set(SLOW_KINDS) else 30
        if self.timeout == 1:
            del self.kinds[:20]  # each task behind the slow one is retried, and so adds to the load
        random.shuffle(self.kinds)
        self.cut_task = "singleton" if "singleton" in self.kinds else "plain"

    def __str__(self) -> str:
        return f"{dict(Counter(self.kinds))} every {self.period} s, with {self.faults}"


class Trial:
    """Beat of a schedule, and the messages that its queue has received."""

    def __init__(
        self, schedule: Schedule, platform: Platform, broker_url: str, directory: Path, **env: str
    ) -> None:
        self._schedule, self._platform, self._broker_url = schedule, platform, broker_url
        self._directory, self._env = directory, env
        self._received: Counter[tuple[int, int]] = Counter()  # by entry and scheduled second

    def violations(self) -> dict[str, str]:
        """Run the beat, and return the details of each kind of violation."""
        port = urlsplit(self._broker_url).port
        with Relay(port) as relay, Connection(self._broker_url) as connection:
            self._queue = connection.SimpleQueue("generated", no_ack=True)
            url = self._broker_url.replace(f":{port}", f":{relay.port}")
            self._beat = self._start_beat(url)
            try:
                self._cause_faults(relay, url)
                first = min(second for _, second in self._received)
                last = max(second for _, second in self._received) + self._schedule.period
                self._read_until(lambda: not self._lacks_tasks(first, last) and self._is_recorded(last))
                assert self._beat.terminate() == 0
                self._read(1)
            except AssertionError as error:
                runs = self._platform.database.execute(_UNUSUAL_RUNS).fetchall()
                error.add_note("\n".join([*map(str, runs), self._beat.text()]))
                raise
            finally:
                self._beat.kill()
        return self._judge()

    def _start_beat(self, broker_url: str):
        command = "-m celery -A celery_beat.generated_app beat -S beatshard.Scheduler"
        return self._platform.start(
            [sys.executable, *command.split()],
            name="beat",
            cwd=APPS,
            GENERATED_BROKER=broker_url,
            GENERATED_KINDS=" ".join(self._schedule.kinds),
            GENERATED_PERIOD=str(self._schedule.period),
            GENERATED_TIMEOUT=str(self._schedule.timeout),
            GENERATED_DIRECTORY=str(self._directory),
            **self._env,
        )

    def _cause_faults(self, relay: Relay, broker_url: str) -> None:
        self._read_until(lambda: len(self._received) >= len(self._schedule.kinds) * 0.6)
        for fault in self._schedule.faults:
            if fault == "kill":
                self._beat.kill()
                self._beat = self._start_beat(broker_url)
            else:
                setattr(
                    relay, "barrier" if fault == "lost_request" else "trap", self._schedule.cut_task.encode()
                )
                self._read_until(relay.swallowed.is_set)

    def _read_until(self, condition) -> None:
        def is_met() -> bool:
            assert self._beat.running, self._beat.text()
            self._read(0.02, until=condition)
            return condition()

        eventually(is_met, timeout=PATIENCE, interval=0)

    def _read(self, seconds: float, until=lambda: False) -> None:
        """Take the messages, and free the locks of singletons as their worker would."""
        with suppress(Empty):
            while not until():
                message = self._queue.get(timeout=seconds)
                (entry,) = message.payload[0]
                self._received[entry, parse_run_id(message.headers["id"]).scheduled_us // 1_000_000] += 1
                (self._directory / f"lock-{entry}").unlink(missing_ok=True)

    def _lacks_tasks(self, first: int, last: int) -> bool:
        return any(
            (entry, second) not in self._received
            for second in reversed(range(first, last + 1, self._schedule.period))
            for entry, kind in enumerate(self._schedule.kinds)
            if kind in ("plain", *SLOW_KINDS)
        )

    def _is_recorded(self, last: int) -> bool:
        """Return whether no attempt is left that could repeat a task. Bad entries may wait for further ones."""
        kinds = self._schedule.kinds
        names = [f"beat.entry-{entry}" for entry, kind in enumerate(kinds) if kind not in BAD_KINDS]
        return not self._platform.database.execute(_LIVE_RUNS, (names, last)).rowcount

    def _judge(self) -> dict[str, str]:
        kinds, violations = self._schedule.kinds, {}
        repeated = {key: count for key, count in self._received.items() if count > 1}
        if sum(repeated.values()) - len(repeated) > REPEATS_PER_FAULT * len(self._schedule.faults):
            violations["repeated"] = (
                f"{len(repeated)} tasks, of {Counter(kinds[entry] for entry, _ in repeated)}"
            )
        locks = [path.name for path in self._directory.glob("lock-*")]
        if locks:
            violations["lock_without_message"] = str(locks)
        return violations
