"""Any message in a parking queue is either stored as valid text or rejected with a reason."""

from __future__ import annotations

import json
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from beatshard.delayed import control_listener, envelope
from beatshard.delayed.envelope import EnvelopeError
from tocsin.config import queues
from tocsin.model.access import TEAM_PATTERN
from tocsin.store.delayed.parking import ParkedTask
from tocsin.store.delayed.releasing import DueTask
from tocsin_tasks.celery_tasks.tracking import delayed as hook

HEADERS = {"id": "a", "task": "same", "retries": 0, "argsrepr": "()", "kwargsrepr": "{}"}
VALID = {
    "version": 1, "sequence": 1, "team": None, "dueAt": "2027-01-01T00:00:00+00:00", "expiresAt": None, "queue": "q",
    "stamps": [], "exchange": "", "routingKey": "q", "contentType": "application/json", "contentEncoding": "utf-8",
    "declare": [], "properties": {},
}  # fmt: skip
TEXTS = st.text(st.characters(), max_size=8) | st.sampled_from(
    ["\x00", "\ud800", "x" * 9000, "0001-01-01T00:00+23:00"]
)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXTS,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(TEXTS, inner, max_size=2),
    max_leaves=3,
)


@pytest.mark.slow
@settings(derandomize=True, max_examples=300)
@given(
    st.dictionaries(
        st.sampled_from(
            [*VALID, "headers", "revoke", "revokeStamps", "redis", "controlExchange", "sentAt", "inOrder"]
        ),
        VALUES,
        max_size=2,
    ),
    st.dictionaries(st.sampled_from(list(HEADERS)), VALUES, max_size=2),
)
def test_damaged_envelopes_are_stored_or_rejected(fields, headers):
    message = json.dumps(VALID | {"headers": HEADERS | headers} | fields).encode() + b"\nbody\n"
    with suppress(EnvelopeError):
        task = envelope.parse(message, "default")
        texts = (
            [value for value in task if isinstance(value, str)]
            if isinstance(task, ParkedTask)
            else task.task_ids + task.stamps
        )
        assert all(b"\x00" not in text.encode() and len(text) <= envelope.MAX_TEXT_LENGTH for text in texts)
        if isinstance(task, ParkedTask):
            due = DueTask(
                *task[:3], "sending", task.due_at, task.expires_at, datetime.now(UTC), message, "waiting"
            )
            assert envelope.message_of(due, is_amqp=True).body == b"body\n"


def test_hook_and_node_declare_the_same_queues():
    assert (hook.TASK_QUEUE, hook.REVOCATION_QUEUE) == (queues.DELAYED, queues.REVOKED)
    assert hook.TEAM_PATTERN == TEAM_PATTERN
    assert hook.PARKED_ARGUMENT == control_listener.PARKED_ARGUMENT
    assert hook.QUEUE_ARGUMENTS == queues.DELAYED_ARGUMENTS
