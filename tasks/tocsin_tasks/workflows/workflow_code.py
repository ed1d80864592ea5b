"""Calls of the team's code in workflow tasks. None of it runs on the executor's loop.

Workflows share one thread, in which code that makes no progress is interrupted. The codec may wait for a key service,
so it runs in other threads.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tocsin import clock
from tocsin.workflows.codec import Values
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.history.events import Event
from tocsin_tasks.workflows.side_thread import SideThread

logger = logging.getLogger(__name__)
BLOCKED_CPU_SECONDS = 5.0
BLOCKED_SECONDS = 30.0
CODEC_THREADS = 8
REPLAY_SLICE_SECONDS = 0.05  # a long replay lets other workflows run after this time


class WorkflowCode:
    """Thread of the workflows' code, and the codec. Used on the executor's loop."""

    def __init__(self, values: Values) -> None:
        self.values = values
        self._thread = SideThread("workflows")
        self._codec_threads = ThreadPoolExecutor(CODEC_THREADS, "codec")

    async def watch_forever(self) -> None:
        """Interrupt code that does not return."""
        while True:
            await asyncio.sleep(1)
            if stack := self._thread.interrupt_after(BLOCKED_CPU_SECONDS, BLOCKED_SECONDS):
                logger.error(
                    "workflow_blocked: the code of a workflow does not return and is interrupted\n%s", stack
                )

    async def call[T](self, workflow: Execution, function: Callable[..., T], *args: Any) -> T:
        """Call a function that runs the workflow's code. Raises its exceptions, and BlockedError."""
        return await self._thread.run(function, *args, watched=workflow)

    async def replay(
        self,
        workflow: Execution,
        history: Sequence[Event],
        progressed: Callable[[], Awaitable[None]],
        *,
        open_end: bool = False,
    ) -> None:
        """Replay a history in slices, and await `progressed` between them. Raises DeterminismError."""
        steps = workflow.replay_steps(history, open_end=open_end)
        while await self.call(workflow, _replay_slice, steps):
            await progressed()

    async def with_codec[T](self, function: Callable[..., T], *args: Any) -> T:
        """Call a function that encodes or decodes values."""
        if not self.values.has_codec:
            return function(*args)
        return await asyncio.get_running_loop().run_in_executor(self._codec_threads, function, *args)

    def discard(self, workflow: Execution) -> None:
        """Close a workflow, which runs the `finally` blocks of its waiting tasks up to their first `await`."""
        if workflow.ended and not workflow.has_tasks:
            workflow.close()
        else:
            self._thread.post(workflow.close)

    def close(self) -> None:
        """End the threads."""
        self._codec_threads.shutdown(wait=False, cancel_futures=True)
        self._thread.close()


def _replay_slice(steps: Iterator[None]) -> bool:
    """Replay steps for REPLAY_SLICE_SECONDS; return whether more remain."""
    until = clock.monotonic() + REPLAY_SLICE_SECONDS
    return any(clock.monotonic() > until for _ in steps)
