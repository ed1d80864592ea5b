"""Acknowledgements: in order, never before a message is settled, and only on the channel that delivered the message."""

from __future__ import annotations

import random

import amqp
import kombu
import pytest

from tests.tasks.messages.recording_consumer import Consumer
from tocsin_tasks.messages.acknowledgements import Acknowledgements, Verdict


@pytest.fixture
def consumer() -> Consumer:
    return Consumer()


def test_acknowledgements_are_sent_by_the_loop_in_order_and_wake_it_once(consumer: Consumer) -> None:
    acks = Acknowledgements()
    acks.attach(consumer)
    for tag, verdict in enumerate((Verdict.ACK, Verdict.REJECT, Verdict.REQUEUE, Verdict.ACK)):
        acks.settle(consumer.message(tag), verdict)
    assert (consumer.sent, len(consumer.soon)) == ([], 1)
    consumer.turn()
    assert consumer.sent == [(0, "ack"), (1, "reject"), (2, "requeue"), (3, "ack")]
    acks.settle(consumer.message(4), Verdict.ACK)
    consumer.turn()
    assert consumer.sent[-1] == (4, "ack")


def test_acknowledgements_for_a_closed_channel_are_dropped(consumer: Consumer) -> None:
    acks, again = Acknowledgements(), Consumer()
    acks.attach(consumer)
    acks.settle(consumer.message(1), Verdict.ACK)
    acks.attach(again)  # the old loop never ran its callback
    acks.settle(consumer.message(2), Verdict.ACK)
    acks.settle(again.message(1), Verdict.ACK)
    again.turn()
    assert consumer.sent == []
    assert (again.sent, acks.dropped) == ([(1, "ack")], 2)


def test_failed_acknowledgement_blocks_no_other(consumer: Consumer) -> None:
    acks = Acknowledgements()
    acks.attach(consumer)
    broken = consumer.message(1)
    broken.ack = lambda: 1 / 0
    acks.settle(broken, Verdict.ACK)
    acks.settle(consumer.message(2), Verdict.ACK)
    consumer.turn()
    assert consumer.sent == [(2, "ack")]


@pytest.mark.parametrize("seed", range(20))
def test_cumulative_acks_settle_each_message_once_and_none_early(consumer: Consumer, seed: int) -> None:
    """The broker closes the channel for an unknown tag, and forgets every message that an ack covers."""
    chance, at_broker, outcomes, frames = random.Random(seed), set(range(1, 101)), {}, []

    def receive(method, format, arguments):
        tag, flag = arguments
        frames.append(tag)
        assert tag in at_broker
        is_ack = method == amqp.spec.Basic.Ack
        for settled in [each for each in at_broker if each <= tag] if is_ack and flag else [tag]:
            at_broker.remove(settled)
            outcomes[settled] = Verdict.ACK if is_ack else Verdict.REQUEUE

    consumer.connection.default_channel = channel = amqp.Channel(amqp.Connection(), channel_id=1)
    channel.connection, channel.send_method = None, receive
    acks, expected = Acknowledgements(), {}
    acks.attach(consumer)
    messages = {tag: kombu.Message(channel=channel, delivery_tag=tag) for tag in range(1, 101)}
    for message in messages.values():
        acks.expect(message)
    for tag in sorted(messages, key=lambda tag: tag + chance.choice([0, 0, 0, 0, 12])):
        expected[tag] = chance.choice([Verdict.ACK] * 9 + [Verdict.REQUEUE])
        acks.settle(messages[tag], expected[tag])
        if chance.random() < 0.05 or len(expected) == 100:
            consumer.turn()
            assert (outcomes, acks.dropped) == (expected, 0)
    assert len(frames) < 100
