"""Activities and workflows of this process: the objects that `@activity` and `@workflow` return, by name.

An activity performs work: it runs in a worker, is retried, and its result is stored. A workflow decides which work is
done when. Its code runs again from the beginning when another process continues it, and then gets the stored results.

Python keeps precision and rounding of `decimal` for each thread. Workers run the code in other threads than the one
that imports it, so each execution gets a copy of that thread's settings.
"""

from __future__ import annotations

import asyncio
import decimal
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from importlib.machinery import ModuleSpec
from operator import attrgetter
from types import MethodType
from typing import (
    Any,
    Concatenate,
    NoReturn,
    Protocol,
    Self,
    Unpack,
    cast,
    overload,
)

from tocsin.workflows import captures
from tocsin.workflows import registry as _registry
from tocsin.workflows.children import ChildHandle
from tocsin.workflows.errors import OutsideError, PermanentError
from tocsin.workflows.event_loop.loop import Wrapper
from tocsin.workflows.history.payload import Payload
from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.keywords import WorkflowKeywords
from tocsin.workflows.options import (
    NOT_GIVEN,
    Concurrency,
    Duration,
    ExceptionTypes,
    JobFileActivityOptions,
    Retries,
    changed,
    given,
)
from tocsin.workflows.options import ActivityOptions as ActivityOptions
from tocsin.workflows.options import WorkflowOptions as WorkflowOptions
from tocsin.workflows.registry import find as find
from tocsin.workflows.registry import made_by_workflows
from tocsin.workflows.values import data
from tocsin.workflows.values.signatures import inherited_by

_NO_OBJECT = object()  # takes the place of `self` until a worker gets the object
_CODE = ("__code__", "__defaults__", "__kwdefaults__")


