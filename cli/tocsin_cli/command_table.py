"""Commands of the CLI, each with its module and one line of help.

The module of a command is imported only when the command is called, so `tocsin --help` imports only Typer, which a
test checks. `tocsin job --help` shows the help of the command's own module.

Weakness: the name and the one-line help of a command are written twice, here and in its module.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any, NamedTuple

from typer.core import TyperGroup
from typer.main import get_command


class Entry(NamedTuple):
    """Module and help text of a command."""

    module: str
    help: str


COMMANDS: dict[str, Entry] = {
    "dev": Entry("components", "Run all components on this machine, for development."),
    "apply": Entry("apply", "Create and update jobs from job files."),
    "diff": Entry("apply", "Show the changes that apply would make."),
    "export": Entry("export", "Export jobs as job files."),
    "import": Entry("import_entries", "Convert celery beat entries to job files."),
    "compare": Entry("compare", "Compare the times of celery beat with those of tocsin."),
    "lint": Entry("lint", "Validate job files without a server."),
    "job": Entry("job", "Create, list, edit, pause, run and delete jobs."),
    "run": Entry("run", "List, watch, retry and cancel runs."),
    "why": Entry("why", "Explain why a job ran, ran late or did not run at a scheduled time."),
    "calendar": Entry("calendar", "Show the upcoming and missed times of all jobs by hour."),
    "backfill": Entry("backfill", "Run scheduled times of the past that never ran, or repeat them."),
    "workflow": Entry("workflow", "Start, signal, query and manage workflows."),
    "dead": Entry("dead", "List, redrive and discard permanently failed runs."),
    "delayed": Entry("delayed", "List, cancel, send and move delayed Celery tasks."),
    "report": Entry("report", "Show how often jobs kept their service levels."),
    "secret": Entry("secret", "Set, list and delete secrets for jobs."),
    "login": Entry("account", "Store a server and its token."),
    "logout": Entry("account", "Remove the stored login."),
    "profile": Entry("profile", "List, select and remove stored servers."),
    "whoami": Entry("account", "Show the current user, team and role."),
    "quota": Entry("account", "Show quotas and usage of your team."),
    "token": Entry("token", "Create, list and revoke API tokens."),
    "audit": Entry("account", "List the audit log."),
    "schedule": Entry("schedule", "Explain schedules without a server."),
    "api": Entry("components", "Run the API server."),
    "beat": Entry("components", "Run a scheduler node."),
    "worker": Entry("worker", "Run a worker; list, cordon and drain workers."),
    "queue": Entry("queue", "List queues with their backlog and workers."),
    "partition": Entry("partition", "List partitions and the nodes that own them."),
    "maintenance": Entry("maintenance", "Pause or resume all scheduling."),
    "doctor": Entry("doctor", "Diagnose a cluster and suggest fixes."),
    "db": Entry("db", "Upgrade and check the database schema."),
    "shard": Entry("shard", "List shards and move partitions between them."),
    "ops": Entry(
        "ops", "Write set-up script, alert rules, dashboard, backup scripts, systemd units and Helm chart."
    ),
    "help": Entry("help", "Show a page of the manual, the steps for an alert, or the exit codes."),
}


class LazyGroup(TyperGroup):
    """Root group with the commands of `COMMANDS`."""

    def list_commands(self, ctx: Any) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        entry = COMMANDS.get(cmd_name)
        if entry is None:
            return None
        if cmd_name not in self.commands:
            command = get_command(import_module(f"tocsin_cli.commands.{entry.module}").app)
            if isinstance(command, TyperGroup):  # maybe because the module has several commands
                command = command.commands.get(cmd_name, command)
            command.name = cmd_name
            self.commands[cmd_name] = command
        return self.commands[cmd_name]

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, entry.help) for name, entry in COMMANDS.items()])
