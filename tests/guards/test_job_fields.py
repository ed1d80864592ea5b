"""Each field of a job has an effect, or gets a refusal or a warning; and it means the same in every spelling.

`tests/e2e/combined/test_field_effects.py` observes the fields that decide which runs happen.
"""

from __future__ import annotations

import pwd
from collections.abc import Callable, Iterator
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from celery import Celery
from msgspec.structs import replace
from pydantic.alias_generators import to_snake

from tests.guards.job_fields import SECRET, VALUES, WITHOUT_VALUE, base_job, change_of, nested
from tests.guards.test_random_sequences import SCHEMA, fields_of
from tests.support.attempt import attempt
from tocsin.config.settings import Settings
from tocsin.errors import InvalidError
from tocsin.model.job_advice import job_warnings
from tocsin.model.merge import FREE_FIELDS, merge, merge_job
from tocsin.model.policy import Failure, decide_retry
from tocsin.model.problems import parse_job
from tocsin.model.status import Reason
from tocsin.model.tasks.task import KINDS, Task
from tocsin.model.tasks.time_variables import fill_task
from tocsin.model.template import map_texts
from tocsin.model.workflow_limits import has_attempts
from tocsin_cli.files.defaults import with_defaults
from tocsin_tasks.celery_tasks.producers import PipelinedProducer
from tocsin_tasks.celery_tasks.runner import CeleryRunner
from tocsin_tasks.containers import spec
from tocsin_tasks.http.request import Requests
from tocsin_tasks.http.target import target_of
from tocsin_tasks.kubernetes.manifest import job_manifest
from tocsin_tasks.processes.commands import _program
from tocsin_tasks.workflows.restoring import _first_event

CLAIM, SECRETS = attempt({}), {"a": "first", "b": "second"}
DESCRIPTIVE = ("name", "owner", "description", "labels")
# Fields whose effects need a service, a response or time, by the folder or file that tests them.
OBSERVED_ELSEWHERE = {
    "e2e/combined": (
        "concurrency.",
        "catchUp.",
        "after.",
        "notify.",
        "serviceLevel.",
        "paused",
        "pool",
        "tier",
    ),
    "platform/schedules": ("schedule.",),
    "tasks/http": ("task.http.expectStatus", "task.http.followRedirects", "task.http.tls.", "timeoutSec"),
    "tasks/http/test_polling.py": (
        "task.http.completion",
        "task.http.poll.url",
        "task.http.poll.success.",
        "task.http.poll.failure.",
    ),
    "e2e/test_polling.py": ("task.http.poll.interval",),
    "e2e/test_tracking.py": ("task.celery.completion",),
    "beatshard/celery_beat": ("task.celery.appEntry",),
    "tasks/containers": ("task.docker.pull", "task.docker.registryAuth.", "task.docker.stopGrace"),
    "tasks/kubernetes": (
        "task.kubernetes.namespace",
        "task.kubernetes.cronJob",
        "task.kubernetes.startTimeout",
    ),
    "tasks/processes": ("task.function.",),
    "tasks/notices": ("task.notice.slack", "task.notice.webhook", "task.notice.email", "task.notice.json"),
    "platform/model/test_notice.py": ("task.notice.quiet.",),
}
OBSERVED = [
    field
    for field in VALUES
    if field not in DESCRIPTIVE and not any(map(field.startswith, OBSERVED_ELSEWHERE.values()))
]
SHORT_FORMS = {
    "concurrency.overlap": "queue", "catchUp.mode": "none", "notify.to": ["y"], "after.jobs": ["y"],
    "schedule.cron": "7 * * * *", "task.celery.name": "c.d",
}  # fmt: skip


def canonical(job: Any) -> Any:
    return parse_job(job).document()


def spellings(field: str) -> Iterator[Any]:
    """Yield the merge patches that set a field."""
    change, value = change_of(field), VALUES[field]
    yield change
    if field.endswith("Sec"):
        others = merge(change, nested(field, None))
        yield merge(others, nested(field.removesuffix("Sec"), f"{value}s"))


def celery_message(task: Any) -> Any:
    with Celery(broker="memory://", set_as_current=False) as app:
        messages: list[Any] = []
        producer: Any = PipelinedProducer(app)
        producer.publish = lambda body, **fields: messages.append((body, fields | {"reply_to": None}))
        CeleryRunner(Settings())._send_by_name(
            app, task, CLAIM.scheduled_at, {}, producer=producer, task_id="a"
        )
    return messages


def http_request(task: Any) -> Any:
    requests = Requests(task, CLAIM, keys=(), callback={}, secrets=SECRETS)
    grant = requests.grant
    return (
        requests.request(requests.first, target_of(requests.first.url)),
        grant,
        grant and grant.client_secret,
    )


INPUTS: dict[str, Callable[[Any], Any]] = {
    "http": http_request,
    "celery": celery_message,
    "command": lambda task: _program(task, pwd.getpwuid(0), [], SECRETS),
    "docker": lambda task: spec.container_config(
        CLAIM, task, task.image, spec.host_config(task, {}, 8), SECRETS
    ),
    "kubernetes": lambda task: job_manifest(CLAIM, task.template),
    "workflow": lambda task: _first_event(replace(CLAIM, task={"workflow": task.model_dump()}, deaths=1)),
}


def input_of(job: Any) -> str:
    """Return what the runner of a job's task passes to the target."""
    task = Task.model_validate(fill_task(canonical(job)["task"], CLAIM.template_values()))
    return repr(INPUTS[task.kind](getattr(task, task.kind)))


