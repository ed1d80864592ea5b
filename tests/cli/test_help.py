"""Help, suggestions and the spellings of earlier releases."""

from __future__ import annotations

import re

import pytest
from typer.main import get_command

from tests.cli.conftest import Cli
from tests.support.manual import check
from tocsin_cli import manual
from tocsin_cli.command_table import COMMANDS, OLD_COMMANDS
from tocsin_cli.help_examples import EXAMPLES, examples_of
from tocsin_cli.main import app

# Services, commands that change only local files, and commands whose output is a document.
WITHOUT_OUTPUT_OPTION = {
    "dev", "ui", "help", "export", "login", "logout", "profile use", "profile remove", "api", "beat", "ops export",
    "serve",
}  # fmt: skip


def contexts(command=None, name="tocsin", parent=None):
    """Yield the context of each command that the help lists."""
    command = command or get_command(app)
    context = command.make_context(name, [], parent=parent, resilient_parsing=True)
    yield context
    for child in command.visible_commands() if hasattr(command, "commands") else ():
        yield from contexts(command.get_command(context, child), child, context)


def test_examples_are_valid_commands() -> None:
    root = get_command(app)
    for example in (*EXAMPLES, *examples_of("tocsin")):
        check(example, root)


def test_help_has_readable_values_and_no_old_spellings() -> None:
    for context in contexts():
        text = context.get_help()
        assert not re.search(r"<\w+( range)?>|<=x|x>=|[\[\\]\[|\{[A-Z]+\}|--why|redrive|discard", text), text


@pytest.mark.slow
def test_commands_have_json_output() -> None:
    commands = {
        context.command_path.removeprefix("tocsin ")
        for context in contexts()
        if not hasattr(context.command, "commands")
        and not any("-o" in parameter.opts for parameter in context.command.params)
    }
    assert commands == WITHOUT_OUTPUT_OPTION


def test_root_help_is_grouped_and_hides_old_commands(cli: Cli) -> None:
    text = cli("help").out
    assert text == cli("--help").out
    assert re.findall(r"^  ([a-z]+) ", text, re.MULTILINE) == list(COMMANDS)
    assert "\nJobs and runs:\n  job " in text
    for name in OLD_COMMANDS:
        assert cli(name, "--help").code == 0


@pytest.mark.parametrize("command", ["job", "job create", "cluster shard move"])
def test_help_of_a_command_has_an_example(command: str, cli: Cli) -> None:
    text = cli("help", *command.split()).out
    assert text == cli(*command.split(), "--help").out
    assert f"Examples:\n  $ tocsin {command} " in text


@pytest.mark.parametrize(
    ("line", "fix"),
    [
        ("jobs", "write tocsin job"),
        ("version", "write tocsin --version"),
        ("job show x", "write tocsin job get"),
        ("job list --json", "write -o json"),
        ("run ping", "to run a job, write tocsin job run ping; otherwise read tocsin run --help"),
        ("job list --image x", "read tocsin job list --help"),
        ("job pause --job x", "read tocsin job pause --help"),
        ("frobnicate", "read tocsin --help"),
    ],
)
def test_suggestions_do_not_mislead(line: str, fix: str, cli: Cli) -> None:
    result = cli(*line.split())
    assert (result.code, result.err.splitlines()[-1]) == (2, f"  fix: {fix}")


@pytest.mark.parametrize(
    ("former_name", "name"),
    [
        ("running-again", "backfills"),
        ("celery-steps", "celery-task-rules"),
        ("database-rules", "server-requirements"),
        ("secret-rules", "access-rules"),
        ("reference/process-tasks", "task-kinds"),
        ("../reference/temporal-and-dbos.md", "comparison"),
    ],
)
def test_merged_pages_are_found_by_their_former_names(former_name: str, name: str) -> None:
    assert manual.page(former_name) == manual.pages()[name]
