"""Delay of a workflow's stream, from `activity.emit` to the reader of `run.stream()`.

    python ops/bench/streams.py [--seconds 10] [--readers 1 10]

Each reader has a workflow whose activity emits 50 tokens a second, as a language model does. The reference is a
request to the same API that reads a run.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import report
import stand
from report import Figure

from tocsin import AsyncClient

TOKENS_PER_SECOND = 50


async def delays(client: AsyncClient, count: int, pause: float) -> list[float]:
    """Return the delay of each token of one workflow, in milliseconds."""
    run = await client.start_workflow("bench_flows.speaks", count, pause)
    milliseconds = [(time.time() - item.value) * 1000 async for item in run.stream()]
    assert len(milliseconds) == count, f"{len(milliseconds)} of {count} tokens arrived"
    return milliseconds


async def measure(url: str, seconds: float, readers: list[int]) -> list[Figure]:
    """Return the figures for each number of concurrent readers, and the rate of one stream without pauses."""
    figures = []
    async with AsyncClient(url) as client:
        await delays(client, 5, 0.01)
        run = await client.start_workflow("bench_flows.steps", 1)
        await run.result()
        requests = []
        for _ in range(100):
            begin = time.perf_counter()
            await client.workflow(run.run_id)
            requests.append((time.perf_counter() - begin) * 1000)
        for count in readers:
            tokens = max(int(seconds * TOKENS_PER_SECOND), 2)
            streams = await asyncio.gather(
                *(delays(client, tokens, 1 / TOKENS_PER_SECOND) for _ in range(count))
            )
            percentiles = statistics.quantiles([delay for stream in streams for delay in stream], n=100)
            figures += [
                Figure(
                    figure=f"delay, {count} concurrent, p{share}", value=percentiles[share - 1], unit="ms",
                    reference=statistics.median(requests), conditions=f"{tokens} tokens each; reference: reading a run",
                )
                for share in (50, 99)
            ]  # fmt: skip
        begin, tokens = time.perf_counter(), int(seconds * 10_000)
        await delays(client, tokens, 0)
        rate = tokens / (time.perf_counter() - begin)
    return [
        *figures,
        Figure(figure="items without pauses", value=rate, unit="/s", conditions=f"{tokens:,} items"),
    ]


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--readers", type=int, nargs="+", default=[1, 10])
    options = parser.parse_args()
    with ExitStack() as stack:
        servers = stack.enter_context(stand.servers())
        url, _ = stand.tocsin(
            stack, servers, TOCSIN_WORKFLOWS="bench_flows", PYTHONPATH=str(Path(__file__).parent)
        )
        report.write(asyncio.run(measure(url, options.seconds, options.readers)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
