"""Shared code asks a task's model, its row in `TASK_KINDS` or its runner, and does not name kinds of tasks."""

from __future__ import annotations

import ast
import re

import pytest

from tests.guards.sources import all_modules, nodes_of, shown
from tocsin.model.tasks.task_kinds import JOB_KINDS, WORKFLOW

# Workflows are also an engine, which the store and the executor serve.
KINDS = frozenset(JOB_KINDS) - {WORKFLOW}
# The four tables to which a new kind is added.
TABLES = (
    "model/tasks/task.py",
    "model/tasks/task_kinds.py",
    "tocsin_tasks/runners.py",
    "tocsin_cli/task_flags.py",
)
# The code of one kind has its name or one of these words in its path.
OWN_CODE = re.compile("|".join((*KINDS, "containers", "canvas", "notifications")))
NAMESAKES = re.compile("tocsin_api/http/|tocsin_cli/commands/")
# These folders write jobs of particular kinds, or are history.
FREE_FOLDERS = {"importing", "dev", "migrations"}
# Rules for one kind in shared code. Move a new rule to its kind instead of adding it here.
EXCEPTIONS = {
    "celery": {  # steps of a canvas, revocation, and the decorator `job`
        "api/tocsin_api/routes/callbacks.py",
        "platform/tocsin/client/declare.py",
        "platform/tocsin/store/attempts/task_reports.py",
        "platform/tocsin/store/workflows/timeline.py",
        "platform/tocsin/workflows/decorators.py",
        "platform/tocsin/workflows/simulator/stand_ins.py",
        "platform/tocsin/workflows/values/exact_json.py",
        "tasks/tocsin_tasks/execution/secret_cache.py",
        "tasks/tocsin_tasks/messages/revocation.py",
        "tasks/tocsin_tasks/workflows/child_runs.py",
    },
    "command": {"cli/tocsin_cli/commands/import_entries.py"},
    "function": {"platform/tocsin/client/declare.py", "platform/tocsin/diagnosis/teams.py"},
    "http": {  # headers, polls, spans, and its role as the usual kind
        "api/tocsin_api/routes/explain_run.py",
        "cli/tocsin_cli/views/job_details.py",
        "platform/tocsin/model/merge.py",
        "platform/tocsin/store/attempts/task_times.py",
        "platform/tocsin/store/edits/live_runs.py",
        "tasks/tocsin_tasks/execution/observer.py",
    },
    "notice": {  # a job of this kind is a channel, with other defaults, and other jobs refer to it
        "api/tocsin_api/routes/job_dependencies.py",
        "api/tocsin_api/routes/jobs.py",
        "cli/tocsin_cli/commands/job.py",
        "cli/tocsin_cli/files/defaults.py",
        "cli/tocsin_cli/views/jobs.py",
        "platform/tocsin/model/job.py",
        "platform/tocsin/model/job_advice.py",
        "platform/tocsin/model/references.py",
    },
}
# These files list what the previous release has and lacks.
RELEASE_LISTS = ("store/earlier_releases.py", "store/cluster/features.py")

_KIND_IN_TEXT = re.compile(r"(?:\btask[/,]|task_kind = '|'task' -> ')(\w+)")


def _texts(*nodes: ast.AST | None) -> set[str]:
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}


def _is_about_tasks(*nodes: ast.AST) -> bool:
    return any(re.search("task|kind", ast.unparse(node)) for node in nodes)


def _kinds_in(node: ast.AST) -> set[str]:
    """Return the kinds that a node names. `http`, `command` and `function` count only where they mean a task."""
    match node:
        case ast.Attribute(value=ast.Name(id="task") | ast.Attribute(attr="task"), attr=name):
            return {name} & KINDS
        case ast.Compare(left=left, comparators=others):
            kinds = _texts(left, *others, *getattr(others[0], "elts", ())) & KINDS
            return kinds if kinds and _is_about_tasks(node) else set()
        case ast.Subscript(value=owner, slice=key) | ast.Call(ast.Attribute(owner, "get"), [key, *_]):
            kinds = _texts(key) & KINDS
            return kinds if kinds and _is_about_tasks(owner) else set()
        case ast.Tuple(elts=items) | ast.List(elts=items) | ast.Set(elts=items) | ast.Dict(keys=items):
            names = _texts(*items) | {
                item.id.lower() for item in items if isinstance(item, ast.Name) and item.id.isupper()
            }
            return names & KINDS if len(names & {*JOB_KINDS}) > 1 else set()
        case ast.MatchValue(value=value):
            return _texts(value) & KINDS
        case ast.MatchMapping(keys=keys):
            return _texts(*keys) & KINDS
        case ast.Constant(value=str(text)):
            return set(_KIND_IN_TEXT.findall(text)) & KINDS
        case ast.ImportFrom(module=str(module), names=aliases) if module.startswith("tocsin.model."):
            return {alias.name.removesuffix("Task").lower() for alias in aliases} & KINDS
    return set()


def named_kinds(source: str) -> set[str]:
    """Return the kinds that a module tests for, lists, imports or queries."""
    return {kind for node in nodes_of(source) for kind in _kinds_in(node)}


def is_shared(path: str) -> bool:
    """Return whether a source file serves all kinds."""
    is_own = OWN_CODE.search(NAMESAKES.sub("", path))
    return (
        not is_own and not path.endswith(TABLES + RELEASE_LISTS) and FREE_FOLDERS.isdisjoint(path.split("/"))
    )


def test_only_the_listed_shared_files_name_a_kind() -> None:
    sources = {shown(path): source for path, source in all_modules() if is_shared(shown(path))}
    named = {(kind, path) for path, source in sources.items() for kind in named_kinds(source)}
    assert named == {(kind, path) for kind, paths in EXCEPTIONS.items() for path in paths}


@pytest.mark.parametrize(
    ("source", "kinds"),
    [
        ("job.task.docker is None", {"docker"}),
        ("row.task_kind in ('command', 'workflow')", {"command"}),
        ("'http' in job['task']", {"http"}),
        ("task.get('celery', {})", {"celery"}),
        ("LABELS = {'docker': 1, 'function': 2}", {"docker", "function"}),
        ("SQL = \"definition #>> '{task,kubernetes,cronJob}'\"", {"kubernetes"}),
        ("from tocsin.model.tasks.task_kinds import COMMAND, TASK_KINDS", {"command"}),
        ("url.scheme in ('http', 'https') and spec['command']", set()),
    ],
)
def test_guard_detects_a_named_kind(source: str, kinds: set[str]) -> None:
    assert named_kinds(source) == kinds
