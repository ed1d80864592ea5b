"""`tocsin import cronjob`: schedules, policies, and the forms of the input."""

from __future__ import annotations

import json

import pytest
import yaml

from tocsin.security.operator_policy import OperatorPolicy

POD = {"spec": {"containers": [{"name": "main", "image": "close:1"}], "restartPolicy": "OnFailure"}}


def cronjob(name="close", job=None, **spec):
    return {
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": name, "namespace": "billing"},
        "spec": {"schedule": "0 4 * * *", "jobTemplate": {"spec": {"template": POD, **(job or {})}}, **spec},
    }


@pytest.mark.parametrize(
    ("schedule", "expected"),
    [
        ("0 4 */2 * 1", {"cron": "0 4 1-31/2 * 1"}),
        ("0 4 13 * */2", {"cron": "0 4 13 * 0-6/2"}),
        ("0 4 */2 * */3", {"cron": "0 4 1-31/2 * 0-6/3"}),
        ("0 4 */40 * 1", {"cron": "0 4 1 * 1"}),
        ("0 4 */1 * 1", {"cron": "0 4 * * 1"}),
        ("0 4 */2 * ?", {"cron": "0 4 */2 * *"}),
        ("5/15 */24 * * *", {"cron": "5-59/15 0 * * *"}),
        ("CRON_TZ=Asia/Tokyo 0 4 * * *", {"cron": "0 4 * * *", "timeZone": "Asia/Tokyo"}),
        ("TZ=Asia/Tokyo @daily", {"cron": "0 0 * * *", "timeZone": "Asia/Tokyo"}),
        ("@every 1h30m", {"everySec": 5400}),
    ],
)
def test_schedule_keeps_the_meaning_of_kubernetes(schedule, expected, run_import):
    report = run_import("cronjob", text=yaml.dump(cronjob(schedule=schedule)))
    assert report.results == ["imported"]
    assert expected.items() <= report.jobs[0].document()["schedule"].items()


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({}, ("allow", "latest", 600)),
        ({"concurrencyPolicy": "Replace"}, ("cancel_running", "latest", 600)),
        ({"concurrencyPolicy": "Forbid"}, ("queue_one", "latest", 600)),
        ({"concurrencyPolicy": "Forbid", "startingDeadlineSeconds": 300}, ("skip", "none", 300)),
        ({"startingDeadlineSeconds": 0}, ("allow", "none", 10)),
    ],
)
def test_overlap_and_missed_times(spec, expected, run_import):
    [job] = run_import("cronjob", text=yaml.dump(cronjob(**spec))).jobs
    assert (job.concurrency.overlap, job.catch_up.mode, job.catch_up.window_sec) == expected


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({}, (7, None, 86_400, "imported")),
        ({"backoffLimit": 0, "activeDeadlineSeconds": 900}, (1, 900, 900, "imported")),
        ({"activeDeadlineSeconds": 100_000}, (7, 100_000, 86_400, "changed")),
        ({"backoffLimit": 1000}, (100, None, 86_400, "changed")),
    ],
)
def test_attempts_and_time_limits(limits, expected, run_import):
    report = run_import("cronjob", text=yaml.dump(cronjob(job=limits)))
    [job] = report.jobs
    assert (
        job.retry_policy.max_attempts,
        job.retry_policy.total_sec,
        job.timeout_sec,
        *report.results,
    ) == expected


def test_time_in_a_clock_change_is_noted(run_import):
    report = run_import("cronjob", "--tz", "Europe/Berlin", text=yaml.dump(cronjob(schedule="30 2 * * *")))
    assert report.results == ["changed"]
    assert "Kubernetes skips or repeats" in report.details[0]


def test_linked_job_has_no_template_and_the_policy_allows_it(run_import):
    report = run_import("cronjob", "--linked", "--namespace", "other", text=yaml.dump(cronjob()))
    task = report.jobs[0].task.kubernetes
    assert (report.jobs[0].name, task.namespace, task.cron_job, task.template) == (
        "billing.close",
        "billing",
        "close",
        None,
    )
    policy = OperatorPolicy.model_validate(yaml.safe_load(report.err.partition("\n")[2]))
    assert policy.kubernetes.violation("default", "billing", "tocsin") is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("document", "reason"),
    [
        (cronjob(job={"parallelism": 2}), "parallelism is 2"),
        (cronjob(job={"completions": 3}), "completions is 3"),
        (cronjob(job={"podFailurePolicy": {"rules": []}}), "podFailurePolicy"),
        (cronjob(job={"backoffLimit": "3"}), "backoffLimit must be a whole number"),
        (cronjob(job={"template": {"spec": {"containers": 1}}}), "not a pod template"),
        (cronjob(jobTemplate=[]), "template is missing"),
        (cronjob(concurrencyPolicy="forbid"), "unknown concurrencyPolicy"),
        (cronjob(schedule="0 0 4 * * *"), "neither five fields"),
        (cronjob(timeZone="Europe/Berln"), "Europe/Berlin"),
        (cronjob(schedule="{{ .Values.schedule }}"), "helm template"),
        (cronjob() | {"metadata": {"name": "close"}}, "pass --namespace"),
        (cronjob("first"), "already became the job billing.first"),
        ("kind: CronJob\nmetadata:\n  name: {{ .Release.Name }}\n", "helm template"),
        ("apiVersion:\xa0batch/v1\nkind: CronJob\n", "no-break space"),
        ("a: &a [*a, *a]\n", "more than 2,000,000 values"),
        ("a: " + "[" * 2000 + "\n", "not valid YAML"),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_refused_document_does_not_stop_the_others(document, reason, run_import):
    text = document if isinstance(document, str) else yaml.dump(document)
    report = run_import(
        "cronjob", text="---\n".join([yaml.dump(cronjob("first")), text, yaml.dump(cronjob("last"))])
    )
    assert (report.code, report.results) == (1, ["imported", "refused", "imported"])
    assert reason in report.details[1]


@pytest.mark.parametrize("dump", [yaml.dump, lambda value: json.dumps(value, indent="\t")])
def test_items_of_a_list_are_entries(dump, run_import):
    items = [cronjob("a"), {"kind": "Service"}, cronjob("b") | {"apiVersion": "batch/v1beta1"}]
    report = run_import("cronjob", text=dump({"kind": "List", "items": items}))
    assert (report.code, report.results) == (0, ["imported", "skipped", "imported"])


def test_scalars_are_read_as_by_kubectl(run_import):
    values = "[0440, 0o440, yes, 2026-01-02, 12:30, '1e3', '${env:A}', '${secret:a}', '{{ .name }}', {1: =}]"
    pod = {"spec": POD["spec"] | {"values": "VALUES"}}
    text = yaml.dump(cronjob(job={"template": pod})).replace("VALUES", values)
    assert run_import("cronjob", text=text).jobs[0].task.kubernetes.template["spec"]["values"] == [
        288, 288, True, "2026-01-02", "12:30", "1e3", "${env:A}", "$${secret:a}", "{{ .name }}", {"1": "="},
    ]  # fmt: skip
