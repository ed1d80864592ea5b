"""Many jobs of each feature, among idle jobs with a history, through bursts, failures, repairs and retention."""

from __future__ import annotations

import asyncio
from contextlib import closing
from math import inf

from beatshard.firing import shard_loop
from beatshard.services.cluster_state import StateReader
from beatshard.services.links import LinkRelay
from beatshard.services.sweeper import Sweeper
from tests.e2e.combined.deployment import DAY, HOUR, MINUTE, START, WORKFLOW, Deployment, raise_failures
from tocsin.ids import PARTITIONS
from tocsin.store.attempts import overflow, reaping
from tocsin.store.runs.manual import key_of
from tocsin.store.shards import async_connections, connect
from tocsin.store.shards.day_ranges import groups
from tocsin.store.triggers import firing, partitions
from tocsin_api.operations import OPERATIONS

IDLE_JOBS = 4000
COPIES = 100  # of each active job
TASK = {"http": {"url": "http://partner.example.com/"}}
# The behaviour of the target, and the fields of the job.
ACTIVE = {
    "plain": ("succeed", {"concurrency": "allow"}),
    "failing": ("fail", {"notify": "alerts", "serviceLevel": {"succeedWithin": "5m"}}),
    "retried": ("flaky", {"concurrency": "queue"}),
    "hanging": ("hang", {"concurrency": "skip"}),
    "replaced": ("hang", {"concurrency": "cancel_running"}),
    "complete": ("succeed", {"concurrency": "allow", "catchUp": "all"}),
    "limited": ("succeed", {"concurrency": {"key": "partner", "max": 50}}),
    "rated": ("succeed", {"concurrency": {"key": "mail", "perMinute": 200}}),
    "skipping": ("succeed", {"concurrency": "skip"}),
    "dependent": ("succeed", {"after": ["plain-{n}"]}),
    "flow": ("fail", {"task": WORKFLOW}),
}
_HISTORY = """
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, created_at,
                  fired_at, started_at, attempt_started_at, finished_at)
SELECT partition_id, job_id, at, 'succeeded', 'schedule', 1, 1, tier, task_kind, at, at, at, at, at
FROM jobs, LATERAL (SELECT %s - partition_id * interval '1 second') AS times (at) WHERE name LIKE 'idle-%%'
"""
# For each idle run of today, rows in the tables that the workload itself leaves small.
_OTHER_TABLES = """
CREATE TEMPORARY TABLE idle AS SELECT r.partition_id, job_id, scheduled_at, name FROM runs r JOIN jobs USING (job_id)
    WHERE name LIKE 'idle-%' AND scheduled_at > clock_timestamp() - interval '1 day';
INSERT INTO workflows (partition_id, job_id, scheduled_at, name, namespace, path, function, started_at, root_job, root_at,
                       repair_job, repair_at, lineage, is_current)
SELECT *, 'default', '', 'flows.idle', scheduled_at, job_id, scheduled_at, job_id, scheduled_at, job_id, true FROM idle;
INSERT INTO workflow_inbox (partition_id, job_id, scheduled_at, item, kind) SELECT *, 'signal' FROM idle;
INSERT INTO workflow_events (partition_id, job_id, scheduled_at, kind, number, at, data) SELECT *, 1, scheduled_at, '{}' FROM idle;
INSERT INTO delayed_tasks (partition_id, task_id, due_at, task, sequence, namespace, queue, status, args, kwargs, retries)
SELECT *, 1, 'default', 'celery', 'waiting', '', '', 0 FROM idle
"""
_ENDLESS = ("/events/stream", "/runs/{runId}/events", "/workflows/{workflowId}/stream")
_OF_THE_BROKER = ("/dead-messages", "/delayed-tasks/parked", "/findings", "/queues", "/readyz")


