"""Messages to a running workflow, and the functions that handle them.

A *signal* informs the workflow. A *query* reads from it and changes nothing. An *update* is validated, changes the
workflow and returns a result. The functions are defined inside the workflow's code, so they can use its variables. A
message that arrives before its function is defined waits for it; waiting messages keep their order.

A sender names a message by a text, or by a method of a protocol that declares its types: `Basket.add`.
"""

from __future__ import annotations

import dis
import inspect
from annotationlib import Format
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Concatenate, overload

from tocsin.workflows.definitions import Workflow
from tocsin.workflows.history.event_data import EventData
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values import data

Function = Callable[..., Any]
type Method[**P, R] = Callable[Concatenate[Any, P], R]  # declaration of a message


@dataclass(slots=True)
class Update[**P = ..., R = Any]:
    """Function that handles updates. `validator` sets another one that can refuse them by raising."""

    function: Callable[P, R]
    check: Function | None = None

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the function from the workflow's own code."""
        return self.function(*args, **kwargs)

    @overload
    def validator(self, function: Callable[P, object]) -> Function: ...
    @overload  # arguments arrive by position, so the validator may give them other names
    def validator[*Args](
        self: Callable[[*Args], object], function: Callable[[*Args], object]
    ) -> Function: ...
    def validator(self: Any, function: Function) -> Function:
        """`@change.validator`: runs first, with the same arguments; an exception refuses the update.

        Raises TypeError for an async function.
        """
        self.check = (
            plain(function, "a validator") if chapter_rules.get().refuses_async_validators else function
        )
        return function

    def validate(self, values: data.Arguments) -> None:
        """Call the validator with the arguments that the update will get. Raises its exceptions."""
        assert self.check is not None
        rules = chapter_rules.get()
        has_types = inspect.get_annotations(self.function, format=Format.FORWARDREF).keys() - {"return"}
        is_typed = has_types and rules.validates_with_update_types
        args, kwargs = data.unpack(self.function if is_typed else self.check, values)
        if inspect.iscoroutine(result := self.check(*args, **kwargs)):
            result.close()
            if rules.fails_async_validation:
                raise TypeError("a validator cannot be async")


Message = tuple[Kind, EventData]  # a signal or an update, with its data


def listed(waiting: Iterable[Message]) -> dict[str, Any]:
    """Return messages as `signals` and `updates` of an event; an update has its `place` among all of them."""
    waiting = list(waiting)
    updates = [fields | {"place": n} for n, (kind, fields) in enumerate(waiting) if kind is Kind.UPDATE]
    signals = [fields for kind, fields in waiting if kind is Kind.SIGNAL]
    return {"signals": signals, **({"updates": updates} if updates else {})}


def listed_in(event_data: Mapping[str, Any]) -> list[Message]:
    """Return the messages that `listed` has stored, in their order."""
    waiting = [(Kind.SIGNAL, signal) for signal in event_data.get("signals", ())]
    for update in event_data.get("updates", ()):
        waiting.insert(update.get("place", len(waiting)), (Kind.UPDATE, update))
    return waiting


def delivery_by_name(history: Iterable[Event]) -> tuple[set[str], set[str]]:
    """Return the names whose signals have all reached a function, and those with a signal that was passed `again`."""
    signals = [event.data for event in history if event.kind is Kind.SIGNAL]
    repeated = {signal["name"] for signal in signals if "again" in signal}
    last_signals = {signal["name"]: signal for signal in signals if "known" in signal}
    return {name for name, signal in last_signals.items() if "unhandled" not in signal} - repeated, repeated


