"""End of a container: the output that is kept, and the outcome of the attempt.

`harvest` reads state and output, and removes the container with its anonymous volumes before the outcome is stored.
If a container still exists, its end has therefore not been recorded. `outcome_of` is pure.

When the engine or its host is stopped, its containers end too, and a program that handles SIGTERM then exits with 0;
some versions report 0 for all containers that a power failure ended. The exit code therefore counts only if the
current engine process saw the end and did not stop the container itself.

Weakness: the engine receives the out-of-memory event around the time of the end, not always before it. If a container
ends immediately with an exit code of its own, the reason may be `exit_code` instead of `out_of_memory`.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from docker import APIClient
from docker.errors import APIError, NotFound

from tocsin.model.policy import Failure
from tocsin.model.status import Reason
from tocsin.security.masking import Mask
from tocsin.store.runs.output import HeadTail, Output
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
    Succeeded,
)
from tocsin_tasks.execution.programs import CONTENT_TYPE, code_text, signal_of

READ_BYTES = 262_144  # read from the beginning of a log, in addition to the kept part
SHORT_BYTES = 65_536  # below this size the engine has not rotated the log
END_LINES = 5000


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerExit:
    """End of a container. `exit_code` is None if the container never ran or was removed."""

    exit_code: int | None
    out_of_memory: bool = False
    interrupted: bool = False  # the engine or its host was stopped: the exit code is meaningless
    error: str = ""  # the engine's message if it could not run the program
    output: Output | None = None


@dataclass(frozen=True, slots=True)
class LogHead:
    """First lines of a log, read while the container ran, and the time of the first one."""

    instant: str
    text: bytes


GONE = ContainerExit(exit_code=None, error="it was removed from outside")


def is_over(state: dict[str, Any]) -> bool:
    """Return whether a container in this state has been started and has ended."""
    return state["Status"] in ("exited", "dead")


def harvest(
    client: APIClient,
    container: str,
    limit: int,
    mask: Mask | None = None,
    beginning: LogHead | None = None,
) -> ContainerExit:
    """Return state and output of an ended container, and remove it."""
    try:
        output = read_output(client, container, limit, mask, beginning)
        # Read last: a busy engine receives the out-of-memory event late.
        state = client.inspect_container(container)["State"]
        interrupted = was_interrupted(client, container, state["FinishedAt"])
        remove(client, container)
    except NotFound:
        return GONE
    return ContainerExit(
        exit_code=int(state["ExitCode"]),
        out_of_memory=bool(state.get("OOMKilled")),
        interrupted=interrupted,
        error=str(state.get("Error") or ""),
        output=output,
    )


def was_interrupted(client: APIClient, container: str, finished_at: str) -> bool:
    """Return whether the engine stopped the container, or was itself stopped since the container ended."""
    finished = datetime.fromisoformat(finished_at).timestamp()
    now = datetime.fromisoformat(client.info()["SystemTime"]).timestamp()
    events = client.events(
        since=f"{finished - 1:.6f}",
        until=f"{now:.6f}",
        filters={"type": "container", "container": container, "event": ["die", "stop"]},
        decode=True,
    )
    actions = {event.get("Action") for event in events}
    if actions:
        return "stop" in actions
    # The engine keeps only the last 256 events, and loses all when it ends. It creates its bridge at each start.
    try:
        started = datetime.fromisoformat(client.inspect_network("bridge")["Created"]).timestamp()
    except NotFound:
        return True
    return finished < started


def read_output(
    client: APIClient, container: str, limit: int, mask: Mask | None, beginning: LogHead | None = None
) -> Output | None:
    """Return the beginning and the end of the output on both streams, in the order of arrival.

    The part in between is not read, since endless output would take seconds of this process. `beginning` replaces
    lines that the engine has already removed by log rotation.
    """
    kept = HeadTail(limit, mask)
    complete = _read_start(client, container, kept, 2 * limit + READ_BYTES)
    if beginning and kept.size >= SHORT_BYTES and _first_instant(client, container) != beginning.instant:
        kept = HeadTail(limit, mask)
        complete = False
        kept.add(beginning.text)
    if not complete:
        kept.skip()
        kept.add(client.logs(container, stdout=True, stderr=True, tail=END_LINES))
    return kept.output(CONTENT_TYPE)


def _read_start(client: APIClient, container: str, kept: HeadTail, limit: int) -> bool:
    """Read about `limit` bytes of the log; return whether that was all."""
    stream = client.logs(container, stdout=True, stderr=True, stream=True, follow=False)
    try:
        for chunk in stream:
            kept.add(chunk)
            if kept.size > limit:
                return False
        return True
    finally:
        stream.close()


def _first_instant(client: APIClient, container: str) -> str:
    """Return the time of the first line that the engine still has."""
    stream = client.logs(container, stdout=True, stderr=True, stream=True, follow=False, timestamps=True)
    try:
        return bytes(next(stream, b"")).partition(b" ")[0].decode("latin-1")
    finally:
        stream.close()


def remove(client: APIClient, container: str, *, force: bool = False) -> None:
    """Remove a container with its anonymous volumes; ignore one that is already removed or being removed."""
    try:
        client.remove_container(container, v=True, force=force)
    except APIError as error:
        if error.status_code not in (404, 409):
            raise


def has_ended(client: APIClient, container: str) -> bool:
    """Return whether the container has ended or was removed."""
    try:
        return is_over(client.inspect_container(container)["State"])
    except NotFound:
        return True


def send_signal(client: APIClient, container: str, name: str | None) -> None:
    """Send a signal, by default the stop signal of the image."""
    try:
        name = name or client.inspect_container(container)["Config"].get("StopSignal") or "SIGTERM"
        client.kill(container, name)
    except APIError as error:
        if error.status_code not in (404, 409):  # the container has ended
            raise


def outcome_of(ended: ContainerExit, *, timeout: float | None = None) -> Outcome:
    """Return the outcome for an ended container. `timeout` in seconds, if the worker stopped it for that reason."""
    code = ended.exit_code
    if timeout is not None:
        message = f"the container exceeded the timeout of {timeout:g} s"
        return _failed(
            Reason.TIMEOUT,
            message + (f" and ended with {code_text(code)}" if code is not None else ""),
            ended,
        )
    if code is None:
        return _failed(Reason.ENGINE, f"the container no longer exists: {ended.error}", ended)
    if ended.interrupted:
        message = f"the engine or its host was stopped while the container ran ({code_text(code)} is not meaningful)"
        return _failed(Reason.ENGINE, message, ended)
    if code == 0:
        return Succeeded(output=ended.output)
    if ended.out_of_memory:
        return _failed(Reason.OUT_OF_MEMORY, f"the container ran out of memory ({code_text(code)})", ended)
    if signal_of(code):
        return _failed(Reason.SIGNAL, f"a signal ended the container's program: {code_text(code)}", ended)
    return _failed(Reason.EXIT_CODE, f"the container ended with {code_text(code)}", ended)


def _failed(reason: Reason, message: str, ended: ContainerExit) -> Outcome:
    error = f"{message}: {ended.error[:200]}" if ended.error and ended.exit_code is not None else message
    failure = Failure(reason=reason, exit_code=ended.exit_code)
    return Failed(failure=failure, error=error, output=ended.output)
