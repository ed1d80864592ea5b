"""Admission of jobs: the rules that a valid job document must also fulfil when a caller creates or changes it.

`check_job` has two parts. A patch calls them separately, because its task is only complete in the transaction that
merges it. The start of a workflow needs only `check_task`.

The operator's policies are those of the API's own process. Workers check containers and addresses again before each
call, with theirs. Of HTTP targets, only IP addresses and `localhost` are checked here; workers resolve host names.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from pydantic import ValidationError

from tocsin.errors import InvalidError, Problem
from tocsin.ids import partition_of_name
from tocsin.model.job import NAME_PATTERN, After, JobDocument
from tocsin.model.notice import NoticeTask
from tocsin.store import features, jobs
from tocsin.store.dependencies.uses import check_circle
from tocsin.store.jobs import JobRef
from tocsin_api.http.request import Call
from tocsin_api.http.responses import invalid
from tocsin_api.routes import quotas
from tocsin_api.routes.secrets import check_secrets


def check_job(call: Call, doc: JobDocument) -> None:
    """Check a new or replaced job. Raises InvalidError, and ApiError for an exceeded quota."""
    check_task(call, doc)
    ref = JobRef(
        partition=partition_of_name(call.namespace, doc.name), namespace=call.namespace, name=doc.name
    )
    check_fields(call, ref, doc.document())


def check_fields(call: Call, ref: JobRef, fields: Mapping[str, Any]) -> None:
    """Check what the fields of a document or a merge patch refer to. Raises InvalidError.

    Invalid values in a patch are skipped: they are reported when the merged document is validated.
    """
    for channel in channels_in(fields):
        _check_channel_name(channel)
    check_secrets(call, fields.get("task"))
    check_features(call, fields, ref.partition)
    if upstream := upstream_in(fields):
        name = ref.name or call.transaction(ref.partition, lambda conn: jobs.get(conn, ref)).name
        check_circle(call.settings.shards, call.namespace, name, upstream)


def channels_in(fields: Mapping[str, Any]) -> Sequence[str]:
    """Return the channels that a document or a merge patch names."""
    notify = fields.get("notify")
    names = notify.get("to") if isinstance(notify, dict) else notify
    listed = names if isinstance(names, list) else [names]
    return [name for name in listed if isinstance(name, str)][:10]


def _check_channel_name(name: str) -> None:
    """Refuse a name that no job can have. The model accepts it, because stored jobs may contain one."""
    if re.fullmatch(NAME_PATTERN, name):
        return
    subject, fix = repr(name[:80]), "write the name of a channel: up to 128 letters, digits, dots, - and _"
    if "://" in name:  # not repeated: the URL of a webhook is a credential
        subject, fix = (
            "a URL",
            "create a channel with the task {notice: {webhook: URL}}, and write its name here",
        )
    elif "@" in name:
        fix = "create a channel with the task {notice: {email: ADDRESS}}, and write its name here"
    detail = f"{subject} is not a valid name of a channel"
    raise invalid("#/notify/to", "channel_name", detail, fix)


def upstream_in(fields: Mapping[str, Any]) -> Sequence[str]:
    """Return the upstream jobs that a document or a merge patch names."""
    try:
        return After.model_validate(fields["after"]).jobs if fields.get("after") else ()
    except ValidationError:
        return ()


def check_features(call: Call, document: Any, partition: int) -> None:
    """Refuse a job document or a patch with features that a live process does not know yet. Raises InvalidError."""
    if not isinstance(document, Mapping):
        return
    problems = []
    for feature in features.used(document):
        in_partition = None if feature.role == "worker" else partition
        shard = None if in_partition is None else call.settings.shards.shard_of(partition)
        if problem := call.once((feature, shard), partial(_older_process, call, feature, in_partition)):
            problems.append(problem)
    if problems:
        raise InvalidError(problems)


def _older_process(call: Call, feature: features.Feature, partition: int | None) -> Problem | None:
    find = partial(features.older_process, feature=feature)
    return call.first_shard(find) if partition is None else call.transaction(partition, find)


def check_task(call: Call, doc: JobDocument) -> None:
    """Check a job's task without the database. Raises InvalidError, and ApiError for an exceeded quota."""
    policy, task = call.settings.policy, doc.task
    if task.docker is not None and (
        problems := policy.docker.violations(task.docker, call.namespace, doc.owner)
    ):
        raise InvalidError(problems)
    if task.command is not None:
        user = task.command.user  # a worker also knows aliases of root, and its own user
        if problem := policy.commands.violation(
            call.namespace, [doc.pool], user, is_privileged=user == "root"
        ):
            raise InvalidError([problem])
    if task.kubernetes is not None:
        own_namespace = call.settings.kubernetes_own_namespace
        if problem := policy.kubernetes.violation(call.namespace, task.kubernetes.namespace, own_namespace):
            raise InvalidError([problem])
    if task.http is not None and (refusal := call.settings.egress.refused_url(task.http.url)):
        detail, fix = refusal
        raise invalid("#/task/http/url", "target_refused", detail, fix)
    if task.notice is not None:
        _check_recipients(call, task.notice)
    quotas.check_payload(call, doc)


def _check_recipients(call: Call, task: NoticeTask) -> None:
    """Refuse e-mail addresses that are not allowed, or that the model only accepts for stored channels."""
    pointer = "#/task/notice/email"
    for address in task.email or ():
        if len(address) > 254 or not all(address.partition("@")[0].split(".")):
            detail, fix = f"{address[:80]!r} is not a valid e-mail address", "write it like team@example.com"
            raise invalid(pointer, "mail_address", detail, fix)
    if refused := set(task.domains) - call.settings.allowed_mail_domains:
        detail = f"mail to {', '.join(sorted(refused))} is not allowed"
        fix = "use an address in an allowed domain, or ask the operator to add it to TOCSIN_MAIL_DOMAINS"
        raise invalid(pointer, "mail_domain", detail, fix)
