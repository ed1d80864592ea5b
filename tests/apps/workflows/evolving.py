"""Workflows whose parameters depend on FIELD. `retired` exists only with RETIRED, and LIMIT is that of a validator."""

from __future__ import annotations

import os
import time
from typing import Annotated, Any

from pydantic import Field, create_model

from tocsin import activity, workflow
from workflows.effects import Ledger
from workflows.incidents import signalled

CODE, FIELD, LIMIT = os.environ["CODE"], os.environ["FIELD"], int(os.environ.get("LIMIT", "1000000"))
Account: Any = create_model("Account", **{FIELD: (Annotated[int, Field(le=LIMIT)], 0)})  # type: ignore[call-overload]


@workflow
async def statement(tag: str, account: Account) -> list[Any]:
    return [getattr(account, FIELD), CODE]


@workflow
async def savings(tag: str, account: Account, chapters: int) -> list[Any]:
    """Add 1 in each chapter."""
    if not chapters:
        return [getattr(account, FIELD), CODE]
    await signalled()()
    workflow.continue_as_new(tag, Account(**{FIELD: getattr(account, FIELD) + 1}), chapters - 1)


@activity(max_attempts=1, timeout="1h")
def transfer(tag: str) -> None:
    Ledger(tag).add("begun")
    while not Ledger(tag).is_fixed:
        activity.heartbeat()
        time.sleep(0.1)


@workflow
async def payout(tag: str, cents: int) -> list[Any]:
    await transfer(tag)
    return [cents, CODE]


if os.environ.get("RETIRED"):

    @workflow
    async def retired(tag: str, account: Account) -> list[Any]:
        return [getattr(account, FIELD), CODE]
