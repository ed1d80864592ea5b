"""Every submitted run arrives despite broker faults, and `confirmed` is called after its arrival."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import pytest
from kombu import Connection

from beatshard.publishing.bundles import MAX_RUNS
from beatshard.publishing.rabbitmq import RabbitPublisher
from tests.support.patience import PATIENCE
from tests.support.publishing import arrived, hand_in, listening, publishing, some_runs
from tests.support.rabbitmq import RabbitNode
from tocsin.config.queues import QUEUES
from tocsin.model.status import Tier

pytestmark = pytest.mark.gate


@pytest.fixture
def publisher(rabbitmq_vhost: str) -> Iterator[RabbitPublisher]:
    with publishing(rabbitmq_vhost) as publisher:
        yield publisher


@pytest.fixture
def vhost(rabbitmq_vhost: str) -> str:
    """The virtual host's name."""
    return rabbitmq_vhost.rpartition("/")[2]


@pytest.mark.slow
def test_runs_arrive_exactly_once_without_faults(publisher: RabbitPublisher, rabbitmq_vhost: str) -> None:
    runs = some_runs(1000)
    assert hand_in(publisher, runs).wait(PATIENCE)
    assert publisher.backlog == 0
    assert arrived(rabbitmq_vhost) == Counter(run.run_id for run in runs)
    assert publisher.counts.confirmed == 1000


@pytest.mark.slow
def test_connections_that_are_closed_lose_nothing(
    publisher: RabbitPublisher, rabbitmq_node: RabbitNode, rabbitmq_vhost: str, vhost: str
) -> None:
    batches = [some_runs(400) for _ in range(5)]
    for batch in batches:
        done = hand_in(publisher, batch)
        rabbitmq_node.ctl("close_all_connections", "--vhost", vhost, "test")
    assert done.wait(PATIENCE)
    assert publisher.flush(60)
    assert set(arrived(rabbitmq_vhost)) == {run.run_id for batch in batches for run in batch}
    assert publisher.counts.failures >= 1


def test_message_without_a_queue_comes_back_and_is_sent_again(
    publisher: RabbitPublisher, rabbitmq_vhost: str
) -> None:
    assert hand_in(publisher, some_runs(1)).wait(PATIENCE)
    with Connection(rabbitmq_vhost) as connection:
        connection.channel().queue_delete(QUEUES[Tier.DEFAULT])
    runs = some_runs(100)
    assert hand_in(publisher, runs).wait(PATIENCE), "the broker acks what it returns: that is no confirm"
    assert arrived(rabbitmq_vhost) == Counter(run.run_id for run in runs)
    counts = publisher.counts
    assert counts.returned > 0
    assert (counts.connections, counts.failures) == (1, 0), "a returned message leaves no doubt"


@pytest.mark.slow
def test_refused_message_is_sent_again_until_it_is_taken_and_holds_up_no_other(
    publisher: RabbitPublisher, rabbitmq_node: RabbitNode, rabbitmq_vhost: str, vhost: str
) -> None:
    assert hand_in(publisher, some_runs(1)).wait(PATIENCE)
    policy = '{"max-length": 1, "overflow": "reject-publish"}'
    rabbitmq_node.ctl(
        "set_policy", "-p", vhost, "full", f"^{QUEUES[Tier.DEFAULT]}$", policy, "--apply-to", "queues"
    )
    runs = some_runs(500 * MAX_RUNS)
    done = hand_in(publisher, runs)
    assert not done.wait(1.0), "the queue is full, so nothing may be confirmed"
    assert hand_in(publisher, some_runs(100, pool="others")).wait(PATIENCE), (
        "another queue takes its messages"
    )
    rabbitmq_node.ctl("clear_policy", "-p", vhost, "full")
    assert done.wait(PATIENCE)
    assert {run.run_id for run in runs} <= set(arrived(rabbitmq_vhost))
    assert publisher.counts.refused >= 450
    assert publisher.counts.failures == 0


@pytest.mark.slow
def test_channel_that_the_broker_closes_loses_nothing(
    publisher: RabbitPublisher, rabbitmq_node: RabbitNode, rabbitmq_vhost: str, vhost: str
) -> None:
    """403 while the user may not write."""
    with listening() as log_lines:
        assert hand_in(publisher, some_runs(1, pool="first")).wait(PATIENCE)
        rabbitmq_node.set_permissions(vhost, "guest", ".*", "^$", ".*")
        rabbitmq_node.ctl("close_all_connections", "--vhost", vhost, "test")
        runs = some_runs(300)
        done = hand_in(publisher, runs)
        log_lines.wait_for("AccessRefused")
        assert not done.is_set()
        rabbitmq_node.set_permissions(vhost, "guest", ".*", ".*", ".*")
        assert done.wait(PATIENCE)
    assert set(arrived(rabbitmq_vhost)) == {run.run_id for run in runs}


@pytest.mark.slow
def test_broker_short_of_memory_is_waited_for(rabbitmq_node: RabbitNode, rabbitmq_vhost: str) -> None:
    """Longer than the confirm timeout and two heartbeats: the same connection, each message once, one line.

    More messages than fit into the buffers of the connection, so that some lie in the kernel without an answer.
    """
    runs = some_runs(3000)
    with listening() as log_lines, publishing(rabbitmq_vhost, confirm_timeout=5, window=3000) as publisher:
        assert hand_in(publisher, some_runs(1)).wait(PATIENCE)
        arrived(rabbitmq_vhost)
        with rabbitmq_node.memory_alarm():
            done = hand_in(publisher, runs)
            log_lines.wait_for("publisher_blocked")
            assert publisher.blocked
            assert not done.wait(12)
        assert done.wait(PATIENCE)
        assert log_lines.count("publisher_blocked") == log_lines.count("publisher_unblocked") == 1
        counts = publisher.counts
    assert arrived(rabbitmq_vhost) == Counter(run.run_id for run in runs)
    assert (counts.connections, counts.failures, counts.blocked) == (1, 0, 1)


@pytest.mark.slow
def test_queue_declared_with_other_arguments_is_used_unchanged(
    publisher: RabbitPublisher, rabbitmq_vhost: str
) -> None:
    with Connection(rabbitmq_vhost) as connection:
        connection.channel().queue_declare("tocsin.default.billing", durable=True, auto_delete=False)
    runs = some_runs(10, pool="billing")
    assert hand_in(publisher, runs).wait(PATIENCE)
    assert arrived(rabbitmq_vhost, "tocsin.default.billing") == Counter(run.run_id for run in runs)
    assert publisher.counts.failures == 0


@pytest.mark.slow
def test_pools_and_slots_have_queues_of_their_own(rabbitmq_vhost: str) -> None:
    default_runs, billing_runs = some_runs(100), some_runs(100, pool="billing")
    with publishing(rabbitmq_vhost, spread=3) as publisher:
        assert hand_in(publisher, default_runs + billing_runs).wait(PATIENCE)
    for slot in range(3):
        for runs, name in ((default_runs, "tocsin.default"), (billing_runs, "tocsin.default.billing")):
            expected = Counter(run.run_id for run in runs if run.partition % 3 == slot)
            assert expected
            assert arrived(rabbitmq_vhost, f"{name}.{slot}") == expected