class Workload(Deployment):
    """Deployment whose node owns all partitions, and fires with the session of a real one."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.db.execute("SET auto_explain.log_min_duration = -1")  # the test's own statements
        self._firing = connect(self.settings.database_url, session=shard_loop._SESSION)
        self._firing.execute("SET idle_in_transaction_session_timeout = 0")
        self.loop.epochs = {
            taken.partition: taken.epoch
            for taken in partitions.acquire(self._firing, range(PARTITIONS), "beat-1")
        }
        self.db.execute("UPDATE partitions SET watermark = '3000-01-01'")

    def close(self):
        self._firing.close()
        super().close()

    def fire(self):
        firing.look_ahead(self._firing, self.plans, list(self.loop.epochs), 5.0)
        return firing.fire(self._firing, self.plans, self.loop.epochs, limit=1000, budget=2000).due

    def create(self, prefix, count, behaviour, **fields):
        jobs = [{"name": f"{prefix}-{n}", "task": TASK, "owner": prefix, **fields} for n in range(count)]
        for n, job in enumerate(jobs):
            self.behaviour[job["name"]] = behaviour
            if "after" in job:
                job["after"] = [name.format(n=n) for name in job["after"]]
        for first in range(0, count, 500):
            self.request("POST", "/jobs/apply", {"jobs": [{"job": job} for job in jobs[first : first + 500]]})

    def fill(self):
        self.create("idle", IDLE_JOBS, "succeed", schedule="@yearly")
        self.db.execute(_HISTORY, (START - 2 * HOUR,))
        self.channel("alerts")
        for prefix, (behaviour, fields) in ACTIVE.items():
            self.create(prefix, COPIES, behaviour, schedule="@hourly", **fields)

    def run(self):
        for at in (START, START + 10 * MINUTE, START + HOUR):
            self.at(at)
            self.notify()
        self.backfill("plain-0", START - 20 * HOUR, START - 3 * HOUR)
        self.run_workflows()
        self.read_everything()
        self.change_jobs()
        self.recover_from_outages()
        self.wait_for_busy_worker()
        asyncio.run(self.take_from_overflow())
        self.clock.set(START + 5 * DAY)
        self.retain()
        self.run_other_services()

    def fill_today(self):
        """Give the tables that retention has emptied a history again."""
        self.db.execute(_HISTORY, (START + 5 * DAY + HOUR,))
        self.db.execute(_OTHER_TABLES)

    async def take_from_overflow(self):
        """Let a message for each idle job wait in one of ten lines, and take a tenth of them."""
        jobs = self.db.execute("SELECT job_id FROM jobs WHERE name LIKE 'idle-%'").fetchall()
        messages = [
            overflow.Message(overflow.Line("tocsin.default", "http", f"host-{n % 10}"), key_of(job, START), 1)
            for n, (job,) in enumerate(jobs)
        ]
        overflow.send(self._firing, messages[:COPIES])
        async with await async_connections.connect(self.settings.database_url) as conn:
            await overflow.add(conn, messages)
            for _ in range(4):
                fronts = await overflow.lines(conn, ["tocsin.default"])
                taken = await overflow.take(conn, dict.fromkeys(fronts, 10), fronts)
                assert len(taken) == 100
                await overflow.delete(conn, taken)

    def run_workflows(self):
        items = [{"workflow": "flows.fanned", "id": f"order-{n}", "args": [10]} for n in range(10)]
        self.request("POST", "/workflows/batch", {"items": items})
        self.request("POST", "/workflows", {"workflow": "flows.fanned", "id": "large", "args": [COPIES]})
        self.settle()
        for n, actions in enumerate((["pause", "resume"], ["cancel"], ["terminate"])):
            for action in actions:
                self.request("POST", f"/workflows/order-{n}/{action}", {})
        self.request("POST", "/workflows/order-3/signal", {"name": "close"})
        self.settle()
        self.run_other_services()

    def run_other_services(self):
        reaping.reap(self._firing, self.loop.epochs)
        for kind in (StateReader, LinkRelay, Sweeper):
            with closing(kind([self.loop], self.settings)) as service:
                raise_failures(service)
                service.run_round()
        for keys in groups(self.loop.unclaimed, lambda key: key):
            reaping.republish(self._firing, self.loop.epochs, keys, older_than=self.settings.republish_after)

    def read_everything(self):
        """Call each reading operation of the API; those of one job, for each feature."""
        backfill = self.request("GET", "/backfills")["items"][0]["backfillId"]
        templates = [operation.path for operation in OPERATIONS if operation.method == "GET"]
        paths = {
            template.replace("{jobId}", f"name:{prefix}-0")
            .replace("{runId}", self.run_id(f"{prefix}-0", START))
            .replace("{workflowId}", "large")
            .replace("{backfillId}", backfill)
            for prefix in ACTIVE
            for template in templates
            if template not in (*_ENDLESS, *_OF_THE_BROKER)
        }
        for path in sorted(path for path in paths if "{" not in path):
            assert self.http.get(path).status_code < 500, path

    def change_jobs(self):
        for prefix in ACTIVE:
            self.behaviour |= {f"{prefix}-{n}": "succeed" for n in range(COPIES)}
            self.on(f"{prefix}-1", "PATCH", body={"schedule": "@daily", "timeout": "2m", "tier": "batch"})
            self.on(f"{prefix}-4", "PATCH", body={"concurrency": "queue_one", "pool": "other"})
            self.on(f"{prefix}-2", "POST", "/runs", {})
        for action in ("pause", "resume"):
            self.request(
                "POST", "/jobs/batch", {"action": action, "filter": {"owner": "retried"}, "expect": COPIES}
            )
        self.request("POST", f"/runs/{self.run_id('hanging-3', START)}/cancel", {})
        self.on("retried-3", "DELETE", runs="cancel")
        self.repair("flow-0", START)
        for action, at in (("redrive", START), ("discard", START + HOUR)):
            runs = [self.run_id(f"failing-{n}", at) for n in range(COPIES)]
            self.request("POST", f"/dead-letters/{action}", {"runIds": runs})
        self.settle()
        self.notify()

    def recover_from_outages(self):
        """Miss two times without a node, and then one without a worker."""
        self.has_worker = False
        for at in (START + 3 * HOUR, START + 4 * HOUR):
            self.at(at)
        self.read_everything()
        self.run_other_services()
        self.has_worker, self.available = True, 0
        self.at(START + 4 * HOUR + MINUTE)
        self.notify()

    def wait_for_busy_worker(self):
        """Let scheduled runs displace those of backfills, and miss times behind a late run."""
        self.has_worker, self.available = False, inf
        for name in ("retried-5", "limited-5"):
            self.backfill(name, START - 10 * HOUR)
        self.settle()
        for hours in (5, 6, 7):
            self.at(START + hours * HOUR)
        self.request("POST", f"/runs/{self.run_id('limited-6', START + 7 * HOUR)}/cancel", {})
        self.on("plain-5", "PATCH", body={"concurrency": {"perMinute": 10}})
        self.has_worker = True
        self.at(START + 7 * HOUR + MINUTE)
