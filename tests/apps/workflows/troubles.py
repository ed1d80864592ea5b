"""Workflows whose activities fail, hang or return much data, and codecs for them."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
import threading
from typing import Any

from tocsin import ActivityError, activity, workflow

if os.environ.get("WITH_SENTRY"):
    import sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration
    from sentry_sdk.transport import Transport

    class Printing(Transport):
        """Transport that prints events instead of sending them."""

        def capture_envelope(self, envelope: Any) -> None:
            if event := envelope.get_event():
                error = event["exception"]["values"][-1]
                functions = [frame["function"] for frame in error["stacktrace"]["frames"]]
                sys.stderr.write(f"sentry {json.dumps([event['level'], error['type'], functions])}\n")

    sentry_sdk.init(
        dsn="http://key@127.0.0.1/1",
        transport=Printing,
        integrations=[LoggingIntegration(event_level=logging.ERROR)],
        auto_enabling_integrations=False,
    )


class Xor:
    """Codec that reports if an activity's value is encoded or decoded outside the pool of threads."""

    def __init__(self, key: int) -> None:
        self._key = key

    def encode(self, plain: bytes) -> bytes:
        self._report_thread()
        return bytes([self._key]) + bytes(byte ^ self._key for byte in plain)

    def decode(self, encoded: bytes) -> bytes:
        self._report_thread()
        if encoded[0] != self._key:
            raise ValueError("another key")
        return bytes(byte ^ self._key for byte in encoded[1:])

    def _report_thread(self) -> None:
        frame: Any = sys._getframe()
        while frame and not frame.f_code.co_filename.endswith("/activities.py"):
            frame = frame.f_back
        if frame and not threading.current_thread().name.startswith("activities_"):
            sys.stderr.write(f"codec on a loop: {threading.current_thread().name}\n")


codec, other_codec = Xor(42), Xor(43)
QUICK_RETRIES: dict[str, Any] = {"max_attempts": 2, "retry_policy": {"initial": "0s"}}


def look_up(key: str) -> Any:
    prices: dict[str, int] = {}
    return prices[key]


@activity(**QUICK_RETRIES)
def total(key: str) -> Any:
    activity.heartbeat({"at": "tea-break"})
    return look_up(f"{key}{activity.info().attempt}")


@activity(**QUICK_RETRIES)
async def async_total(key: str) -> Any:
    return look_up(f"{key}{activity.info().attempt}")


@workflow
async def sums(key: str, is_async: bool = False) -> Any:
    return await (async_total if is_async else total)(key)


@activity(**QUICK_RETRIES)
def resumes(text: str) -> Any:
    if activity.info().attempt == 1:
        activity.heartbeat({"at": "tea-break"})
        raise ConnectionError("away")
    return [text, activity.info().details]


@workflow
async def resumed(text: str, pool: str | None = None) -> Any:
    @workflow.query
    def state() -> str:
        return text

    return await resumes.with_options(pool=pool)(text)


@activity(timeout="1s", max_attempts=1)
def hang() -> None:
    threading.Event().wait()


@activity(timeout="5s", max_attempts=1)
def ids(count: int) -> list[str]:
    return [f"{number:036}" for number in range(count)]


@workflow
async def after_hanging(count: int) -> int:
    await asyncio.gather(*(hang() for _ in range(count)), return_exceptions=True)
    return len(await ids(1))


@workflow
async def counts(count: int, pool: str | None = None) -> Any:
    try:
        return len(await ids.with_options(pool=pool, max_attempts=2, timeout="60s")(count))
    except ActivityError as error:
        return error.error
