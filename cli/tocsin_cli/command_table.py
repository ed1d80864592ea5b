"""Commands of the CLI by section of the help, each with its module and one line of help.

The module of a command is imported only when the command is called, so `tocsin --help` imports only Typer, which a
test checks. `tocsin job --help` shows the help of the command's own module.

Weakness: the name and the one-line help of a command are written twice, here and in its module.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any, NamedTuple

from typer.core import TyperGroup
from typer.main import get_command

from tocsin_cli.help_format import HelpGroup


class Entry(NamedTuple):
    """Module and help text of a command."""

    module: str
    help: str


SECTIONS: dict[str, dict[str, Entry]] = {
    "Start": {
        "dev": Entry("components", "Run all components on this machine, for development."),
        "status": Entry("status", "Show everything that needs attention."),
        "ui": Entry("ui", "Open the web console."),
        "help": Entry("help", "Show a command's help, a page of the manual, or an alert."),
    },
    "Jobs and runs": {
        "job": Entry("job", "Create, list, edit, pause, run and delete jobs."),
        "run": Entry("run", "List, watch, retry and cancel runs."),
        "failure": Entry("failure", "List, retry and dismiss unresolved failures."),
        "why": Entry("why", "Explain why a job ran, ran late or did not run."),
        "schedule": Entry("schedule", "Explain schedules without a server."),
        "calendar": Entry("calendar", "Show the upcoming and missed times of all jobs by hour."),
        "backfill": Entry("backfill", "Run past scheduled times that never ran, or repeat them."),
        "report": Entry("report", "Show how often jobs kept their service levels."),
    },
    "Job files": {
        "apply": Entry("apply", "Create and update jobs from job files."),
        "diff": Entry("apply", "Show the changes that apply would make."),
        "lint": Entry("lint", "Validate job files without a server."),
        "export": Entry("export", "Export jobs as job files."),
        "import": Entry("import_entries", "Convert crontabs, CronJobs, timers and celery beat to job files."),
    },
    "Workflows": {
        "workflow": Entry("workflow", "Start, signal, query and manage workflows."),
        "release": Entry("release", "List, check and activate releases of workflow code."),
    },
    "Celery": {
        "compare": Entry("compare", "Compare the times of celery beat with those of tocsin."),
        "delayed": Entry("delayed", "List, cancel, send and move delayed Celery tasks."),
    },
    "Access": {
        "login": Entry("account", "Store a server and its token."),
        "logout": Entry("account", "Remove the stored login."),
        "profile": Entry("profile", "List, select and remove stored servers."),
        "team": Entry("team", "Show your role, the team's quotas and its audit log."),
        "token": Entry("token", "Create, list and revoke API tokens."),
        "secret": Entry("secret", "Set, list and delete secrets for jobs."),
    },
    "Operate": {
        "serve": Entry("components", "Run the API, a node and workers for production."),
        "api": Entry("components", "Run the API server."),
        "beat": Entry("components", "Run a scheduler node."),
        "worker": Entry("worker", "Run a worker; list, cordon and drain workers."),
        "cluster": Entry("cluster", "List queues, partitions and shards; move partitions."),
        "maintenance": Entry("maintenance", "Pause or resume all scheduling."),
        "doctor": Entry("doctor", "Diagnose a cluster and suggest fixes."),
        "db": Entry("db", "Upgrade and check the database schema."),
        "ops": Entry("ops", "Write alert rules, dashboard, scripts and the Helm chart."),
    },
}
COMMANDS = {name: entry for section in SECTIONS.values() for name, entry in section.items()}
# Commands of earlier releases with their modules. They keep working, and are hidden from help and completion.
OLD_COMMANDS = {
    "dead": "failure",
    "whoami": "team",
    "quota": "team",
    "audit": "team",
    "queue": "queue",
    "partition": "partition",
    "shard": "shard",
}


class LazyGroup(HelpGroup):
    """Root group with the commands of `COMMANDS` and `OLD_COMMANDS`."""

    def list_commands(self, ctx: Any) -> list[str]:
        return [*COMMANDS, *OLD_COMMANDS]

    def visible_commands(self) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        module = COMMANDS[cmd_name].module if cmd_name in COMMANDS else OLD_COMMANDS.get(cmd_name)
        if module is None:
            return None
        if cmd_name not in self.commands:
            command = get_command(import_module(f"tocsin_cli.commands.{module}").app)
            if isinstance(command, TyperGroup):  # maybe because the module has several commands
                command = command.commands.get(cmd_name, command)
            command.name = cmd_name
            command.hidden = cmd_name in OLD_COMMANDS
            self.commands[cmd_name] = command
        return self.commands[cmd_name]

    def format_options(self, ctx: Any, formatter: Any) -> None:
        name_width = max(map(len, COMMANDS))
        for heading, entries in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(name_width), entry.help) for name, entry in entries.items()])
        self.format_parameters(ctx, formatter)
