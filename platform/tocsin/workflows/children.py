"""Child workflows in the code of their parent: the options in a request, and the handle of a child."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Mapping
from typing import TYPE_CHECKING, Any, Concatenate, overload

from tocsin.errors import Problem
from tocsin.workflows.event_loop.loop import StoppableFuture
from tocsin.workflows.options import OptionError, WorkflowOptions

# Fields of a request that earlier releases read. All other options are in its field `options`.
_OWN_FIELDS = ("id", "pool", "concurrency", "onParentEnd")
_NEW_OPTIONS = WorkflowOptions.model_fields.keys() - {"id", "pool", "concurrency", "on_parent_end", "trusted"}


def request_fields(options: WorkflowOptions, name: str) -> dict[str, Any]:
    """Return the options of a child as fields of its request. Raises OptionError."""
    if options.id is not None and (options.workflow_id or options.has_id_rules):
        detail = f"id={options.id!r} names the child only below its parent, without if_running and if_ended"
        fix = "replace id by workflow_id, which is unique in the team"
        raise OptionError([Problem(pointer=f"workflow {name}", code="no_effect", detail=detail, fix=fix)])
    fields = options.model_dump(mode="json", include={"id", "pool", "concurrency"}, exclude_none=True)
    if changed := _NEW_OPTIONS & options.model_fields_set:
        fields["options"] = options.model_dump(mode="json", include=changed, exclude_unset=True)
    if options.workflow_id is not None:
        fields["id"] = options.workflow_id  # tells requests apart in a repair
    cleans_up = options.wait_for_stop and "on_parent_end" not in options.model_fields_set
    return fields | {"onParentEnd": "cancel" if cleans_up else options.on_parent_end}


def options_of(request: Mapping[str, Any]) -> WorkflowOptions:
    """Return the options in the request of a child."""
    fields = {name: request[name] for name in _OWN_FIELDS if name in request}
    return WorkflowOptions.model_validate(fields | request.get("options", {}))


def id_of(request: Mapping[str, Any], parent_id: str) -> str:
    """Return the workflow ID of the child in a request."""
    own_id = request.get("options", {}).get("workflowId")
    return str(own_id or f"{parent_id}/{request.get('id', request['seq'])}")


def with_handle(options: WorkflowOptions) -> WorkflowOptions:
    """Return the options of a child that has a handle, whose `cancel` lets the child clean up by default."""
    return (
        options
        if "wait_for_stop" in options.model_fields_set
        else options.model_copy(update={"wait_for_stop": True})
    )


class ChildHandle[R](StoppableFuture):
    """Future of a child workflow that has started; `id` is the child's workflow ID.

    Use it like a task of asyncio: await it, pass it to `asyncio.wait`, or call `cancel()`, `done()` and `result()`.
    """

    id: str
    _send: Callable[[Any, tuple[Any, ...], dict[str, Any]], Coroutine[Any, Any, None]]

    if TYPE_CHECKING:

        def __await__(self) -> Generator[Any, None, R]: ...
        def result(self) -> R: ...

    @overload
    def signal(self, name: str, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, None]: ...
    @overload
    def signal[**P](
        self, name: Callable[Concatenate[Any, P], object], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, None]: ...
    def signal(self, name: Any, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, None]:
        """Send a signal to the child, at least once. It has no effect if the child has ended."""
        return self._send(name, args, kwargs)
