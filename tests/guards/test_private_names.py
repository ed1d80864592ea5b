"""The source uses no private name of a dependency but these, and overrides or replaces no other method."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.guards.sources import all_modules, nodes_of, shown
from tests.support.paths import ROOT
from tocsin.library_versions import LIBRARIES

# By the module that defines them. The place of use says why no public interface serves.
PRIVATE = {
    "asyncio.tasks": ("_enter_task", "_leave_task", "_unregister_task", "_GatheringFuture"),
    "asyncio.events": (
        "_get_running_loop",
        "_set_running_loop",
        "_run",
        "_callback",
        "_timer_handle_cancelled",
    ),
    "asyncio.futures": ("_exception", "_log_traceback", "_loop"),
    "asyncio.sslproto": ("_get_app_transport",),
    "typing": ("_name",),
    "anyio._backends._asyncio": ("_deliver_cancellation", "_child_scopes", "_host_task"),
    "celery.app.base": ("_connection",),
    "celery.backends.base": ("_call_task_errbacks",),
    "celery.beat": ("_do_sync",),
    "celery.worker.worker": ("_send_worker_shutdown", "_shutdown"),
    "django_celery_beat.schedulers": ("_default_now",),
    "kombu.messaging": ("_active_tags",),
    "kombu.transport.redis": ("_put", "_get_message_priority", "_q_for_pri"),
    "amqp.serialization": ("_serialize_properties",),
    "amqp.transport": ("_read_buffer", "_write"),
    "kazoo.client": ("_connection",),
    "kazoo.protocol.connection": ("_invoke",),
}
# Methods that the source replaces in a class or an object, by the module that defines them.
REPLACED = {
    "anyio._backends._asyncio": (
        "_deliver_cancellation",
        "_child_scopes",
        "__enter__",
        "run_sync_in_worker_thread",
    ),
    "logging.__init__": ("basicConfig",),
    "amqp.channel": ("basic_publish",),
    "celery.app.amqp": ("send_task_message", "Consumer"),
    "celery.app.base": ("send_task",),
    "celery.app.control": ("broadcast",),
    "celery.app.task": ("__call__", "run", "on_replace", "add_to_chord", "retry"),
    "celery.app.trace": ("build_tracer",),
    "celery.backends.base": (
        "on_task_call",
        "apply_chord",
        "set_chord_size",
        "add_to_chord",
        "on_chord_part_return",
        "ensure_chords_allowed",
        "add_pending_result",
        "get_state",
        "store_result",
        "mark_as_done",
        "mark_as_failure",
        "mark_as_revoked",
        "_call_task_errbacks",
    ),
    "celery.beat": ("apply_async", "sync"),
    "celery.canvas": ("apply_async",),
    "django_celery_beat.models": ("save",),
    "kazoo.protocol.connection": ("_invoke",),
    "kombu.transport.pyamqp": ("qos_semantics_matches_spec",),
    "kombu.transport.redis": ("_put", "conn_or_acquire"),
}
# Attributes and events that are meant to get a function, and the hash that `_GatheringFuture` inherits.
HOOKS = {
    "_send",
    "on_blocked",
    "on_unblocked",
    "on_removed",
    "nowfun",
    "after_commit",
    "after_transaction_end",
    "follow",
    "__hash__",
}
# Overridden methods that are internal to their packages.
OVERRIDDEN = {
    "celery.Celery": "_connection",
    "celery.Consumer": "connect on_connection_error_after_connected on_connection_error_before_connected"
    " ensure_connected on_decode_error on_unknown_message on_unknown_task register_with_event_loop",
    "celery.EventDispatcher": "send",
    "celery.WorkController": "_send_worker_shutdown _shutdown",
    "django_celery_beat.ModelEntry": "_default_now",
    "kazoo.SequentialThreadingHandler": "create_connection",
    "kombu.Mailbox": "get_queue",
    "kombu.Producer": "publish",
    "kombu.Node": "handle handle_message",
    "psycopg.AsyncConnection": "wait",
    "psycopg.Connection": "wait",
}
# Overridden public methods of classes that applications commonly extend. They need no upper bound.
EXTENDED = {
    "celery.ScheduleEntry": "update",
    "celery.Scheduler": "apply_async close info schedule setup_schedule tick",
    "celery.StartStopStep": "start stop terminate",
    "httpx.AsyncBaseTransport": "aclose handle_async_request",
    "opentelemetry.IdGenerator": "generate_span_id generate_trace_id",
    "opentelemetry.OTLPSpanExporter": "export",
    "prometheus_client.Collector": "collect",
    "psycopg.AsyncCursor": "execute",
    "psycopg.Connection": "transaction",
    "psycopg.Cursor": "execute executemany",
    "pydantic.BaseModel": "model_post_init",
    "pydantic_settings.BaseSettings": "settings_customise_sources",
    "typer.Command": "collect_usage_pieces format_epilog",
    "typer.Typer": "command",
    "typer.TyperCommand": "format_options",
    "typer.TyperGroup": "format_options get_command list_commands resolve_command",
    "uvicorn.Server": "handle_exit on_tick shutdown startup",
    "yaml.BaseResolver": "resolve",
}
# Documented despite the underscore: named tuples, `os`, `sys`, SQLAlchemy's rows, Django's models.
PUBLIC = {
    "_replace", "_asdict", "_fields", "_make", "_exit", "_getframe", "_current_frames", "_mapping", "_default_manager",
    "_meta",
}  # fmt: skip


def own_names(nodes: Iterable[ast.AST]) -> set[str]:
    """Return the names that a module defines, or adds to objects under its own prefix."""
    names = set()
    for node in nodes:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.add(node.name)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.add(node.id)
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            names |= {node.attr} if ast.unparse(node.value) == "self" or "tocsin" in node.attr else set()
    return names


def test_no_other_private_name_is_used() -> None:
    trees = {path: nodes_of(text) for path, text in all_modules()}
    allowed = PUBLIC.union(*PRIVATE.values(), *map(own_names, trees.values()))
    assert [
        f"{shown(path)}:{node.lineno}: {node.attr}"
        for path, nodes in trees.items()
        for node in nodes
        if isinstance(node, ast.Attribute) and re.match(r"_[a-zA-Z]", node.attr) and node.attr not in allowed
    ] == []


@pytest.mark.parametrize("module", PRIVATE | REPLACED)
def test_dependency_has_its_private_names(module: str) -> None:
    # Read as text, since importing Django's models needs settings.
    (path,) = {
        path for folder in sys.path if (path := Path(folder, f"{module.replace('.', '/')}.py")).exists()
    }
    words = set(re.findall(r"\w+", path.read_text()))
    assert {*PRIVATE.get(module, ()), *REPLACED.get(module, ())} - words == set()


def replaced_names(source: str) -> Iterator[str]:
    """Yield the attributes of other objects that get a function, by an assignment or a call like `setattr`."""
    nodes = nodes_of(source)
    functions = {
        node.name
        for node in nodes
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and not any("property" in ast.unparse(decorator) for decorator in node.decorator_list)
    }

    def is_function(value: ast.expr) -> bool:
        text = ast.unparse(value)
        return text.startswith(("lambda", "partial(")) or text.removeprefix("self.") in functions

    for node in nodes:
        match node:
            case ast.Assign([ast.Attribute(owner, name) as target], value) if ast.unparse(owner) != "self":
                wrapped = [*map(ast.unparse, value.args)] if isinstance(value, ast.Call) else []
                is_wrapped = wrapped in ([ast.unparse(target)], ["task", ast.unparse(target)])
                if is_wrapped or is_function(value):
                    yield name
            case ast.Call(ast.Name(), [_, ast.Constant(str(name)), value]) if (
                name.isidentifier() and is_function(value)
            ):
                yield name
            case ast.For(iter=ast.Tuple(names), body=[ast.Expr(ast.Call(ast.Name("replace_method")))]):
                yield from map(ast.literal_eval, names)


def test_no_other_method_is_replaced() -> None:
    names = {name for _, source in all_modules() for name in replaced_names(source)}
    assert names - HOOKS == set().union(*REPLACED.values())


@pytest.mark.slow
def test_exactly_the_listed_methods_are_overridden() -> None:
    """A method that a dependency has renamed is missing here, although its override raises no error."""
    output = subprocess.check_output([sys.executable, "-m", "tests.guards.overrides"], cwd=ROOT, text=True)
    classes = [*OVERRIDDEN.items(), *EXTENDED.items()]
    assert set(output.split()) == {f"{cls}.{name}" for cls, names in classes for name in names.split()}


def test_packages_with_used_internals_have_an_upper_bound_or_a_check() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = map(Requirement, project["dependencies"])
    bounded = {item.name for item in requirements if any(part.operator == "<" for part in item.specifier)}
    bounded |= {name for name, library in LIBRARIES.items() if library.untested}
    packages = {name.partition(".")[0] for name in (*PRIVATE, *REPLACED, *OVERRIDDEN)}
    # django-celery-beat is a dependency of the team's project, not of tocsin.
    assert packages - sys.stdlib_module_names - {"django_celery_beat"} == bounded
