"""Workflow for `chaos.workflows`: a chain in which each activity reports its input to the witness."""

from __future__ import annotations

import asyncio
import os
import urllib.request
from uuid import uuid4

from tocsin import activity, workflow


@activity(timeout="20s", retryPolicy={"maxAttempts": 100, "initial": "1s", "max": "2s"})
def link(flow: str, number: int, after: str) -> str:
    """Call the witness and return a token that differs for each execution, as a non-repeatable effect."""
    token = uuid4().hex
    url = f"{os.environ['CHAOS_WITNESS']}/ok?flow={flow}&number={number}&after={after}&token={token}"
    with urllib.request.urlopen(url, timeout=10) as response:
        response.read()
    return token


@workflow
async def chain(flow: str, links: int, pause: float) -> list[str]:
    """Pass each activity the result of the previous one, after sleeping `pause` seconds on average."""
    tokens = [""]
    for number in range(links):
        if workflow.random().random() < 0.7:  # otherwise the activity starts in the same workflow task
            await asyncio.sleep(workflow.random().uniform(0, 3 * pause))
        tokens.append(await link(flow, number, tokens[-1]))
    return tokens[1:]
