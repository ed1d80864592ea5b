"""Random messages, attempts and limits: every call of the lines ends, every run begins, and every slot returns."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from uuid import uuid4

import pytest

from tests.tasks.execution.in_memory_worker import Database, MemoryStore
from tocsin.config.queues import consumed
from tocsin.config.settings import Settings
from tocsin.ids import RunKey
from tocsin.model.status import Tier
from tocsin_tasks.execution import lines
from tocsin_tasks.execution.admission import ActivityAdmission, Admission
from tocsin_tasks.execution.lines import Lines
from tocsin_tasks.execution.pg_listener import Notification
from tocsin_tasks.messages.strategy import Delivery

QUEUES = consumed(Tier, ["default"], 1)
TARGETS = ("a", "b", "c", "async")
ADMISSIONS = {
    "calls": lambda slots: Admission(slots, QUEUES, has_urgent_kinds=True, max_per_target={"http": 5}),
    "activities": lambda slots: ActivityAdmission(slots, 1 + slots // 5, QUEUES, "async".__ne__),
}


class Worker:
    """Lines and admission, driven as by a claimer."""

    def __init__(self, admission, chance):
        self.admission, self._chance = admission, chance
        shards = Settings(database_url="postgresql://nowhere/").shards
        self.database = Database()
        store = MemoryStore(shards.shards[0], shards, self.database)
        self.lines = Lines(admission, store, SimpleNamespace(settle=lambda *_: None), QUEUES)
        self.unbegun, self.slots = set(), []
        self._admissions = 0
        admit = admission.admit

        def counted(line):
            self._admissions += 1
            assert self._admissions < 100_000, "a call does not end"
            return admit(line)

        admission.admit = counted

    def receive(self):
        message, hint = Notification(self._chance.choice(QUEUES)), self._chance.choice(("", *TARGETS))
        delivery = Delivery(message=message, key=RunKey(uuid4(), 1), attempt=1, kind="http", target=hint)
        self.unbegun.add(delivery.key)
        if self.lines.admit(delivery):
            self._claim(delivery)

    def _claim(self, delivery):
        self.unbegun.remove(delivery.key)
        if self._chance.random() < 0.1:  # its run is missing
            self.admission.release(delivery.slot)
            return
        if not delivery.target or self._chance.random() < 0.1:
            self.admission.set_target(delivery.slot, self._chance.choice(TARGETS))
        if self._chance.random() < 0.5:
            self.admission.set_connected(delivery.slot)
        self.slots.append(delivery.slot)

    def end_attempt(self):
        if self.slots:
            slot = self.slots.pop(self._chance.randrange(len(self.slots)))
            self.admission.set_target(slot, "")
            self.admission.release(slot)

    def change_limit(self):
        self.admission.set_limit(self._chance.choice(TARGETS), self._chance.choice((None, None, 0, 1)))
        self.admission.set_congested("http", self._chance.random() < 0.3)

    async def admit_all(self):
        await self.lines.maintain()
        while self.lines.has_admissible():
            await self.lines.take_stored(10)
            for tier in Tier:
                for delivery in self.lines.admit_waiting(tier.rank, 10):
                    self._claim(delivery)
            await self.lines.maintain()


@pytest.mark.parametrize("kind", ADMISSIONS)
def test_every_run_begins_and_every_slot_returns(monkeypatch, search_seed, kind):
    monkeypatch.setattr("tocsin_tasks.execution.admission.CONGESTED_ATTEMPTS", 4)

    async def main(chance):
        worker = Worker(ADMISSIONS[kind](slots := chance.choice((1, 6, 20))), chance)
        for _ in range(200):
            monkeypatch.setattr(lines, "HOLD_SECONDS", chance.choice((0, 3600)))
            chance.choice((worker.receive, worker.receive, worker.end_attempt, worker.change_limit))()
            if chance.random() < 0.5:
                await worker.admit_all()
        for target in TARGETS:
            worker.admission.set_limit(target, None)
        await worker.admit_all()
        while worker.slots:
            worker.end_attempt()
            await worker.admit_all()
        assert (worker.unbegun, worker.database.overflow) == (set(), {})
        assert (worker.admission.free, worker.admission._usage) == (slots, {})

    for seed in range(search_seed, search_seed + 20):
        asyncio.run(main(random.Random(seed)))