@lru_cache(1000)
def names_in(workflow: Function) -> frozenset[str]:
    """Return the names that a workflow may give to functions of messages.

    These are the names of functions and attributes, and the values of `name=`, in its code and in the code of its
    package that it refers to.
    """
    package = _package(workflow)
    names: set[str] = set()
    visited: set[int] = set()
    values: list[tuple[Any, dict[str, Any]]] = [(workflow, {})]
    while values:
        value, scope = values.pop()
        if id(value) in visited:
            continue
        visited.add(id(value))
        if isinstance(value, CodeType):
            names.update(value.co_names, [value.co_name], _given_names(value, scope))
            values += [(constant, scope) for constant in (*value.co_consts, *map(scope.get, value.co_names))]
        elif isinstance(value, Workflow):
            values.append((value.function, {}))
        elif isinstance(value, FunctionType) and _package(value) == package:
            values += [(value.__code__, value.__globals__), (getattr(value, "__wrapped__", None), {})]
        elif isinstance(value, type | ModuleType) and _package(value) == package:
            values += [(constant, {}) for constant in (*vars(value).values(), *getattr(value, "__mro__", ()))]
    return frozenset(names)


def _given_names(code: CodeType, scope: Mapping[str, Any]) -> Iterator[str]:
    """Yield the constants and the values of global variables in calls such as `workflow.signal(name=Names.PAID)`."""
    if ("name",) not in code.co_consts:
        return
    is_in_call = False
    value: Any = None
    for instruction in dis.get_instructions(code):
        operation = instruction.opname
        argument = instruction.argval
        is_attribute = operation in ("LOAD_ATTR", "LOAD_METHOD")
        if operation in ("KW_NAMES", "LOAD_CONST") and code.co_consts[instruction.arg or 0] == ("name",):
            if is_in_call and isinstance(value, str):
                yield str.__str__(value)
            is_in_call = False
        elif is_attribute and argument in ("signal", "query", "update"):
            is_in_call = True
            value = None
        elif is_attribute and is_in_call:
            value = getattr(value, argument, None)
        elif operation in ("LOAD_CONST", "LOAD_GLOBAL") and value is None:
            value = argument if operation == "LOAD_CONST" else scope.get(argument)
        elif operation not in ("PUSH_NULL", "EXTENDED_ARG"):
            is_in_call = False


def _package(value: Any) -> str:
    return str(value.__name__ if isinstance(value, ModuleType) else value.__module__).partition(".")[0]


def call(function: Function, values: data.Arguments) -> Any:
    """Call a function with packed arguments; return its result or coroutine. Raises TypeError, ValueError."""
    args, kwargs = data.unpack(function, values)
    return function(*args, **kwargs)


def pack(message: str | Function, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return name and arguments of a message as JSON. Raises TypeError if they do not fit its declaration."""
    if isinstance(message, str):
        return {"name": message, **data.pack_untyped(args, kwargs)}
    method = _bound(message)
    return {"name": method.__name__, **data.pack(method, args, kwargs)}


def result_of(message: str | Function, value: Any) -> Any:
    """Return the answer to a message with its declared type. Raises ValueError if it has another type."""
    return value if isinstance(message, str) else data.result_of(_bound(message), value)


def _bound(method: Function) -> Function:
    """Return the declaration of a message without its parameter `self`."""
    if not inspect.isfunction(method) or _first_parameter(method) != "self":
        raise TypeError(
            f"{method!r:.80} is not a message: give its name, or a method of a class such as Basket.add"
        )
    return MethodType(plain(method, "the declaration of a message"), object())


def _first_parameter(function: Function) -> str:
    return next(iter(inspect.signature(function, annotation_format=Format.FORWARDREF).parameters), "")


def has_its_variables(function: Function) -> bool:
    """Return whether all variables of the workflow that the function uses have a value."""
    try:
        _ = [cell.cell_contents for cell in getattr(function, "__closure__", None) or ()]
    except ValueError:  # an empty cell
        return False
    return True


def known(functions: dict[str, Any]) -> str:
    """Return the names of functions, for an error."""
    return ", ".join(sorted(functions)) or "none"


def plain(function: Function, subject: str) -> Function:
    """Return the function. Raises TypeError if it is async."""
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{subject} cannot be async: write `def {function.__name__}`")
    return function
