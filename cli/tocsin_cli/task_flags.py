"""Tasks from command-line flags. A kind of task is a row of `KINDS`, and its flags are fields of `TaskFlags`."""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Annotated, Any, NamedTuple

import typer

from tocsin import json_body
from tocsin.errors import JsonError
from tocsin_cli.failures import usage
from tocsin_cli.flags import pairs, split_items
from tocsin_cli.lost_values import warn_about_json


class Field(NamedTuple):
    """Field of a task that a flag sets."""

    name: str
    parse: Callable[[Any], Any] = lambda value: value


class Kind(NamedTuple):
    """Flags of a kind of task, without their dashes. Each flag in `selectors` is sufficient to choose the kind."""

    selectors: dict[str, Field]
    options: dict[str, Field]


def _json_body(text: str, flag: str = "--json") -> Any:
    try:
        value = json_body.loads(os.fsencode(text))
    except JsonError as error:
        fix = error.fix or f"quote it for the shell: {flag} '{{\"a\": 1}}'"
        raise usage(f"{flag} is not valid JSON: {error}", fix) from None
    warn_about_json(text)
    return value


def _value(text: str) -> Any:
    """Return an argument as JSON if it is valid JSON, and as text otherwise."""
    try:
        value = json.loads(text)
        json.dumps(value, allow_nan=False)
        warn_about_json(text)
    except ValueError, RecursionError:
        return text
    return value


def _workflow_value(text: str) -> Any:
    from tocsin_cli.workflow_arguments import values

    return values([text])[0]


def _arguments(parse: Callable[[str], Any]) -> dict[str, Field]:
    def named(texts: list[str]) -> dict[str, Any]:
        return {name: parse(text) for name, text in _pairs("=", "--kwarg")(texts).items()}

    return {"arg": Field("args", lambda texts: [*map(parse, texts)]), "kwarg": Field("kwargs", named)}


def _pairs(separator: str, flag: str) -> Callable[[list[str]], dict[str, str]]:
    return lambda texts: pairs(texts, separator, flag, f"NAME{separator}VALUE")


