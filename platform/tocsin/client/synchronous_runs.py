"""Client without asyncio. Generated from `asynchronous_runs.py` by `make docs`: change that file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Self, overload

from pydantic import PrivateAttr

from tocsin.client import payloads, wire
from tocsin.client.results import LogLine, StreamItem
from tocsin.client.wire import workflow_path
from tocsin.clock import monotonic
from tocsin.model.responses import CallsOut, RepairOut, RunOut
from tocsin.model.status import FINAL

if TYPE_CHECKING:
    from tocsin.client.synchronous import Client
    from tocsin.workflows.messages import Method


class Run(RunOut):
    """Run in the state of the last response; its methods send new requests."""

    _client: Client = PrivateAttr()

    @property
    def final(self) -> bool:
        """Whether the run has ended."""
        return self.status in FINAL

    def wait(self, timeout: float | None = None) -> Run:
        """See `Client.wait`."""
        return self._client.wait(self.run_id, timeout)

    def cancel(self, reason: str | None = None) -> Run:
        """Cancel the run. A running one is asked to stop; the code of a workflow may clean up first."""
        body = {"reason": reason}
        return self._client._run(self._client._call("POST", f"/runs/{self.run_id}/cancel", body))

    def start_now(self, reason: str | None = None) -> Run:
        """End the run's wait for its backoff or its upstream jobs."""
        body = {"reason": reason}
        return self._client._run(self._client._call("POST", f"/runs/{self.run_id}/start-now", body))

    def retry(self, task: Mapping[str, Any] | None = None, *, keep_time: bool | None = None) -> Run:
        """Repeat the run as a new run. `task` is a merge patch of the task for that run only.

        With `keep_time`, the task gets the scheduled time of this run instead of the present time.
        """
        fields = {"task": task, "keepTime": keep_time}
        body = {name: value for name, value in fields.items() if value is not None}
        return self._client._run(self._client._call("POST", f"/runs/{self.run_id}/retry", body))

    def logs(self, *, attempt: int | None = None, follow: bool = False) -> Iterator[LogLine]:
        """See `Client.logs`."""
        return self._client.logs(self.run_id, attempt=attempt, follow=follow)


