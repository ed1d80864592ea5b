"""FastAPI application with its own worker, whose activities use the application's database pool.

    pip install fastapi psycopg-pool
    PYTHONHASHSEED=0 BANK_DATABASE_URL=postgresql://… uvicorn web_bank:app --workers 2

It also needs TOCSIN_API_URL, TOCSIN_DATABASE_URL and TOCSIN_BROKER_URL; see docs/guides/embedded-worker.md.
test_web_bank.py tests it without them.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI, HTTPException, Request
from psycopg_pool import AsyncConnectionPool
from pydantic import BaseModel

from tocsin import AsyncClient, Worker, activity, workflow

SCHEMA = """
SELECT pg_advisory_xact_lock(1);  -- the processes of the server start at the same time
CREATE TABLE IF NOT EXISTS bookings (key text PRIMARY KEY, account text NOT NULL, cents int NOT NULL)
"""


class Transfer(BaseModel):
    source: str
    target: str
    cents: int


class Accounts:
    def __init__(self, pool: AsyncConnectionPool) -> None:
        self.pool = pool

    @activity
    async def book(self, account: str, cents: int) -> None:
        """Add a booking. All attempts have the same run ID, so a repetition adds none."""
        async with self.pool.connection() as connection:
            await connection.execute(
                "INSERT INTO bookings VALUES (%s, %s, %s) ON CONFLICT DO NOTHING",
                (activity.info().run_id, account, cents),
            )


@workflow(pool="bank")
async def transfer(order: Transfer) -> None:
    await Accounts.book(order.source, -order.cents)
    await Accounts.book(order.target, order.cents)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, Any]]:
    async with AsyncConnectionPool(os.environ["BANK_DATABASE_URL"], open=False) as pool:
        async with pool.connection() as connection:
            await connection.execute(SCHEMA)
        worker = Worker(workflows=[transfer], activities=[Accounts(pool)], pools="bank")
        async with worker, AsyncClient() as client:
            yield {"worker": worker, "tocsin": client}


app = FastAPI(lifespan=lifespan)


@app.post("/transfers", status_code=202)
async def start_transfer(order: Transfer, request: Request) -> dict[str, str]:
    run = await request.state.tocsin.start_workflow(transfer, order)
    return {"runId": run.run_id}


@app.get("/ready")
async def ready(request: Request) -> None:
    if problems := request.state.worker.problems():
        raise HTTPException(503, problems)