class Caller(Protocol):
    """Workflow whose code runs, as the activities and workflows that it calls need it; see `Execution`."""

    workflow: Workflow[..., Any]
    last_run_id: str

    def may_decide(self) -> None: ...
    def checked[R](self, encode: Callable[..., R], *args: Any) -> R: ...
    def activity(
        self, request: Activity[..., Any], values: data.Arguments, payload: Payload | None = None
    ) -> asyncio.Future[Any]: ...
    def unrecorded_activity(
        self, request: Activity[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> asyncio.Future[Any]: ...
    def child(
        self, request: Workflow[..., Any], values: data.Arguments, *, awaited: bool
    ) -> asyncio.Future[Any]: ...
    def start_child(
        self, request: Workflow[..., Any], values: data.Arguments
    ) -> Awaitable[ChildHandle[Any]]: ...
    def continue_as_new(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> NoReturn: ...


caller: ContextVar[Caller] = ContextVar("tocsin_workflow")


def calling_workflow(name: str, fix: str = "call it in a function with @workflow") -> Caller:
    """Return the workflow whose code runs. Raises OutsideError outside of workflows."""
    try:
        return caller.get()
    except LookupError:
        raise OutsideError(f"{name} is only available in workflows: {fix}") from None


def checked[R](encode: Callable[..., R], *args: Any) -> R:
    """Encode a value; the workflow whose code runs, if any, records a refusal."""
    workflow = caller.get(None)
    return encode(*args) if workflow is None else workflow.checked(encode, *args)


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity[**P, R]:
    """Function that workflows execute durably. Call it in a workflow and await the result, of type `R`."""

    name: str
    function: Callable[P, Any]  # the undecorated function; returns R, or a coroutine of it
    options: ActivityOptions = field(default_factory=ActivityOptions)
    decimals: decimal.Context = field(default_factory=decimal.getcontext)  # of the thread that imports it
    module: ModuleSpec | None = field(default=None, compare=False)  # whose import defined it
    declared: Activity[..., Any] | None = None  # of an inherited method: that of the class that defines it
    is_taken_from_object: bool = False

    @property
    def declared_name(self) -> str:
        """Of an inherited method: its name in the class that defines it."""
        return self.declared.name if self.declared else ""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Request its execution. Raises OutsideError outside of a workflow, TypeError for invalid arguments."""
        _refuse_replaced(activities, self)
        current_workflow = calling_workflow(
            f"activity {self.name}",
            "call it in a function with @workflow, or call its `.function(…)` to run it as a plain function",
        )
        if self.declared and not chapter_rules.get().distinguishes_objects:
            return replace(self.declared, options=self.options)(*args, **kwargs)
        if not self.options.record_args:
            current_workflow.may_decide()
            return when_awaited(lambda: current_workflow.unrecorded_activity(self, args, kwargs))
        payload = checked(encode_activity_call, self, args, kwargs)
        current_workflow.may_decide()
        return when_awaited(lambda: current_workflow.activity(self, payload.fields, payload))

    @overload
    def __get__[**Q, Owner](
        self: Activity[Concatenate[Owner, Q], R], instance: Owner | None, owner: type[Owner]
    ) -> Activity[Q, R]: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None) -> Self: ...
    def __get__(self, instance: object, owner: type | None = None) -> Activity[..., R]:
        """Return a method with its object. On its class, a method takes no argument for `self` either."""
        if not self.needs_object:
            return self
        method = _of_class(self, owner or type(instance))
        if instance is None:
            return method
        function = MethodType(cast(MethodType, method.function).__func__, instance)
        return replace(method, function=function, is_taken_from_object=True)

    @property
    def needs_object(self) -> bool:
        """Whether it is a method that was taken from its class."""
        return getattr(self.function, "__self__", None) is _NO_OBJECT

    def with_options(
        self,
        *,
        timeout: Duration = NOT_GIVEN,
        max_attempts: int | None = NOT_GIVEN,
        non_retryable: ExceptionTypes = NOT_GIVEN,
        heartbeat: Duration | None = NOT_GIVEN,
        schedule_to_start: Duration | None = NOT_GIVEN,
        schedule_to_close: Duration | None = NOT_GIVEN,
        retry_policy: Retries = NOT_GIVEN,
        pool: str | None = NOT_GIVEN,
        concurrency: Concurrency | None = NOT_GIVEN,
        record_args: bool = NOT_GIVEN,
        wait_for_stop: bool = NOT_GIVEN,
        **job_file_options: Unpack[JobFileActivityOptions],
    ) -> Activity[P, R]:
        """Return the same activity with other options: `charge.with_options(timeout="5m")(order)`.

        Raises OptionError, a ValueError.
        """
        options = given(
            timeout=timeout,
            max_attempts=max_attempts,
            non_retryable=non_retryable,
            heartbeat=heartbeat,
            schedule_to_start=schedule_to_start,
            schedule_to_close=schedule_to_close,
            retry_policy=retry_policy,
            pool=pool,
            concurrency=concurrency,
            record_args=record_args,
            wait_for_stop=wait_for_stop,
            **job_file_options,
        )
        return replace(self, options=changed(self.options, options, f"activity {self.name}"))

    async def execute(self, values: Mapping[str, Any], instead: Callable[..., Any] | None = None) -> Any:
        """Run the function with packed arguments, or `instead` in a test; return the result as JSON."""
        return (await run_activity(self, Payload(dict(values)), instead)).fields["result"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Workflow[**P, R]:
    """Durable asyncio function. If another workflow calls it, its code becomes a part of that workflow."""

    name: str
    function: Callable[P, Coroutine[Any, Any, R]]  # the undecorated function
    options: WorkflowOptions = field(default_factory=WorkflowOptions, hash=False)
    decimals: decimal.Context = field(default_factory=decimal.getcontext)  # of the thread that imports it
    module: ModuleSpec | None = field(default=None, compare=False)  # whose import defined it

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Run the code as a part of another workflow."""
        return self.function(*args, **kwargs)

    def with_args(self, *args: P.args, **kwargs: P.kwargs) -> Start[R]:
        """Return it with arguments that mypy checks, for `client.start_workflow(pay.with_args("7", 250))`."""
        return Start(workflow=self, args=args, kwargs=kwargs)

    def child(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Start it as a workflow with its own history, and await its result. Raises errors as activities do."""
        _refuse_replaced(workflows, self)
        values = checked(data.encode_call, self.function, args, kwargs).fields
        current_workflow = calling_workflow(f"child workflow {self.name}")
        current_workflow.may_decide()
        return when_awaited(lambda: current_workflow.child(self, values, awaited=True))

    def start_child(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, ChildHandle[R]]:
        """Start it as a child, and return its future, which also sends signals. `wait_for_stop` is on by default.

        Raises ActivityError with the reason `workflow_id_taken` if `if_running` or `if_ended` refuses the start.
        """
        _refuse_replaced(workflows, self)
        values = checked(data.encode_call, self.function, args, kwargs).fields
        current_workflow = calling_workflow(f"child workflow {self.name}")
        current_workflow.may_decide()
        return when_awaited(lambda: current_workflow.start_child(self, values))

    def continue_as_new(self, *args: P.args, **kwargs: P.kwargs) -> NoReturn:
        """Do the same as `workflow.continue_as_new`, with arguments that mypy checks. Call it in this workflow."""
        current_workflow = calling_workflow(f"{self.name}.continue_as_new")
        if (name := current_workflow.workflow.name) != self.name:
            raise TypeError(f"workflow {name} cannot continue as {self.name}: start that one as a child")
        current_workflow.continue_as_new(args, kwargs)

    def detached(self, *args: P.args, **kwargs: P.kwargs) -> str:
        """Start it without waiting; return its `workflow_id`, or else its run ID. It outlives this workflow."""
        _refuse_replaced(workflows, self)
        current_workflow = calling_workflow(f"child workflow {self.name}")
        values = checked(data.pack, self.function, args, kwargs)
        current_workflow.child(self.with_options(on_parent_end="abandon"), values, awaited=False)
        return self.options.workflow_id or current_workflow.last_run_id

    def with_options(self, **options: Unpack[WorkflowKeywords]) -> Workflow[P, R]:
        """Return the same workflow with other options, those of `@workflow(…)`. Raises OptionError, a ValueError.

        `ship.with_options(id="ship")` in the workflow `order-7` is the child `order-7/ship`.
        """
        return replace(self, options=changed(self.options, options, f"workflow {self.name}"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Start[R]:
    """Workflow with the arguments to start it."""

    workflow: Workflow[..., R]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


activities: dict[str, Activity[..., Any]] = _registry.activities
workflows: dict[str, Workflow[..., Any]] = _registry.workflows


async def elsewhere(*args: Any, **kwargs: Any) -> Any:
    """Take the place of the function of an activity or a workflow that is called by its name."""
    raise TypeError("a workflow that is called by its name has no code here: start it with .child(…)")


def _of_class[R](method: Activity[..., R], cls: type) -> Activity[..., R]:
    """Return a method as an activity of this class, which has a name of its own if the class inherits it."""
    attribute = method.function.__name__
    if attribute in vars(cls) or inspect.getattr_static(cls, attribute, None) is not method:
        return method
    has_default_name = method.name == _name(method.function)
    name = (
        f"{cls.__module__}.{cls.__qualname__}.{attribute}"
        if has_default_name
        else f"{cls.__name__}.{method.name}"
    )
    inherited = activities.get(name)
    if inherited is None or inherited.declared is not method:
        function = inherited_by(cls, cast(MethodType, method.function))
        inherited = activities[name] = replace(method, name=name, function=function, declared=method)
    return inherited


def encode_activity_call(
    activity: Activity[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Payload:
    """Encode the arguments of a call. Raises PermanentError if this worker would use another object than the call."""
    if activity.is_taken_from_object and chapter_rules.get().distinguishes_objects:
        called = cast(MethodType, activity.function)
        if _registry.listed_objects.get().get(activity.name, called.__self__) is not called.__self__:
            _refuse(
                f"the workflow calls {activity.name} on another object than the one in activities=[…]: call it as "
                f"{type(called.__self__).__name__}.{called.__name__}(…), and give each object a subclass of its own"
            )
    return data.encode_call(activity.function, args, kwargs)


def when_awaited(make_request: Callable[[], Awaitable[Any]]) -> Coroutine[Any, Any, Any]:
    """Return a coroutine, as `TaskGroup.create_task` needs one. It makes the request when it runs."""

    async def request() -> Any:
        return await make_request()

    return Wrapper(request())


async def run_activity(
    activity: Activity[..., Any], arguments: Payload, instead: Callable[..., Any] | None = None
) -> Payload:
    """Run the function of an activity, or `instead`; return its encoded result."""
    with decimal.localcontext(activity.decimals):
        return await run_function(instead or activity.function, activity.function, arguments, is_public=False)


async def run_function(
    function: Callable[..., Any], annotated: Callable[..., Any], arguments: Payload, *, is_public: bool = True
) -> Payload:
    """Run a function with arguments of the types in `annotated`; return its encoded result.

    A sync function runs in a thread.
    """
    args, kwargs = data.take_arguments(annotated, arguments)
    if inspect.iscoroutinefunction(function):
        result = await function(*args, **kwargs)
    else:
        result = await asyncio.to_thread(function, *args, **kwargs)
        if inspect.isawaitable(result):  # a lambda or a callable object may return an awaitable
            result = await result
    return data.encode_result(annotated, result, is_public=is_public)


def new_activity(function: Callable[..., Any], name: str, options: dict[str, Any]) -> Activity[..., Any]:
    """Register a function as an activity. Raises OptionError, and ValueError for a name in use."""
    name = name or _name(function)
    if _is_method(function):
        function = MethodType(function, _NO_OBJECT)
    checked = changed(ActivityOptions(), options, f"activity {name}")
    activity: Activity[..., Any] = Activity(
        name=name, function=function, options=checked, module=_importing_module()
    )
    _register(activities, activity)
    return activity


def new_workflow(function: Callable[..., Any], name: str, options: dict[str, Any]) -> Workflow[..., Any]:
    """Register a function as a workflow. Raises TypeError if it is not async, and the errors of `new_activity`."""
    if not inspect.iscoroutinefunction(function):
        raise TypeError(f"a workflow must be an async function: write `async def {function.__name__}`")
    name = name or _name(function)
    checked = changed(WorkflowOptions(), options, f"workflow {name}")
    workflow: Workflow[..., Any] = Workflow(
        name=name, function=function, options=checked, module=_importing_module()
    )
    _register(workflows, workflow)
    return workflow


def _is_method(function: Callable[..., Any]) -> bool:
    """Return whether a function is being defined in a class, with the first parameter `self`."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if (
        code is None
        or not inspect.isfunction(function)
        or code.co_varnames[: code.co_argcount][:1] != ("self",)
    ):
        return False
    return "." in function.__qualname__.rpartition("<locals>.")[2]


def _name(function: Callable[..., Any]) -> str:
    return f"{function.__module__}.{function.__qualname__}"


def _importing_module() -> ModuleSpec | None:
    """Return the module whose import calls this function; None in a test, a script or an interactive session."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None or frame.f_globals.get("__name__") == "__main__":
        return None
    return frame.f_globals.get("__spec__")


def _register(registry: dict[str, Any], definition: Any) -> None:
    """Add a definition. It can replace another function after a reload, or if it is not made by an import."""
    previous = registry.get(definition.name)
    if caller.get(None) is not None and definition.module is None:
        if problem := _problem_inside_workflow(definition, previous):
            checked(_refuse, problem)
        made_by_workflows.add(definition.name)
        # Other options than the registered ones are stored with each request, so another workflow cannot change them.
        definition = replace(definition, options=definition.options.model_copy())
    if previous is not None and (
        _source_file(previous.function) != _source_file(definition.function)
        or _are_of_two_objects(previous.function, definition.function)
        or (
            definition.module
            and _is_loaded(previous.module)
            and _differ(previous.function, definition.function)
        )
    ):
        raise _name_in_use(definition.name)
    registry[definition.name] = definition


def _problem_inside_workflow(definition: Any, previous: Any) -> str | None:
    """Return why a definition by the code of one workflow would affect other workflows."""
    if variables := set(captures.captured_variables(definition.function)):
        return ": ".join(captures.describe(definition.name.rpartition(".")[2], variables))
    if previous is not None and _differ(
        inspect.unwrap(previous.function), inspect.unwrap(definition.function), _CODE
    ):
        return str(_name_in_use(definition.name))
    return None


def _refuse(problem: str) -> None:
    if not data.is_accepted.get():  # by an earlier release, whose history is replayed
        raise PermanentError(problem)


def _refuse_replaced(registry: dict[str, Any], definition: Activity[..., Any] | Workflow[..., Any]) -> None:
    """Raise ValueError if a later definition outside of an import took the name, and would be executed instead."""
    if definition.function is elsewhere:
        return
    if definition.module is not None or not chapter_rules.get().refuses_replaced_definitions:
        return
    registered = registry.get(definition.name, definition)
    if not getattr(registered, "needs_object", False) and _differ(definition.function, registered.function):
        raise _name_in_use(definition.name)


def _name_in_use(name: str) -> ValueError:
    return ValueError(f'two functions have the name {name}: rename one of them, or give it name="…"')


def _source_file(function: Callable[..., Any]) -> str | None:
    code = getattr(inspect.unwrap(function), "__code__", None)
    return code.co_filename if code else None


def _is_loaded(module: ModuleSpec | None) -> bool:
    """Return whether a module has not been reloaded or removed since it had this spec."""
    return module is not None and getattr(sys.modules.get(module.name), "__spec__", None) is module


def _differ(first: Any, second: Any, attributes: tuple[str, ...] = (*_CODE, "__closure__")) -> bool:
    """Return whether two functions differ in their code or in the values that they have captured."""
    if first == second:
        return False
    if not (inspect.isfunction(first) and inspect.isfunction(second)):
        return True
    captured = attrgetter(*attributes)
    try:
        return captured(first) != captured(second)
    except Exception:  # the values cannot be compared
        return True


def _are_of_two_objects(first: Any, second: Any) -> bool:
    """Return whether both are the same method of different objects.

    A module that is loaded again defines a new class, whose methods are not the same.
    """
    if not (inspect.ismethod(first) and inspect.ismethod(second)):
        return False
    return first.__func__ is second.__func__ and first.__self__ is not second.__self__
