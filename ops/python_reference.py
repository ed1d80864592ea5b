"""Generator of docs/reference/python-reference.md, from the signatures and docstrings of the public names."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from typing import Any, get_overloads

from pydantic import BaseModel

import tocsin
import tocsin_tasks
from tocsin import client, signature, transactions
from tocsin.client import asynchronous, start_options
from tocsin.testing import Environment
from tocsin.workflows import activity_context, decorators, definitions, errors, testing

_HEAD = """# Python reference

The public names of tocsin. The guides explain [the client](../guides/python.md) and [workflows](../guides/workflows.md).
`AsyncClient`, `AsyncRun` and `AsyncWorkflowRun` have the methods of the classes without `Async`, as coroutines and async
iterators. This page is generated from the docstrings by `make docs`.
"""


def _of(module: Any, names: str, prefix: str = "") -> dict[str, Any]:
    return {f"{prefix}{name}": getattr(module, name) for name in names.split()}


_CLIENT = _of(client, "Client Run WorkflowRun job declared start_message")
_ERRORS = _of(client, " ".join(name for name in client.__all__ if name.endswith("Error")))
_INTERNAL = {
    f"{kind}.{field}"
    for kind in ("Workflow", "Activity")
    for field in ("options", "decimals", "module", "needs_object")
} | {f"Activity.{member}" for member in ("declared", "declared_name", "is_taken_from_object", "execute")}
_IMPORTS = {
    "Tests of workflows": [
        "`testing` is the module `tocsin.workflows.testing`. `Environment` is in `tocsin.testing`."
    ]
}
SECTIONS = {
    "Client": _CLIENT,
    "Workflows": _of(tocsin, "workflow activity durable Worker")
    | _of(definitions, "Workflow Activity")
    | _of(decorators, "WorkflowInfo WorkflowHandle")
    | _of(tocsin, "ChildHandle")
    | _of(activity_context, "ActivityInfo"),
    "Tests of workflows": _of(testing, "run start replay Flow Done Slow", "testing.")
    | {"Environment": Environment},
    "Celery": _of(tocsin_tasks, "delay track", "tocsin_track."),
    "Signatures and tables": _of(signature, " ".join(signature.__all__), "signature.")
    | _of(transactions, "create_tables", "transactions."),
    "Errors": _ERRORS
    | _of(errors, "ActivityError PermanentError CodecError DeterminismError OutsideError")
    | _of(tocsin, "WorkerError"),
}
_RESULTS = [name for name in client.__all__ if name not in _CLIENT | _ERRORS and "Async" not in name]
_RESULTS_HEAD = (
    "The client returns these pydantic models. Their attributes are the fields of the"
    " [API's responses](api.md#operations), in snake case."
)


def _call(name: str, function: Any) -> str:
    """Return the signature as it is written; of several overloads the first one that has every option."""
    overloads = get_overloads(function)
    chosen = max(
        overloads, key=lambda overload: len(inspect.signature(overload).parameters), default=function
    )
    definition = ast.parse(textwrap.dedent(inspect.getsource(chosen))).body[0]
    assert isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef)
    positional = definition.args.posonlyargs or definition.args.args
    if positional and positional[0].arg == "self":
        del positional[0]
    definition.body, definition.decorator_list = [ast.Expr(ast.Constant(...))], []
    definition.type_params = []
    definition.returns = None if definition.name == "__init__" else definition.returns
    definition.name = "_" * len(name)  # the formatter needs a plain name of the same length
    command = [sys.executable, "-m", "ruff", "format", "--isolated", "--line-length=80", "-"]
    text = ast.unparse(definition)
    if len(text) > 80 or "=" in text:
        text = subprocess.check_output(command, input=text, text=True)
    text = text.replace(f"def {definition.name}", name).rpartition(":")[0]
    return f"```py\n{text}\n```"


def _docstring(value: Any) -> str:
    return re.sub(r"(?s)\n\nWeakness:.*", "", inspect.getdoc(value) or "")


def _comments(kind: type) -> dict[str, str]:
    """Return the comments at the end of the lines that declare attributes, as sentences."""
    lines = re.findall(r"(?m)^    (\w+): .*  # (.*)", inspect.getsource(kind))
    return {name: f"{text[0].upper()}{text[1:]}." for name, text in lines}


def _members(name: str, kind: type) -> Iterator[str]:
    own_classes = [base for base in reversed(kind.__mro__) if base.__module__.startswith("tocsin")]
    comments, fields = _comments(kind), {}
    if issubclass(kind, BaseModel):
        fields = {
            field: info.description or comments.get(field, "") for field, info in kind.model_fields.items()
        }
    elif dataclasses.is_dataclass(kind):
        fields = {field.name: comments.get(field.name, "") for field in dataclasses.fields(kind)}
    types = {
        field: str(hint)
        for base in own_classes
        for field, hint in vars(base).get("__annotations__", {}).items()
    }
    members = {
        key: value
        for base in own_classes
        for key, value in vars(base).items()
        if not key.startswith("_") and f"{name}.{key}" not in _INTERNAL
    }
    for key, value in members.items():
        if isinstance(value, property):
            fields[key], types[key] = _docstring(value), value.fget.__annotations__["return"]
    rows = [
        " ".join([f"- `{field}: {types[field]}`" if field in types else f"- `{field}`", *meaning.split()])
        for field, meaning in fields.items()
        if not field.startswith("_") and f"{name}.{field}" not in _INTERNAL
    ]
    if rows:
        yield "\n".join(rows)
    for key in members:
        if inspect.isfunction(method := getattr(kind, key, None)) and method.__module__.startswith("tocsin"):
            yield from (f"#### `{name}.{key}`", _call(f"{name}.{key}", method), _docstring(method))


def _entry(name: str, value: Any) -> Iterator[str]:
    yield f"### `{name}`"
    if inspect.isfunction(value):
        yield from (_call(name, value), _docstring(value))
    elif not inspect.isclass(value):  # a decorator with methods
        call = type(value).__call__
        yield from (_call(f"@{name}", call), _docstring(call), *_members(name, type(value)))
    else:
        if value is client.Client:
            yield _call(name, value.__init__)
        yield from (_docstring(value), *_members(name, value))


def _result(name: str) -> str:
    model = getattr(client, name)
    properties = [key for key, value in vars(model).items() if isinstance(value, property)]
    attributes = ", ".join(f"`{field}`" for field in (*model.model_fields, *properties))
    return f"- **`{name}`**. {' '.join(_docstring(model).split())} Attributes: {attributes}."


def render() -> str:
    """Return the page."""
    parts = [_HEAD.rstrip()]
    for title, names in SECTIONS.items():
        parts += [
            f"## {title}",
            *_IMPORTS.get(title, ()),
            *(part for name, value in names.items() for part in _entry(name, value) if part),
        ]
    parts += ["## Results", _RESULTS_HEAD, "\n".join(map(_result, _RESULTS))]
    source = inspect.getsource(start_options) + inspect.getsource(asynchronous)
    lines = re.findall(r"^(?:IfRunning|IfEnded|Tier|WaitTimeout) = .*", source, re.MULTILINE)
    parts += ["## Types of arguments", "\n".join(["```py", *lines, "```"])]
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    print(render(), end="")