def _words(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise usage(f"--entrypoint {text!r} is not valid: {error}", "quote it as for a shell") from None


KINDS = {
    "http": Kind(
        {"url": Field("url")},
        {
            "method": Field("method", str.upper),
            "header": Field("headers", _pairs(":", "--header")),
            "body": Field("body"),
            "json": Field("json", _json_body),
        },
    ),
    "celery": Kind({"celery": Field("name")}, {**_arguments(_value), "queue": Field("queue")}),
    "docker": Kind(
        {"image": Field("image")},
        {
            "entrypoint": Field("command", _words),
            "arg": Field("args"),
            "env": Field("env", _pairs("=", "--env")),
            "memory": Field("memory"),
            "cpus": Field("cpus"),
            "network": Field("network"),
        },
    ),
    "kubernetes": Kind(
        {"kubernetes": Field("namespace")},
        {"cronjob": Field("cronJob"), "pod": Field("template", lambda text: _json_body(text, "--pod"))},
    ),
    "command": Kind(
        {"script": Field("script")}, {"user": Field("user"), "env": Field("env", _pairs("=", "--env"))}
    ),
    "function": Kind({"function": Field("name")}, _arguments(_value)),
    "workflow": Kind({"workflow": Field("name")}, _arguments(_workflow_value)),
    "notice": Kind(
        {"slack": Field("slack"), "webhook": Field("webhook"), "email": Field("email", split_items)},
        {"json": Field("json", _json_body)},
    ),
}
SELECTOR_FIX = "add --url URL, --celery TASK, --function NAME, --workflow FUNCTION or another task option"


def _flag(name: str, metavar: str, description: str, section: str = "Task options") -> Any:
    return typer.Option(name, metavar=metavar, help=description, rich_help_panel=section)


def _selector(name: str, metavar: str, description: str) -> Any:
    return _flag(name, metavar, description, "Task (one of)")


Text = str | None
Texts = list[str] | None


@dataclass(frozen=True)
class TaskFlags:
    """Options that define the task of a job; each field has the name of its flag."""

    url: Annotated[Text, _selector("--url", "URL", "Call this URL.")] = None
    celery: Annotated[Text, _selector("--celery", "TASK", "Send the Celery task of this name.")] = None
    image: Annotated[Text, _selector("--image", "IMAGE", "Run a container.")] = None
    kubernetes: Annotated[
        Text, _selector("--kubernetes", "NAMESPACE", "Run a Kubernetes Job; needs --cronjob or --pod.")
    ] = None
    workflow: Annotated[Text, _selector("--workflow", "FUNCTION", "Run the workflow module.function.")] = None
    function: Annotated[
        Text, _selector("--function", "FUNCTION", "Call module.function, which has @job.")
    ] = None
    script: Annotated[
        Text, _selector("--script", "TEXT", "Run a shell command; needs --user and --pool.")
    ] = None
    slack: Annotated[Text, _selector("--slack", "URL", "Notification channel: Slack webhook.")] = None
    webhook: Annotated[Text, _selector("--webhook", "URL", "Notification channel: JSON webhook.")] = None
    email: Annotated[Texts, _selector("--email", "ADDRESS", "Notification channel: e-mail. Repeatable.")] = (
        None
    )
    method: Annotated[Text, _flag("--method", "METHOD", "HTTP method; default POST.")] = None
    header: Annotated[
        Texts, _flag("--header", "NAME:VALUE", "HTTP header; `edit` removes it with `NAME:`. Repeatable.")
    ] = None
    body: Annotated[Text, _flag("--body", "TEXT", "HTTP body as text.")] = None
    json: Annotated[Text, _flag("--json", "JSON", "HTTP body as JSON.")] = None
    arg: Annotated[
        Texts, _flag("--arg", "VALUE", "Argument: JSON or text, for a container always text. Repeatable.")
    ] = None
    kwarg: Annotated[Texts, _flag("--kwarg", "NAME=VALUE", "Named argument: JSON or text. Repeatable.")] = (
        None
    )
    queue: Annotated[Text, _flag("--queue", "QUEUE", "Celery queue.")] = None
    entrypoint: Annotated[Text, _flag("--entrypoint", "COMMAND", "Entry point of the container.")] = None
    env: Annotated[
        Texts,
        _flag("--env", "NAME=VALUE", "Environment variable; `edit` removes it with `NAME=`. Repeatable."),
    ] = None
    user: Annotated[Text, _flag("--user", "USER", "Unix user of the command.")] = None
    memory: Annotated[Text, _flag("--memory", "SIZE", "Memory of the container, such as 512Mi.")] = None
    cpus: Annotated[float | None, _flag("--cpus", "N", "CPUs of the container, such as 0.5.")] = None
    network: Annotated[Text, _flag("--network", "NAME", "Network of the container.")] = None
    cronjob: Annotated[Text, _flag("--cronjob", "NAME", "CronJob whose pod template is used.")] = None
    pod: Annotated[Text, _flag("--pod", "JSON", "Pod template of the Kubernetes Job.")] = None

    def given(self) -> dict[str, Any]:
        """Return the values of the flags that the user passed."""
        return {flag: value for flag, value in asdict(self).items() if value is not None}

    def task(self, current_kind: str | None = None) -> dict[str, Any]:
        """Return the part of a task that the flags set. Raises Failure (2) for flags of several kinds."""
        flags = self.given()
        selectors = {flag: name for name, kind in KINDS.items() for flag in kind.selectors if flag in flags}
        if len(selectors) > 1:
            raise usage(f"--{' and --'.join(selectors)} cannot be combined", "use only one of them")
        if (name := next(iter(selectors.values()), current_kind)) not in KINDS:
            raise usage("the job has no task", f"{SELECTOR_FIX}, or pass a job file with -f")
        fields = KINDS[name].selectors | KINDS[name].options
        if foreign := [flag for flag in flags if flag not in fields]:
            owners = (next(iter(kind.selectors)) for kind in KINDS.values() if foreign[0] in kind.options)
            fix = f"omit it, or use it with --{' or --'.join(owners)}"
            raise usage(f"--{foreign[0]} does not apply to a task of the kind {name}", fix)
        return {name: {fields[flag].name: fields[flag].parse(value) for flag, value in flags.items()}}


# Flags by the JSON pointers of their fields, for error messages.
POINTERS = {
    f"#/task/{name}/{field.name}": f"--{flag}"
    for name, kind in KINDS.items()
    for flag, field in (kind.selectors | kind.options).items()
}
