"""Check for nondeterministic workflow code: clocks, random numbers, side effects, the order of sets.

The code is read, not run: each name that a function uses is resolved in the function's own scope, and called
functions of the team are read too, up to DEPTH levels deep. Activities are skipped, since they may do anything. Code
that is safe although the check reports it can be listed in `@workflow(trusted=["shop.prices"])`.

The check performs the lazy imports that workflow code uses. Workers rely on this for the activities of installed
packages, which `loading` leaves lazy.

Weakness: a call through a variable, an attribute of an object or a decorator is not detected. Replays find it, with
its position, on workers and in every test (`tocsin.workflows.testing`).
"""

from __future__ import annotations

import ast
import builtins
import inspect
import textwrap
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import CodeType, LazyImportType
from typing import Any

from tocsin.errors import TocsinError
from tocsin.workflows.definitions import Activity, Workflow, activities, workflows
from tocsin.workflows.event_loop.loop import patch_asyncio
from tocsin.workflows.team_code import syntax_rules
from tocsin.workflows.team_code.loading import is_library
from tocsin.workflows.values.declared import undefined_name_in
from tocsin.workflows.values.signatures import UNRESOLVED_FIX, signature_of

DEPTH = 5
_USE_ACTIVITY = "move it to an activity"
# Keys are the module and name of a function; a module alone covers everything in it.
_UNSAFE = {
    "time.time": "write workflow.now()",
    "time.time_ns": "write workflow.now()",
    "time.monotonic": "write workflow.now()",
    "time.perf_counter": "write workflow.now()",
    "time.sleep": "write await asyncio.sleep(…)",
    "datetime.datetime.now": "write workflow.now()",
    "datetime.datetime.utcnow": "write workflow.now()",
    "datetime.datetime.today": "write workflow.now()",
    "datetime.date.today": "write workflow.now().date()",
    "django.utils.timezone.now": "write workflow.now()",
    "random": "write workflow.random().…",
    "secrets": "write workflow.side_effect(…), or " + _USE_ACTIVITY,
    "uuid.uuid1": "write workflow.uuid4()",
    "uuid.uuid4": "write workflow.uuid4()",
    "os.urandom": "write workflow.random().randbytes(…)",
    "sys.exit": "return, or raise an exception",
    "os._exit": "return, or raise an exception",
    "os.environ": "pass it as an argument, or write workflow.side_effect(…)",
    "os.getenv": "pass it as an argument, or write workflow.side_effect(…)",
    "builtins.open": _USE_ACTIVITY,
    "builtins.input": _USE_ACTIVITY,
    "asyncio.to_thread": _USE_ACTIVITY,
    "asyncio.run": "await it",
    # Imported by name before tocsin replaced the function: it orders coroutines by their addresses.
    "builtins.hash": "compare the values, or use hashlib: a hash differs in each process",
    "builtins.id": "write `is`, or use your own number: an address differs in each process",
    "asyncio.open_connection": _USE_ACTIVITY,
    "asyncio.create_subprocess_exec": _USE_ACTIVITY,
    "asyncio.create_subprocess_shell": _USE_ACTIVITY,
    "anyio.run": "await it",
    **dict.fromkeys(
        (
            f"anyio.{name}"
            for name in (
                "to_thread",
                "to_process",
                "to_interpreter",
                "from_thread",
                "run_process",
                "open_process",
                "open_file",
                "Path",
                "connect_tcp",
                "connect_unix",
            )
        ),
        _USE_ACTIVITY,
    ),
    **dict.fromkeys(
        (
            "socket",
            "subprocess",
            "threading",
            "multiprocessing",
            "concurrent.futures",
            "urllib.request",
            "http.client",
            "shutil",
            "sqlite3",
            "tempfile",
            "requests",
            "httpx",
            "aiohttp",
            "psycopg",
            "sqlalchemy",
            "redis",
            "boto3",
        ),
        _USE_ACTIVITY,
    ),
}
# Names of implementation modules, which functions report as their own, and of the public modules.
_ALIASES = {
    "_io": "builtins",
    "io": "builtins",
    "posix": "os",
    "nt": "os",
    "_random": "random",
    "_datetime": "datetime",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Unsafe:
    """Finding of the check: position, call, and fix."""

    workflow: str
    place: str  # file:line
    call: str
    fix: str

    def __str__(self) -> str:
        return f"{self.place}: {self.call} in workflow {self.workflow}: {self.fix}"


class UnsafeWorkflowError(TocsinError):
    """Error: workflow code that may decide differently in a replay."""

    def __init__(self, findings: list[Unsafe]) -> None:
        lines = "\n  ".join(map(str, findings))
        super().__init__(
            f"workflow code is replayed from its beginning and must take the same decisions each time:\n  {lines}\n"
            "If the code is safe, add its module to @workflow(trusted=[module])."
        )
        self.found = findings


def check(workflow: Workflow[..., Any]) -> list[Unsafe]:
    """Return the unsafe calls in the workflow's code and in the team's functions that it calls."""
    patch_asyncio()
    seen: set[object] = set()
    return list(_check_function(workflow, workflow.function, seen, DEPTH))


def unresolved_annotations() -> list[str]:
    """Return a finding for each annotation of an activity or workflow whose values cannot get their type."""
    # Copied, because an annotation may perform a lazy import that adds definitions.
    definitions: list[Workflow[..., Any] | Activity[..., Any]] = [*workflows.values(), *activities.values()]
    return [
        f"{definition.name}: the annotation of {'the result' if name == 'return' else name} cannot be resolved "
        f"({error}): {UNRESOLVED_FIX}"
        for definition in definitions
        for name, error in _annotation_errors(definition.function).items()
    ]


def _annotation_errors(function: Callable[..., Any]) -> dict[str, str]:
    signature = signature_of(function)
    nested = {name: undefined_name_in(annotation) for name, annotation in signature.resolved.items()}
    return signature.unresolved | {name: error for name, error in nested.items() if error}


def _check_function(
    workflow: Workflow[..., Any], function: Callable[..., Any], seen: set[object], depth: int
) -> Iterator[Unsafe]:
    function = inspect.unwrap(function)  # `getsourcelines` does the same, and the names must fit the source
    if not hasattr(function, "__code__") or function in seen or _trusted(workflow, function):
        return
    seen.add(function)
    try:
        lines, first = inspect.getsourcelines(function)
        tree = ast.parse(textwrap.dedent("".join(lines)))
    except OSError, TypeError, SyntaxError:  # the function was created at run time
        return
    names = _Names(function)
    rules = {node: (call, fix) for node, call, fix in syntax_rules.findings(tree, names.resolve)}
    called_once = {inner for node in ast.walk(tree) if _is_side_effect(node) for inner in ast.walk(node)}
    nodes = [node for node in ast.walk(tree) if node in rules or isinstance(node, ast.Name | ast.Attribute)]
    for node in sorted((node for node in nodes if node not in called_once), key=_place):
        place = f"{inspect.getsourcefile(function)}:{first + _place(node)[0] - 1}"
        if node in rules:
            call, fix = rules[node]
            yield Unsafe(workflow=workflow.name, place=place, call=call, fix=fix)
        if isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load):
            target = names.resolve(node)
            name = names.full_name(target, node)
            if (replacement := _fix(name)) is not None:
                yield Unsafe(workflow=workflow.name, place=place, call=name, fix=replacement)
            elif depth and inspect.isfunction(target) and _is_team_code(inspect.unwrap(target)):
                yield from _check_function(workflow, target, seen, depth - 1)
            elif depth and isinstance(target, Workflow):
                yield from _check_function(workflow, target.function, seen, depth - 1)


