"""A full worker stops asking for messages before it gives any back, and asks again when a slot is free."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from uuid import uuid4

from tests.tasks.execution import in_memory_worker as scene
from tocsin.ids import RunKey

HOLD = 5.0


class Scene(scene.Scene):
    """A worker of two slots that claims nothing, and two queues on its consumer."""

    def __init__(self) -> None:
        super().__init__(slots=2, message_hold=HOLD)
        record = self.consumer.sent
        here, there = SimpleNamespace(name="tocsin.default"), SimpleNamespace(name="there")
        self.consumer.task_consumer = SimpleNamespace(  # type: ignore[attr-defined]
            queues=[here, there],
            cancel_by_queue=lambda name: record.append((0, f"cancel {name}")),
            add_queue=lambda queue: record.append((0, f"add {queue.name}")),
            consume=lambda: record.append((0, "consume")),
        )
        self.attempts, self.acks = self.group.attempts, self.group.worker.acks

    def arrive(self, *, ago: float) -> None:
        self.deliver(scene.Run(key=RunKey(uuid4(), 1)), ago=ago)

    def look(self) -> list[tuple[int, str]]:
        """Run one prefetch check and return the commands that the consumer sent."""
        self.consumer.sent.clear()
        self.group.prefetch.update_consumers()
        self.consumer.turn()
        return list(self.consumer.sent)


def test_full_worker_pauses_returns_old_messages_and_resumes_when_a_slot_is_free() -> None:
    async def scene() -> None:
        s = Scene()
        await s.attempts.reserve(2)
        s.arrive(ago=HOLD + 1)
        s.arrive(ago=HOLD + 1)
        s.arrive(ago=0)
        assert s.look() == [(0, "cancel tocsin.default"), (1, "requeue"), (2, "requeue")]
        assert s.look() == [], "it is told once"
        s.attempts.release(1)
        assert s.look() == [(0, "add tocsin.default"), (0, "consume")]
        assert s.look() == []

    asyncio.run(scene())


def test_while_a_slot_is_free_nothing_is_given_back() -> None:
    async def scene() -> None:
        s = Scene()
        await s.attempts.reserve(1)
        s.arrive(ago=HOLD + 1)
        assert s.look() == []

    asyncio.run(scene())


def test_new_connection_of_a_full_worker_does_not_ask_either() -> None:
    async def scene() -> None:
        s = Scene()
        await s.attempts.reserve(2)
        s.arrive(ago=HOLD + 1)
        s.look()
        s.acks.attach(s.consumer)
        s.consumer.sent.clear()
        s.consumer.turn()
        assert s.consumer.sent == [(0, "cancel tocsin.default")], "Celery begins with consuming"

    asyncio.run(scene())
