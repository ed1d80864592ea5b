"""No delayed task is lost or early when nodes, databases or the broker fail."""

from __future__ import annotations

import random
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial

import pytest
from redis import Redis

from tests.beatshard.delayed.conftest import DAY, SIGNAL, Shop, platform_on
from tests.support.command_line import tocsin
from tests.support.databases import scalar
from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.rabbitmq import RabbitNode
from tests.support.relay import Relay
from tocsin.embedded import EmbeddedBroker
from tocsin.store.delayed import partition_of_task
from tocsin.store.shards import connect

END_LEASES = "UPDATE delayed_tasks SET release_at = now() WHERE status = 'sending'"


def send(shop: Shop, count: int, countdown: float) -> list[str]:
    return [shop.app.send_task("same", [number], countdown=countdown).id for number in range(count)]


def wait_until_ended(shop: Shop, count: int, *databases, timeout: float = 240) -> None:
    ended = "SELECT count(ended_at) FROM delayed_tasks"
    connections = databases or [shop.platform.database]
    shop.platform.wait(
        lambda: sum(c.execute(ended).fetchone()[0] for c in connections) == count, timeout=timeout
    )


def runnable(messages) -> Counter[str]:
    return Counter(message.headers["id"] for message in messages if not message.headers["expires"])


