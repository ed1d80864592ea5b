"""Execution of a program as a session that outlives neither its attempt's timeout nor the worker.

A timeout, a cancellation, a lost lease and the end of a drain send SIGTERM to the session, and SIGKILL after the
grace period. If the program ends by itself, its background processes live on, as under cron.

Weakness: a daemon, which has a session of its own and has lost its parent, is not stopped.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.model.policy import Failure
from tocsin.model.status import Reason
from tocsin.store.runs.output import Output
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.live_log import LiveLogs
from tocsin_tasks.execution.outcome import Failed, Outcome, Succeeded
from tocsin_tasks.execution.programs import BY_SIGNAL, code_text, run_variables, signal_of
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.processes import guard
from tocsin_tasks.processes.guard import KILLED_SECONDS, POLL_INTERVAL, Family
from tocsin_tasks.processes.output import Pipe, ProcessLog

OUTPUT_SECONDS = 2.0  # wait for the output of background processes after the program's end
# Waits for a line, so that the guard knows the session before the program starts. Changes the directory as the user;
# Popen would do it with the rights of the worker.
_LAUNCHER = 'read -r _ && cd -- "$1" || exit 126; unset PWD OLDPWD; shift; exec "$@"'


@dataclass(frozen=True, slots=True, kw_only=True)
class Program:
    """Program to execute. `options` are further arguments of Popen, such as the user.

    Without a `directory` it starts without a shell, which would drop variables with names such as `shop.region`. It
    must then do nothing before it has read its input.
    """

    arguments: Sequence[str]
    environment: Mapping[str, str]
    directory: str | None
    stdin: bytes | None
    grace: float
    options: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramExit:
    """End of a program. `timeout`: the seconds after which it was stopped."""

    code: int
    timeout: float | None
    output: Output | None
    last_error: str

    def outcome(self, subject: str) -> Outcome:
        """Return the outcome; `subject` names the program in errors."""
        if self.timeout is not None:
            reason = Reason.TIMEOUT
            error = f"{subject} exceeded the timeout of {self.timeout:g} s"
        elif not self.code:
            return Succeeded(output=self.output)
        else:
            reason = Reason.SIGNAL if signal_of(self.code) else Reason.EXIT_CODE
            error = f"{subject} ended with {code_text(self.code)}{self.last_error and ': '}{self.last_error}"
        return Failed(failure=Failure(reason=reason, exit_code=self.code), error=error, output=self.output)


class Guard:
    """Connection to the guard process, which is started with the first session and again if it has died."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._graces: dict[int, float] = {}

    def watch(self, session: int, grace: float) -> None:
        """Have the session stopped if this process dies."""
        self._graces[session] = grace
        if not self._send(f"{session} {grace}\n"):
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", guard.__file__],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                bufsize=0,
                start_new_session=True,
            )
            self._send("".join(f"{session} {grace}\n" for session, grace in self._graces.items()))

    def forget(self, session: int) -> None:
        """Leave the session alone."""
        if self._graces.pop(session, None) is not None:
            self._send(f"{session}\n")

    def _send(self, text: str) -> bool:
        if self._process is None or self._process.stdin is None or self._process.poll() is not None:
            return False
        try:
            self._process.stdin.write(text.encode())
        except BrokenPipeError:
            return False
        return True


class ProcessRunner(Runner):
    """Base class of the runners whose attempts are processes."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._logs = LiveLogs(settings)
        self._guard = Guard()

    def loops(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the writer of the live logs."""
        return [self._logs.write_forever()]

    async def execute(self, attempt: Attempt, program: Program) -> ProgramExit:
        """Execute the program until it ends or the attempt's deadline. Raises OSError if it cannot be started."""
        claimed = attempt.claimed
        limit = self.settings.policy.output_limit(claimed.namespace, self.settings.output_limit)
        log = ProcessLog(claimed, attempt.secrets.mask, limit)
        pipes = Pipe("stdout", log), Pipe("stderr", log)
        self._logs.add(log)
        try:
            code, is_late = await self._supervise(attempt, program, pipes)
        finally:
            for pipe in pipes:
                pipe.detach()
            output = log.output()
            self._logs.remove(log)
            await _despite_cancellation(self._logs.write())  # a reader has the whole log when the run ends
        timeout = claimed.timeout if is_late else None
        return ProgramExit(code=code, timeout=timeout, output=output, last_error=log.last_error)

    async def _supervise(
        self, attempt: Attempt, program: Program, pipes: tuple[Pipe, Pipe]
    ) -> tuple[int, bool]:
        launcher = _LAUNCHER + (" </dev/null" if program.stdin is None else "")
        shell = ("/bin/sh", "-c", launcher, "tocsin", program.directory) if program.directory else ()
        user = program.options.get("user")
        try:
            for pipe in pipes:
                _set_owner(pipe.write_end, user)
            process = await asyncio.create_subprocess_exec(
                *shell,
                *program.arguments,
                env={**program.environment, **run_variables(attempt.claimed)},
                stdin=subprocess.PIPE,
                stdout=pipes[0].write_end,
                stderr=pipes[1].write_end,
                start_new_session=True,
                **program.options,
            )
        finally:
            for pipe in pipes:
                os.close(pipe.write_end)
        assert process.stdin is not None
        self._guard.watch(process.pid, program.grace)
        if not process.stdin.is_closing():
            _set_owner(process.stdin.get_extra_info("pipe").fileno(), user)
        process.stdin.write(b"\n" + (program.stdin or b""))
        process.stdin.close()
        try:
            async with asyncio.timeout(attempt.deadline - clock.monotonic()):
                # `process.wait` would also wait for background processes that have not read their input.
                while process.returncode is None:
                    with suppress(TimeoutError):
                        async with asyncio.timeout(OUTPUT_SECONDS):
                            await process.wait()
        except TimeoutError:
            pass
        finally:
            if was_stopped := process.returncode is None:
                await _despite_cancellation(_stop_session(process.pid, program.grace))
            self._guard.forget(process.pid)
            await _despite_cancellation(_wait_for_output(pipes))
        code = -signal.SIGKILL if process.returncode is None else process.returncode
        return code if code >= 0 else BY_SIGNAL - code, was_stopped


def _set_owner(pipe: int, user: int | None) -> None:
    """Let the user open a pipe again, as `>/dev/stderr` does. Systems that cannot do this do not need it."""
    if user is not None:
        with suppress(OSError):
            os.fchown(pipe, user, -1)


async def _stop_session(session: int, grace: float) -> None:
    """Return when the session is empty. SIGKILL is repeated, because a process may have just changed its group."""
    family = Family(session)
    kill_at = clock.monotonic() + grace
    has_members = family.signal(signal.SIGTERM)
    while has_members:
        await asyncio.sleep(POLL_INTERVAL)
        overtime = clock.monotonic() - kill_at
        has_members = family.signal(0 if overtime < 0 else signal.SIGKILL) and overtime < KILLED_SECONDS


async def _wait_for_output(pipes: Sequence[Pipe]) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(OUTPUT_SECONDS):
            for pipe in pipes:
                await pipe.closed.wait()


async def _despite_cancellation(work: Coroutine[Any, Any, None]) -> None:
    """Finish the work of a program that has ended or is being stopped. An attempt is cancelled at most once."""
    task = asyncio.ensure_future(work)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        await task
