"""Rules for a function's own code: the order of sets, shared variables, and calls of Django and Celery.

The rules avoid false alarms. Sets of tasks and of numbers have the same order on each worker, and a set that starts
empty may contain tasks, so they are not reported. A loop over a set in a variable is reported if its order can
matter, because the loop awaits something or builds a list.
"""

from __future__ import annotations

import ast
import inspect
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from typing import Any

from tocsin.workflows import captures

_ORDERED = frozenset({"create_task", "ensure_future", "Task", "Future", "int", "float", "bool"})
_KEEP_ORDER = frozenset({"enumerate", "filter", "iter", "list", "map", "reversed", "tuple", "zip"})
_IGNORE_ORDER = frozenset({"all", "any", "frozenset", "len", "max", "min", "set", "sorted", "sum"})
_MAKE_LISTS = frozenset({"append", "appendleft", "extend", "insert", "put_nowait", "write"})
_CHANGE = _MAKE_LISTS | {
    "add",
    "clear",
    "discard",
    "pop",
    "popitem",
    "popleft",
    "remove",
    "setdefault",
    "update",
}
_SEND = frozenset({"delay", "apply_async", "delay_on_commit", "apply_async_on_commit", "send_task"})
_LOCAL_CLOCKS = frozenset({"django.utils.timezone.localdate", "django.utils.timezone.localtime"})
_SORT = "write sorted(…), because a set has no order"
_KEEP = (
    "use a variable of the workflow; all workflows of a worker share this one, and replays change it again"
)
Finding = tuple[ast.AST, str, str]  # node, description, fix


def findings(tree: ast.Module, resolve: Callable[[ast.AST], Any]) -> Iterator[Finding]:
    """Yield the unsafe nodes in a function's code. `resolve` returns the object of a global name."""
    yield from _Sets(tree).findings()
    yield from _changed_variables(tree, resolve)
    yield from _library_calls(tree, resolve)
    yield from _capturing_definitions(tree, resolve)


def _capturing_definitions(tree: ast.Module, resolve: Callable[[ast.AST], Any]) -> Iterator[Finding]:
    """Yield the activities and workflows that a function defines with its own variables."""

    def defines(node: ast.AST) -> bool:
        decorator = resolve(node.func if isinstance(node, ast.Call) else node)
        return issubclass(type(decorator), captures.DefiningDecorator)

    nodes = list(ast.walk(tree))
    variables = _bindings(tree).keys()
    passed = [
        node.args[0] for node in nodes if isinstance(node, ast.Call) and node.args and defines(node.func)
    ]
    passed_names = {node.id for node in passed if isinstance(node, ast.Name)}
    for node in nodes:
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda) or node is tree.body[0]:
            continue
        name, body = ("step", [node.body]) if isinstance(node, ast.Lambda) else (node.name, node.body)
        if node in passed or name in passed_names or any(map(defines, getattr(node, "decorator_list", ()))):
            inner = [part for statement in body for part in ast.walk(statement)]
            used = {part.id for part in inner if isinstance(part, ast.Name)} - _bindings(node).keys()
            used |= {variable for part in inner if isinstance(part, ast.Nonlocal) for variable in part.names}
            if captured := (used | captures.names_in_defaults(node.args)) & variables:
                yield node, *captures.describe(name, captured)


def _library_calls(tree: ast.Module, resolve: Callable[[ast.AST], Any]) -> Iterator[Finding]:
    """Yield the calls that send a Celery task, and those of Django that read the clock without an argument."""
    bindings = _bindings(tree)

    def is_of_celery(node: ast.AST | None, seen: frozenset[str] = frozenset()) -> bool:
        if node is not None and (value := resolve(node)) is not None:
            return hasattr(value, "apply_async") or hasattr(value, "send_task")
        match node:
            case ast.Call(func=inner) | ast.Attribute(value=inner) | ast.BinOp(left=inner):
                return is_of_celery(inner, seen)
            case ast.Name(id=name) if name not in seen:
                return any(is_of_celery(bound, seen | {name}) for bound in bindings.get(name, ()))
        return False

    for node in ast.walk(tree):
        match node:
            case ast.Call(func=ast.Attribute(value=owner, attr=name)) if name in _SEND and is_of_celery(
                owner
            ):
                yield node, f"Celery's {name}", "write await workflow.task(celery=task.s(…))"
            case ast.Call(args=[]) if inspect.isfunction(function := resolve(node.func)):
                name = f"{function.__module__}.{function.__name__}"
                if name in _LOCAL_CLOCKS and all(keyword.arg != "value" for keyword in node.keywords):
                    yield node, name, f"write {function.__name__}(workflow.now())"