def _is_side_effect(node: ast.AST) -> bool:
    """Return whether a node calls `workflow.side_effect`, whose argument runs only once."""
    return (
        isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr == "side_effect"
    )


def _place(node: ast.AST) -> tuple[int, int]:
    """Return line and column, relative to the function's first line."""
    position: Any = node.iter if isinstance(node, ast.comprehension) else node
    return position.lineno, position.col_offset


def _trusted(workflow: Workflow[..., Any], function: Callable[..., Any]) -> bool:
    module = function.__module__ or ""
    return any(module == name or module.startswith(f"{name}.") for name in workflow.options.trusted)


class _Names:
    """Names that a function uses, with their objects."""

    def __init__(self, function: Callable[..., Any]) -> None:
        outer = {**function.__globals__, **inspect.getclosurevars(function).nonlocals}
        self._objects = {**vars(builtins), **outer}
        self._local = set(_local_names(function.__code__))

    def resolve(self, node: ast.AST) -> Any:
        """Return the object of a dotted name; None if it is unknown before the function runs."""
        try:
            return self._look_up(node)
        except Exception:  # a lazy import has failed, as it will when the workflow uses the name
            return None

    def _look_up(self, node: ast.AST) -> Any:
        if isinstance(node, ast.Attribute):
            owner = self.resolve(node.value)
            # Only modules and classes: an attribute of an object may be computed.
            return (
                getattr(owner, node.attr, None) if inspect.ismodule(owner) or inspect.isclass(owner) else None
            )
        if not isinstance(node, ast.Name) or node.id in self._local:
            return None
        value = self._objects.get(node.id)
        return value.resolve() if type(value) is LazyImportType else value

    def full_name(self, used: Any, node: ast.AST) -> str:
        """Return the module and qualified name of `used`; empty if a use of this name is always safe."""
        if used is None or isinstance(used, Activity | Workflow) or inspect.ismodule(used):
            return ""
        if isinstance(node, ast.Attribute):
            owner = self.resolve(node.value)
            if inspect.ismodule(owner):
                return f"{owner.__name__}.{node.attr}"
            if inspect.isclass(owner):
                return f"{_module(owner)}.{owner.__qualname__}.{node.attr}"
        bound = getattr(used, "__self__", None)
        if bound is not None and not inspect.ismodule(bound):
            kind = bound if inspect.isclass(bound) else type(bound)
            return f"{_module(kind)}.{kind.__qualname__}.{getattr(used, '__name__', '')}"
        return f"{_module(used)}.{getattr(used, '__qualname__', '')}"


def _local_names(code: CodeType) -> Iterator[str]:
    """Yield the arguments and variables of a function and of the functions in it."""
    yield from (*code.co_varnames, *code.co_cellvars)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _local_names(constant)


def _module(thing: Any) -> str:
    name = getattr(thing, "__module__", None) or ""
    return _ALIASES.get(name, name)


def _fix(name: str) -> str | None:
    if name == "random.Random":  # deterministic if it has a seed
        return None
    parts = name.split(".")
    return next(
        (_UNSAFE[".".join(parts[:n])] for n in range(len(parts), 0, -1) if ".".join(parts[:n]) in _UNSAFE),
        None,
    )


def _is_team_code(function: Callable[..., Any]) -> bool:
    """Return whether the team wrote the function: it belongs neither to Python, nor to a package, nor to tocsin."""
    package = (function.__module__ or "").partition(".")[0]
    return not is_library(package, getattr(getattr(function, "__code__", None), "co_filename", ""))