def retries_of(job: Any) -> Any:
    """Return the backoffs after the failures that a job's kind of task can have."""
    document = parse_job(job)
    kind, failures = document.task.kind, [Failure(reason=Reason.RAISED)]
    if kind == "workflow" and not has_attempts(document.document()["task"][kind]):
        return None
    if kind in ("http", "notice"):
        failures += [Failure(reason=Reason.HTTP_STATUS, http_status=404)]
    elif kind not in ("celery", "workflow"):
        failures += [Failure(reason=Reason.EXIT_CODE, exit_code=3)]
    return [
        decide_retry(document.retry_policy, number, failure, 0.5)
        for number, failure in product(range(1, 5), failures)
    ]


def is_reported(job: Any) -> bool:
    try:
        return bool(job_warnings(canonical(job)))
    except InvalidError:
        return True


def test_every_field_has_a_value() -> None:
    assert fields_of(SCHEMA) == VALUES.keys() | WITHOUT_VALUE
    assert {
        field.rpartition(".")[2] for field, value in VALUES.items() if isinstance(value, dict)
    } <= FREE_FIELDS


def test_named_tests_use_their_fields() -> None:
    for name, prefixes in OBSERVED_ELSEWHERE.items():
        path = Path(__file__).parents[1] / name
        text = "".join(file.read_text() for file in (path.rglob("*.py") if path.is_dir() else [path]))
        names = {
            field.rpartition(".")[2].removesuffix("Sec") for field in VALUES if field.startswith(prefixes)
        }
        assert [name for name in names if name not in text and to_snake(name) not in text] == [], path


@pytest.mark.parametrize("field", VALUES)
def test_field_means_the_same_in_jobs_patches_and_defaults(field: str) -> None:
    base = base_job(field)
    job = merge(base, change_of(field))
    expected, without_field = canonical(job), merge(job, nested(field, None))
    assert expected != canonical(base)
    for change in spellings(field):
        assert canonical(merge(base, change)) == expected
        assert canonical(merge_job(canonical(base), change)) == expected
        assert canonical(with_defaults(merge({}, change), without_field)) == expected
        assert canonical(with_defaults(merge({}, change), job)) == expected


@pytest.mark.parametrize("field", SHORT_FORMS)
def test_short_form_is_merged_with_its_neighbours(field: str) -> None:
    parent, top = field.rpartition(".")[0], field.partition(".")[0]
    short = {top: SHORT_FORMS[field]}
    for neighbour in (name for name in VALUES if name.rpartition(".")[0] == parent and name != field):
        other = change_of(neighbour)
        if other == nested(neighbour, VALUES[neighbour]):
            base = merge(base_job(field), {top: None})
            expected = canonical(base | merge(nested(field, SHORT_FORMS[field]), other))
            assert canonical(with_defaults(short, base | other)) == expected
            assert canonical(with_defaults(other, base | short)) == expected


@pytest.mark.parametrize("field", [field for field in OBSERVED if not field.startswith("retryPolicy.")])
def test_field_reaches_the_target_or_is_reported(field: str) -> None:
    base = base_job(field)
    job = merge(base, change_of(field))
    assert not is_reported(base)
    assert input_of(base) == input_of(base)
    assert (input_of(job) != input_of(base)) != is_reported(job)
    for placeholder in ("{{nominalDate}}", "{{runId}}", SECRET):
        value = map_texts(VALUES[field], lambda text, end=placeholder: text + end * text.endswith("x"))  # type: ignore[misc]
        job = merge(base, change_of(field, value))
        assert is_reported(job) or placeholder not in input_of(job)


@pytest.mark.parametrize("kind", KINDS)
def test_retry_option_changes_the_retries_or_is_reported(kind: str) -> None:
    for field, attempts in product(OBSERVED, ({}, {"maxAttempts": 1}, {"maxAttempts": 3})):
        # `total` also ends the first attempt.
        if field.startswith("retryPolicy.") and (
            field != "retryPolicy.totalSec" or attempts == {"maxAttempts": 3}
        ):
            base = base_job(field, kind) | {"retryPolicy": attempts}
            job, inherited = merge(base, change_of(field)), with_defaults(change_of(field), base)
            assert (retries_of(job) != retries_of(base)) != is_reported(job), job
            if kind != "notice" and not attempts:
                assert (retries_of(inherited) != retries_of(base)) != is_reported(inherited), inherited


@pytest.mark.parametrize(
    ("kind", "field", "value", "code"),
    [
        ("celery", "concurrency", "skip", "no_effect"),
        ("celery", "timeout", "1h", "no_effect"),
        ("http", "notify", {"to": "x", "on": []}, "no_effect"),
        ("http", "notify", {"to": "x", "on": "breach"}, "no_effect"),
        (
            "docker",
            "task.docker",
            {"pull": "never", "registryAuth": {"username": "a", "password": SECRET}},
            "no_effect",
        ),
        ("notice", "task.notice.quiet", {"from": "07:00", "to": "07:00"}, "no_effect"),
        ("notice", "concurrency", "skip", "drops_runs"),
        ("function", "task.function.args", ["{{ nominal_date }}", "{{ .ID }}"], "not_replaced"),
    ],
)
def test_combination_without_effect_is_reported(kind: str, field: str, value: Any, code: str) -> None:
    job = canonical(merge(base_job("", kind), nested(field, value)))
    assert [warning.code for warning in job_warnings(job)] == [code]


def test_local_time_without_a_schedule_is_reported() -> None:
    task = {"function": {"name": "shop.close", "args": ["{{ nominalLocalTime }}"]}}
    (warning,) = job_warnings(canonical({"name": "a", "task": task}))
    assert "is in UTC" in warning.detail
    assert not job_warnings(canonical({"name": "a", "task": task, "schedule": "@daily"}))