class WorkflowRun[R = Any](Run):  # Any for a workflow given by its name
    """Run of a workflow whose function returns `R`."""

    answer_id: str | None = None  # ID of the update that was sent with the start
    repeated_calls: list[CallsOut] | None = None  # after `reset`
    failed_calls: list[CallsOut] | None = None
    finished_calls: list[CallsOut] | None = None
    _workflow: Any = PrivateAttr(None)
    _options: dict[str, Any] = PrivateAttr({})

    def with_options(self, *, id: str | None = None, timeout: float = wire.POLL) -> Self:
        """Return this run with options for `query` and `update`; see `Client.ask_workflow`."""
        run = self.model_copy()
        run._options = {"id": id, "timeout": timeout}
        return run

    def wait(self, timeout: float | None = None) -> WorkflowRun[R]:
        """See `Client.wait`."""
        ended = self._client.wait(self.run_id, timeout)
        return self._client._workflow_run(ended.model_dump(), self._workflow)

    def result(self, timeout: float | None = None) -> R:
        """Wait for the end and return the result. Raises WorkflowFailedError, StillRunningError."""
        result: R = payloads.outcome_of(self._workflow, self._client.wait(self.run_id, timeout))
        return result

    def stream(
        self, after: int | str = 0, *, timeout: float | None = None, patience: float | None = None
    ) -> Iterator[StreamItem]:
        """Yield each item that the workflow and its activities emit, after the one with the `position` or `id`.

        A position is refused with `bad_cursor` if a restore of the database has replaced its item; an ID is not.
        It reconnects like `Client.logs`, and ends with the workflow, whatever its outcome. Raises CodecError,
        and StillRunningError after waiting `timeout` seconds for the next item.
        """
        path = f"{workflow_path(self.run_id)}/stream"
        start = {"position" if isinstance(after, str) and not after.isdecimal() else "after": after}
        for event in self._client._follow(path, "item", patience, timeout, **start):
            yield StreamItem.model_validate(event | {"value": payloads.decrypted(event["value"])})

    @overload
    def signal(self, name: str, /, *args: Any, **kwargs: Any) -> None: ...
    @overload
    def signal[**P](self, name: Method[P, object], /, *args: P.args, **kwargs: P.kwargs) -> None: ...
    def signal(self, name: Any, /, *args: Any, **kwargs: Any) -> None:
        """Send a signal, given by its name or by a method that declares its types: `Basket.close`."""
        if self._options.get("id") is not None:
            payloads.warn(
                "an ID has no effect on a signal, so a repeated one is received twice: use an update"
            )
        body = payloads.message(name, args, kwargs)
        payloads.pass_on_warnings(self._client._call("POST", f"{workflow_path(self.run_id)}/signal", body))

    @overload
    def query(self, name: str, /, *args: Any, **kwargs: Any) -> Any: ...
    @overload
    def query[**P, T](self, name: Method[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    def query(self, name: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Return the result of a query. Raises the same errors as `Client.ask_workflow`."""
        return self._client.ask_workflow(self.run_id, name, *args, kwargs=kwargs, **self._options)

    @overload
    def update(self, name: str, /, *args: Any, **kwargs: Any) -> Any: ...
    @overload
    def update[**P, T](self, name: Method[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    def update(self, name: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Send an update and return its result. Raises the same errors as `Client.ask_workflow`."""
        return self._client.ask_workflow(
            self.run_id, name, *args, how="update", kwargs=kwargs, **self._options
        )

    @overload
    def answer(self, /, *, id: str | None = None, timeout: float = wire.POLL) -> Any: ...
    @overload
    def answer[T](
        self, update: Method[..., T], /, *, id: str | None = None, timeout: float = wire.POLL
    ) -> T: ...
    def answer(self, update: Any = "", /, *, id: str | None = None, timeout: float = wire.POLL) -> Any:
        """Return the result of the update with this ID or that of the start, typed if its declaration is given.

        Raises the same errors as `Client.ask_workflow`.
        """
        if (answer_id := id or self.answer_id) is None:
            raise ValueError(f"workflow {self.job_name} was started without an update: call `update`")
        result = self._client._answer(self.run_id, answer_id, timeout, monotonic() + timeout)
        return payloads.answer_of(update, result)

    def pause(self, reason: str | None = None) -> Run:
        """Let the workflow begin nothing until `resume`."""
        path = f"{workflow_path(self.run_id)}/pause"
        return self._client._run(self._client._call("POST", path, {"reason": reason}))

    def resume(self) -> Run:
        """Resume the paused workflow."""
        return self._client._run(self._client._call("POST", f"{workflow_path(self.run_id)}/resume", {}))

    def retry_now(self) -> Run:
        """Start the next attempt of the workflow and its activities that wait for a backoff or matching code."""
        path = f"{workflow_path(self.run_id)}/retry-now"
        return self._client._run(self._client._call("POST", path, {}))

    def preview_reset(self, *, repeat_failed: bool = False) -> RepairOut:
        """Return the calls that `reset` would repeat, and the finished ones whose arguments may change."""
        path = f"{workflow_path(self.run_id)}/reset"
        return RepairOut.model_validate(
            self._client._call("GET", path, params={"repeatFailed": repeat_failed})
        )

    def reset(
        self,
        event: int | None = None,
        reason: str | None = None,
        *,
        repeat_failed: bool = False,
        repeat: Sequence[str] = (),
    ) -> WorkflowRun[R]:
        """Continue the workflow in a new run: after its failure, or before the input with the number `event`.

        The new run lists its `repeated_calls`. If there are none, it lists and warns of the `failed_calls` whose
        errors the code has caught. `repeat_failed` repeats these as well. The new run fails before it would make one
        of its `finished_calls` with other arguments, unless `repeat` names the function.
        """
        options = {
            "repeatFailed": repeat_failed,
            "repeat": [repeat] if isinstance(repeat, str) else list(repeat),
        }
        fields = {
            "event": event,
            "reason": reason,
            **{name: value for name, value in options.items() if value},
        }
        body = self._client._call("POST", f"{workflow_path(self.run_id)}/reset", fields)
        return self._client._workflow_run(body, self._workflow)

    def terminate(self, reason: str | None = None) -> Run:
        """End the workflow immediately, without its cleanup code; `cancel` runs that code."""
        body = {"reason": reason}
        path = f"{workflow_path(self.run_id)}/terminate"
        return self._client._run(self._client._call("POST", path, body))
