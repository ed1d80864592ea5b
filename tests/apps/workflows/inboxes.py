"""Workflows that end when their inbox is empty, and steps that are given up."""

from __future__ import annotations

import asyncio
import os
import urllib.request
from dataclasses import dataclass

import psycopg

from tocsin import activity, workflow
from workflows.effects import Ledger


@dataclass
class Item:
    tag: str
    name: str
    if os.environ.get("WITH_FIELD"):
        coupon: str | None = None


@activity(timeout="1h")
def store(item: Item) -> None:
    Ledger(item.tag).add(item.name)


@workflow(trusted=["workflows.effects"])
async def entity(tag: str, how: str) -> None:
    """Store the messages. The first one is stored in the pool `slow`, and may be followed by a bug."""
    inbox: list[str] = []

    @workflow.signal
    def add(name: str) -> None:
        inbox.append(name)

    @workflow.update
    def deposit(name: str) -> None:
        inbox.append(name)

    if how != "bug at the start":
        await store.with_options(pool="slow" if how == "slow" else None)(Item(tag, "first"))
    if "bug" in how and not Ledger(tag).is_fixed:
        raise KeyError("bug")
    while inbox:
        await store(Item(tag, inbox.pop(0)))


@activity(timeout="1h")
def charge(tag: str) -> None:
    """Write a row, and commit it when the receiver has responded."""
    try:
        with psycopg.connect(os.environ["SHOP_DATABASE"]) as connection, activity.once(connection) as step:
            if not step.done:
                connection.execute("INSERT INTO entries (tag) VALUES (%s)", [tag])
                urllib.request.urlopen(f"{os.environ['SHOP_URL']}/hold", timeout=600).close()
    finally:
        Ledger(tag).add("ended")


@workflow
async def charging(tag: str) -> None:
    await charge(tag)


@workflow
async def pay(tag: str, how: str) -> None:
    """Give the charge up at a signal."""
    given_up = asyncio.Event()

    @workflow.signal
    def give_up() -> None:
        given_up.set()

    work = asyncio.ensure_future(charging.child(tag) if how == "child" else charge(tag))
    await given_up.wait()
    work.cancel()
    await store(Item(tag, "compensated"))
    await asyncio.Event().wait()
