"""Send Celery tasks in batches, with one probe of the broker, one wait for its confirms and one wake-up of the loop.

A thread takes one waiting task after another, so a slow task delays no task that another thread can send. If the
app's code blocks, a timer confirms the earlier tasks of the batch.

A task times out only while it waits. Once a thread has taken it, a further attempt could send it a second time.
"""

from __future__ import annotations

import asyncio
import operator
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf
from queue import Empty, LifoQueue
from threading import Lock, Timer
from typing import Any

from celery import Celery

from tocsin import clock
from tocsin_tasks.celery_tasks.producers import (
    BrokerError,
    BrokerOutageError,
    Check,
    InvalidMessageError,
    PipelinedProducer,
)

BATCH_SECONDS = 0.1  # after which a batch takes no further task
BLOCKED_SECONDS = 0.25
MAX_UNCONFIRMED = 50  # tasks, so that their results are stored while the next ones are sent


@dataclass(slots=True, eq=False)
class _Sending:
    job_name: str
    work: Callable[[Batch], Any]
    future: asyncio.Future[Any]
    result: Any = None
    error: BaseException | None = None
    is_tracked: bool = False
    is_taken: bool = False

    def check(self, check_options: Check, options: Mapping[str, Any]) -> None:
        if self.future.cancelled():
            raise RuntimeError("the attempt was stopped while the app prepared its task")
        check_options(options)

    def on_broker_error(self, error: BaseException) -> None:
        self.error = self.error or BrokerError.of(error)


class Batch:
    """Tasks that one thread sends through one producer."""

    _current: _Sending

    def __init__(self, idle_producers: LifoQueue[PipelinedProducer]) -> None:
        self.is_broken = False
        self._idle_producers = idle_producers
        self._producer: PipelinedProducer | None = None
        self.unconfirmed: deque[_Sending] = deque()
        self.outage: str | None = None  # error of the probe
        self._lock = Lock()

    @contextmanager
    def producer(
        self, app: Celery, check: Check, *, is_pipelined: bool = True
    ) -> Iterator[PipelinedProducer]:
        """Yield the producer for the current task. Raises BrokerError, also while the producer is used."""
        on_error = self._current.on_broker_error if is_pipelined else None
        try:
            if (producer := self._producer) is None:
                producer = self._producer = self._take_producer(app)
                try:
                    producer.probe()
                except BrokerError as error:
                    self.outage = str(error)
                    raise BrokerOutageError(error) from error
            with producer.for_task(partial(self._current.check, check), on_error):
                yield producer
        except BrokerError, InvalidMessageError:
            self.is_broken = True
            raise

    def _take_producer(self, app: Celery) -> PipelinedProducer:
        try:
            return self._idle_producers.get_nowait()
        except Empty:
            return PipelinedProducer(app)

    def add(self, sending: _Sending) -> None:
        """Build and write the messages of a task."""
        self._current = sending
        try:
            sending.result = sending.work(self)
        except BaseException as error:
            sending.error = error
        self.unconfirmed.append(sending)

    def confirm(self) -> None:
        """Wait for the broker, and pass the results of the added tasks to the loop; any thread."""
        with self._lock:
            sendings = [self.unconfirmed.popleft() for _ in range(len(self.unconfirmed))]
            if not sendings:
                return
            if self._producer is not None:
                self._producer.confirm()
        with suppress(RuntimeError):  # the loop is closed
            sendings[0].future.get_loop().call_soon_threadsafe(_resolve, sendings)

    def close(self) -> None:
        """Confirm, and leave the producer to the next batch."""
        self.confirm()
        if self._producer is not None:
            self._idle_producers.put(self._producer)


class Batches:
    """Queue of the tasks that wait for one of the threads behind `submit`."""

    def __init__(self, submit: Callable[[Callable[[], None]], Any], threads: int) -> None:
        self._submit = submit
        self._idle_threads = threads
        self._waiting: deque[_Sending] = deque()
        self._idle_producers: LifoQueue[PipelinedProducer] = LifoQueue()
        self._lock = Lock()

    async def send[T](
        self,
        job_name: str,
        work: Callable[[Batch], T],
        deadline: float = inf,
        admit: Callable[[Callable[[], None]], None] = operator.call,
        *,
        is_tracked: bool = False,
    ) -> T:
        """Call `work` in a thread, and return its result when the broker has its messages.

        `admit` calls its argument when the work may wait for a thread. Raises BrokerError, and TimeoutError if no
        thread has taken the work by the monotonic deadline. A tracked task gets BrokerOutageError instead, also when
        another task's probe fails: its run waits in the database, where its timeout does not pass.
        """
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        sending = _Sending(job_name, work, future, is_tracked=is_tracked)
        admit(partial(self._add, sending))
        timer = (
            loop.call_later(deadline - clock.monotonic(), self._expire, sending) if deadline < inf else None
        )
        try:
            return await future
        finally:
            if timer is not None:
                timer.cancel()

    def _add(self, sending: _Sending) -> None:
        with self._lock:
            self._waiting.append(sending)
            if self._idle_threads:
                self._idle_threads -= 1
                self._submit(self._send_batch)

    def _expire(self, sending: _Sending) -> None:
        with self._lock:
            if not (sending.is_taken or sending.future.done()):
                outage = BrokerOutageError("the broker or the app's code does not respond")
                sending.future.set_exception(outage if sending.is_tracked else TimeoutError())

    def _return_tracked(self, outage: str) -> None:
        """Pass an outage on to the tracked tasks that wait for a thread, each of which would probe for seconds."""
        with self._lock:
            tracked = [
                sending for sending in self._waiting if sending.is_tracked and not sending.future.done()
            ]
            self._waiting = deque(sending for sending in self._waiting if not sending.is_tracked)
            for sending in tracked:
                sending.is_taken = True
                sending.error = BrokerOutageError(outage)
        if tracked:
            with suppress(RuntimeError):  # the loop is closed
                tracked[0].future.get_loop().call_soon_threadsafe(_resolve, tracked)

    def next_jobs(self, limit: int) -> list[str]:
        """Return the names of the jobs whose tasks are sent next; any thread."""
        with self._lock:
            return [sending.job_name for sending in islice(self._waiting, limit)]

    def _take(self) -> _Sending | None:
        with self._lock:
            while self._waiting:
                if not (sending := self._waiting.popleft()).future.done():
                    sending.is_taken = True
                    return sending
        return None

    def _send_batch(self) -> None:
        batch = Batch(self._idle_producers)
        ends_at = clock.monotonic() + BATCH_SECONDS
        timer = None
        try:
            while not batch.is_broken and clock.monotonic() < ends_at and (sending := self._take()):
                if timer is None and batch.unconfirmed:
                    timer = Timer(BLOCKED_SECONDS, batch.confirm)
                    timer.start()
                batch.add(sending)
                if len(batch.unconfirmed) >= MAX_UNCONFIRMED:
                    batch.confirm()
            if timer is not None:
                timer.cancel()
            batch.close()
            if batch.outage is not None:
                self._return_tracked(batch.outage)
        finally:
            with self._lock:
                if self._waiting:
                    self._submit(self._send_batch)
                else:
                    self._idle_threads += 1


def _resolve(sendings: list[_Sending]) -> None:
    for sending in sendings:
        if sending.future.cancelled():
            continue
        if sending.error is None:
            sending.future.set_result(sending.result)
        else:
            sending.future.set_exception(sending.error)