class _Sets:
    """Nodes of a function where the order of a set matters."""

    def __init__(self, tree: ast.Module) -> None:
        self._tree = tree
        self._parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
        self._bindings = _bindings(tree)

    def findings(self) -> Iterator[Finding]:
        for node in ast.walk(self._tree):
            match node:
                case ast.For() if self._is_set(node.iter) and (
                    _is_direct(node.iter) or _has_order(node.body)
                ):
                    yield node, "a loop over a set", _SORT
                case ast.comprehension() if self._is_set(node.iter) and self._order_is_seen(
                    self._parents[node]
                ):
                    yield node, "a loop over a set", _SORT
                case ast.Starred() if self._is_set(node.value) and self._order_is_seen(node):
                    yield node, "an unpacked set", _SORT

    def _is_set(self, node: ast.AST | None, seen: frozenset[str] = frozenset()) -> bool:
        """Return whether an expression or annotation is certainly a set whose order differs."""
        match node:
            case ast.Set() | ast.SetComp():
                return not self._is_ordered(node)
            case ast.Call(func=ast.Name(id="set" | "frozenset"), args=[content]):
                return not self._is_ordered(content)
            case ast.Subscript(value=ast.Name(id="set" | "frozenset"), slice=content):
                return not self._is_ordered(content)
            case ast.Call(func=ast.Name(id=name), args=args) if name in _KEEP_ORDER:
                return any(self._is_set(argument, seen) for argument in args)
            case ast.BinOp(left=left, op=ast.BitOr() | ast.BitAnd() | ast.BitXor() | ast.Sub(), right=right):
                return self._is_set(left, seen) or self._is_set(right, seen)
            case ast.Name(id=name) if name not in seen and name in self._bindings:
                return all(self._is_set(value, seen | {name}) for value in self._bindings[name])
        return False

    def _is_ordered(self, node: ast.AST | None, seen: frozenset[str] = frozenset()) -> bool:
        """Return whether the elements of a set give it the same order on each worker."""
        for descendant in ast.walk(node) if node is not None else ():
            name = (
                descendant.attr
                if isinstance(descendant, ast.Attribute)
                else descendant.id
                if isinstance(descendant, ast.Name)
                else ""
            )
            if name in _ORDERED:
                return True
            values = self._bindings.get(name, ()) if name not in seen else ()
            if any(self._is_ordered(value, seen | {name}) for value in values):
                return True
        return False

    def _order_is_seen(self, node: ast.AST) -> bool:
        """Return whether code can depend on the order of a comprehension or of an unpacked set."""
        if any(isinstance(descendant, ast.Await) for descendant in ast.walk(node)):
            return True
        if isinstance(node, ast.SetComp | ast.DictComp):
            return False
        parent = self._parents[node]
        while isinstance(parent, ast.List | ast.Tuple | ast.Starred) or _calls(parent, _KEEP_ORDER):
            parent = self._parents[parent]
        return not (isinstance(parent, ast.Set) or _calls(parent, _IGNORE_ORDER))


def _bindings(tree: ast.AST) -> dict[str, list[ast.AST | None]]:
    """Return the values of each local name; None for a value that is only known at run time."""
    bindings: dict[str, list[ast.AST | None]] = defaultdict(list)
    handled = set()
    for node in ast.walk(tree):
        match node:
            case (
                ast.Assign(targets=[ast.Name() as name], value=value)
                | ast.NamedExpr(target=name, value=value)
            ):
                bindings[name.id].append(value)
                handled.add(name)
            case ast.AnnAssign(target=ast.Name() as name, annotation=annotation, value=ast.AST() as value):
                is_set = isinstance(annotation, ast.Subscript) and _names_set(annotation.value)
                bindings[name.id].append(annotation if is_set else value)
                handled.add(name)
            case ast.AugAssign(target=ast.Name() as name):  # the type does not change
                handled.add(name)
            case ast.arg(arg=argument, annotation=annotation):
                bindings[argument].append(annotation)
    for node in ast.walk(tree):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) and node not in handled:
            bindings[node.id].append(None)
    return bindings


def _names_set(node: ast.AST) -> bool:
    return isinstance(node, ast.Name) and node.id in ("set", "frozenset")


def _is_direct(node: ast.AST) -> bool:
    return isinstance(node, ast.Set | ast.SetComp) or (isinstance(node, ast.Call) and _names_set(node.func))


def _calls(node: ast.AST, names: frozenset[str]) -> bool:
    return isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in names


def _has_order(body: list[ast.stmt]) -> bool:
    """Return whether a loop's body depends on the order of the iterations."""
    nodes = [node for statement in body for node in ast.walk(statement)]
    return any(
        isinstance(node, ast.Await | ast.Yield | ast.AsyncFor | ast.AsyncWith)
        or (isinstance(node, ast.Attribute) and node.attr in _MAKE_LISTS)
        for node in nodes
    )


def _changed_variables(tree: ast.Module, resolve: Callable[[ast.AST], Any]) -> Iterator[Finding]:
    """Yield the module variables that a workflow assigns, and the containers that it changes and reads.

    Sync functions may cache computed values and create a client at its first use, but may not count.
    """
    is_async = isinstance(tree.body[0], ast.AsyncFunctionDef)
    nodes = list(ast.walk(tree))
    declared = {name for node in nodes if isinstance(node, ast.Global) for name in node.names}
    for node in nodes:
        targets = node.targets if isinstance(node, ast.Assign) and is_async else []
        targets = [node.target] if isinstance(node, ast.AugAssign) else targets
        for target in targets:
            if isinstance(target, ast.Name) and target.id in declared:
                yield target, f"a change of the module's variable {target.id}", _KEEP
    changes = {name: node for node in nodes if is_async and (name := _changed_container(node)) is not None}
    reads = {node.id for node in nodes if isinstance(node, ast.Name) and node not in changes}
    for name in changes:
        if name.id in reads and isinstance(resolve(name), list | dict | set | deque):
            yield name, f"a change of the module's variable {name.id}", _KEEP


def _changed_container(node: ast.AST) -> ast.Name | None:
    """Return the name in `name[key] = …`, `del name[key]` and `name.append(…)`."""
    match node:
        case ast.Subscript(value=ast.Name() as name, ctx=ast.Store() | ast.Del()):
            return name
        case ast.Call(func=ast.Attribute(value=ast.Name() as name, attr=method)) if method in _CHANGE:
            return name
    return None