@contextmanager
def unreachable(databases, url: str):
    name = url.rpartition("/")[2]
    with connect(databases.server.url_of("postgres")) as admin:
        admin.execute(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS false')
        admin.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = %s", [name])
        yield
        admin.execute(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS true')


@pytest.mark.slow
@pytest.mark.ci_cases("rabbitmq")
def test_node_killed_at_each_step_loses_no_task(own_shop: Shop):
    shop, database = own_shop, own_shop.platform.database
    task_ids, (later,) = send(shop, 20, 0.01), send(shop, 1, DAY)
    for point in ("received", "stored", "claimed", "confirmed"):
        assert shop.platform.process("beat", TOCSIN_CRASH_AT=f"delayed-{point}").wait() == -9
        if point == "claimed":
            assert shop.take(0) == []
            # The broker may deliver the tasks in several batches, so that the node died before it stored the last.
            claimed = [task.task_id for task in shop.client.delayed_tasks(status="sending")]
            too_late = shop.client.change_delayed_tasks("cancel", claimed).unchanged
            assert too_late == dict.fromkeys(claimed, "sending")
            shop.app.control.revoke(revoked := claimed[0])
        database.execute(END_LEASES)
    before_last_node = runnable(shop.take(1))
    shop.platform.node()
    wait_until_ended(shop, 20)
    statuses = dict(database.execute("SELECT task_id, status FROM delayed_tasks").fetchall())
    sent = Counter(task_id for task_id in task_ids if statuses[task_id] == "sent")
    assert runnable(shop.take(len(sent))) | before_last_node == sent  # repeated only after the last kill
    assert database.execute("SELECT count(*) FROM delayed_tasks").fetchone() == (21,)
    assert (statuses[later], statuses[revoked]) == ("waiting", "cancelled")


@pytest.mark.gate
@pytest.mark.long
def test_revocation_behind_a_backlog_stops_a_task_that_is_due(own_shop: Shop):
    shop = own_shop
    revoked_first = "revoked before it is sent"
    shop.app.control.revoke(revoked_first)
    shop.app.send_task("same", [0], countdown=0.01, task_id=revoked_first)
    revoked_last, *kept = send(shop, 600, 0.01)
    shop.app.AsyncResult(revoked_last).revoke()
    shop.platform.node()
    wait_until_ended(shop, 601)
    assert runnable(shop.take(601)) == Counter(kept)


@pytest.mark.slow
def test_confirmed_tasks_are_not_repeated_after_a_database_error(own_shop: Shop, databases):
    shop = own_shop
    task_ids = send(shop, 1, 0.01)
    node = shop.platform.process("beat", TOCSIN_CRASH_AT="delayed-confirmed:1:STOP")
    assert list(runnable(shop.take(1))) == task_ids
    shop.platform.database.execute(END_LEASES)
    shop.platform.database.execute(
        "SELECT pg_terminate_backend(pid, 9000) FROM pg_stat_activity WHERE query LIKE '%sized AS%'"
        " AND datname = current_database() AND pid <> pg_backend_pid()"
    )
    shop.platform.wait(lambda: node.resume() or shop.statuses(task_ids[0]) == ["sent"])
    assert "service_delayed service=delayed-sender" in node.text()
    assert shop.take(0) == []


@pytest.mark.gate
@pytest.mark.ci_cases("rabbitmq")
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rabbitmq", "redis"])
def test_unreachable_shard_holds_up_only_its_tasks(request, kind, sharded, shard_urls, databases):
    with platform_on(request, kind, sharded, watched=shard_urls[0]) as platform, ExitStack() as stack:
        shop = Shop(platform, stack)
        with unreachable(databases, shard_urls[1]):
            platform.node()
            task_ids = send(shop, 40, 0.01)
            first = [task_id for task_id in task_ids if partition_of_task(task_id) < 512]
            revoked, *second = (task_id for task_id in task_ids if task_id not in first)
            shop.app.control.revoke(revoked)
            assert runnable(shop.take(len(first))) == Counter(first)
            shop.wait_for(first[0], "sent")
        assert runnable(shop.take(len(second) + 1)) == Counter(second)


@pytest.mark.gate
@pytest.mark.long
def test_revocation_by_stamp_outlasts_an_outage_of_the_database(own_shop: Shop):
    """The failed batch goes behind the revocation, and all tasks are overdue when the database is back."""
    shop, stamp = own_shop, {"stamped_headers": ["order"], "order": "7"}
    shop.platform.node()
    stored = shop.app.send_task("same", countdown=DAY, **stamp).id
    shop.wait_for(stored, "waiting")
    others = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
    with connect(shop.platform.database_url) as blocker, blocker.transaction():
        blocker.execute("UPDATE delayed_tasks SET release_at = now()")
        blocker.execute("LOCK TABLE delayed_tasks IN SHARE MODE")
        shop.app.send_task("same", countdown=0.01, **stamp)
        eventually(
            lambda: shop.platform.database.execute(f"SELECT {others} AND query LIKE '%INSERT%'").rowcount
        )
        shop.app.control.revoke_by_stamped_headers({"order": "7"})
        later = shop.app.send_task("same", countdown=0.01, **stamp).id
        # The sender may have read its queue just before the revocation; its next round stores it.
        eventually(
            lambda: shop.platform.database.execute(f"SELECT {others} AND query LIKE '%advisory%'").rowcount
        )
        shop.platform.database.execute(f"SELECT pg_terminate_backend(pid) {others}")
    wait_until_ended(shop, 3)
    assert runnable(shop.take(3)) == {later: 1}


@pytest.mark.slow
def test_tasks_are_sent_once_while_their_partitions_move(request, sharded, shard_urls):
    with platform_on(request, "redis", sharded, watched=shard_urls[0]) as platform, ExitStack() as stack:
        shop = Shop(platform, stack)
        platform.node()
        waiting = send(shop, 50, DAY)
        due = [task_id for step in range(100) for task_id in send(shop, 2, 0.5 + step / 30)]
        code, _, errors = tocsin(
            "shard", "move", "0-511", "--to", "512-1023", "--settle", "0", TOCSIN_DATABASE_URL=sharded
        )
        assert code == 0, errors
        assert runnable(shop.take(200)) == Counter(due)
        assert sorted(wait.task_id for wait in shop.client.delayed_tasks()) == sorted(waiting)
        assert shop.client.change_delayed_tasks("send", status="waiting").count == 50
        assert runnable(shop.take(50)) == Counter(waiting)


@pytest.mark.slow
@pytest.mark.parametrize("own_shop", ["rabbitmq"], indirect=True)
def test_tasks_can_be_cancelled_during_a_memory_alarm(own_shop: Shop, rabbitmq_node: RabbitNode):
    shop = own_shop
    node = shop.platform.node()
    cancelled, kept = send(shop, 2, DAY)
    shop.wait_for(kept, "waiting")
    with rabbitmq_node.memory_alarm():
        shop.client.change_delayed_tasks("send", [cancelled, kept])
        node.wait_for_line("service=delayed-sender.*alarm")
        assert shop.client.change_delayed_tasks("cancel", [cancelled]).count == 1
    wait_until_ended(shop, 2)
    assert runnable(shop.take(2)) == {kept: 1}


@pytest.mark.long
@pytest.mark.parametrize(
    "count", [pytest.param(300, marks=pytest.mark.slow), pytest.param(10_000, marks=pytest.mark.long)]
)
@pytest.mark.parametrize("own_shop", ["rabbitmq"], indirect=True)
def test_other_node_takes_over_under_load(own_shop: Shop, count: int):
    shop, database = own_shop, own_shop.platform.database
    lease = {"TOCSIN_NODE_LEASE": "4"} if count > 300 else {}  # the long form measures with the default
    nodes = [shop.platform.node(**lease) for _ in range(2)]
    shop.platform.wait(lambda: scalar(database, "SELECT count(DISTINCT owner) FROM partitions") == 2)
    task_ids = send(shop, count // 2, 0.5)
    shop.platform.wait(lambda: scalar(database, "SELECT count(ended_at) FROM delayed_tasks"))
    owner = scalar(database, "SELECT owner FROM partitions WHERE partition_id = 0")
    next(node for node in nodes if f"-{node.pid}-" in owner).kill()
    killed_at = shop.platform.now()
    task_ids += send(shop, count // 2, 0.5)
    wait_until_ended(shop, count)
    arrivals = runnable(shop.take(count))
    assert arrivals.keys() == set(task_ids)
    pause = scalar(
        database, "SELECT min(ended_at) - %s FROM delayed_tasks WHERE ended_at > %s", *[killed_at] * 2
    )
    print(f"{count} tasks, {arrivals.total() - count} repeated, sending resumed after {pause}")


@pytest.mark.long
def test_random_kills_lose_no_task_and_send_none_early(own_shop: Shop):
    shop, chance = own_shop, random.Random(1)
    task_ids = [task_id for _ in range(5000) for task_id in send(shop, 1, chance.uniform(0.01, 40))]
    arrivals: Counter[str] = Counter()
    points = [f"delayed-{point}:{nth}" for point in ("received", "stored") for nth in (1, 2)]
    points += [f"delayed-{point}:{chance.randint(1, 20)}" for point in ("claimed", "confirmed") * 4]

    def take(count: int) -> None:
        for message in shop.take(count):
            assert datetime.fromisoformat(message.headers["eta"]) <= datetime.now(UTC)
            arrivals[message.headers["id"]] += 1

    def has_ended(node) -> bool:
        # On a slow machine the tasks are due together, in fewer batches than a crash point counts.
        task_ids.extend(send(shop, 1, 0.5))
        return not node.running

    for point in points:
        node = shop.platform.process("beat", TOCSIN_CRASH_AT=point)
        eventually(partial(has_ended, node), interval=0.1)
        assert node.wait() == -9
        take(0)
    shop.platform.node()
    while len(arrivals) < len(task_ids):
        take(1)
    wait_until_ended(shop, len(task_ids))
    take(0)
    print(
        f"{len(points)} kills, {len(arrivals)} of {len(task_ids)} tasks, {arrivals.total() - len(arrivals)} repeated"
    )
    assert arrivals.keys() == set(task_ids)


@pytest.mark.long
def test_ten_minutes_without_postgres(own_shop: Shop, databases):
    shop = own_shop
    node = shop.platform.node()
    stored, (revoked, later) = send(shop, 100, 30), send(shop, 1, 30) + send(shop, 1, DAY)
    shop.wait_for(later, "waiting")
    with unreachable(databases, shop.platform.database_url):
        parked = send(shop, 1000, 60)
        shop.app.control.revoke(revoked)
        threading.Event().wait(600)  # the length of the outage is the subject
        assert shop.take(0) == []
    shop.platform.connect()
    wait_until_ended(shop, 1101)
    assert runnable(shop.take(1101)) == Counter(stored + parked)
    assert node.running


@pytest.mark.long
@pytest.mark.parametrize("kind", ["rabbitmq", "redis"])
def test_task_runs_once_past_the_timeouts_of_the_broker(request, kind, database_url, tmp_path):
    """The timeouts are 60 s and the delay five minutes."""
    with ExitStack() as stack:
        if kind == "redis":
            platform = stack.enter_context(platform_on(request, kind, database_url))
        else:
            node = stack.enter_context(RabbitNode(tmp_path / "rabbitmq"))
            node.ctl("eval", "application:set_env(rabbit, consumer_timeout, 60000).")
            platform = stack.enter_context(Platform(database_url, node.url))
            platform.database.execute(SIGNAL)
        platform.node()
        shop, workers = Shop(platform, stack), {}
        for after in (None, 60):
            queue = f"after-{after}"
            workers[after] = shop.worker(after=after, queue=queue, SHOP_VISIBILITY="60")
            workers[after].wait_for_line("ready")
            app = shop.make_app(after=after, queue=queue)
            app.send_task("same", ["reminder"], countdown=300)
        app.send_task("same", ["last"], countdown=310)
        workers[60].wait_for_line("ran last", timeout=400)
        runs = {after: worker.text().count("ran reminder") for after, worker in workers.items()}
        lost_channel = {after: "PRECONDITION_FAILED" in worker.text() for after, worker in workers.items()}
        print(
            f"{kind}: runs {runs}, lost channel {lost_channel}, alive {[w.running for w in workers.values()]}"
        )
        assert (runs[60], lost_channel[60]) == (1, False)
        assert runs[None] > 1 if kind == "redis" else lost_channel[None]


@pytest.mark.ci_cases("True")
@pytest.mark.slow
@pytest.mark.parametrize("is_following", [True, False])
def test_tasks_are_sent_after_a_failover_of_redis(database_url: str, is_following: bool):
    """The former primary keeps its connections, as a replica of the new one or of none."""
    with EmbeddedBroker() as old, EmbeddedBroker() as new, Relay(old.port) as address, ExitStack() as stack:
        platform = stack.enter_context(Platform(database_url, f"redis://127.0.0.1:{address.port}/0"))
        platform.database.execute(SIGNAL)
        platform.node()
        platform.worker()
        job = platform.create("sender", "", task={"celery": {"name": "same", "queue": "jobs"}})
        for broker in (old, new):
            platform.broker_url = broker.url
            shop = Shop(platform, stack)
            shop.wait_for(send(shop, 1, 0.1)[0], "sent")
            run = platform.wait_for_end(platform.trigger(job))
            assert (run["status"], run["attempt"]) == ("succeeded", 1)
            assert len(shop.take(1)) == len(shop.take(1, "jobs")) == 1
            address.lead_to(new.port)
            with Redis(port=old.port) as former_primary:
                former_primary.replicaof("127.0.0.1", new.port if is_following else reserve_port())
