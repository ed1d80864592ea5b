"""Task kind `kubernetes`: a Job for each attempt, and the operator's policy; see docs/guides/kubernetes-jobs.md."""

from __future__ import annotations

import re
from typing import Any

from pydantic import Field, JsonValue, ValidationInfo, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.errors import Problem
from tocsin.model.duration import Document, Flag, Seconds
from tocsin.model.secret_reference import refuse_references
from tocsin.model.tasks.task_model import Example, Submission, TaskModel

_LABEL = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"  # RFC 1123
_NAMES = {"namespace": re.compile(_LABEL), "cron_job": re.compile(rf"{_LABEL}(\.{_LABEL})*")}


class KubernetesTask(TaskModel):
    """Kubernetes Job with one pod. It succeeds when its containers exit with code 0 within the job's timeout."""

    example = Example(
        5,
        "Kubernetes Job",
        {
            "namespace": "reports",
            "template": {"spec": {"containers": [{"name": "main", "image": "example/reports:1"}]}},
        },
    )

    namespace: str = Field(
        description="Namespace in the cluster, which the operator's policy must allow.", examples=["billing"]
    )
    template: dict[str, JsonValue] | None = Field(
        None, description="Pod template, with `spec` and optionally `metadata`."
    )
    cron_job: str | None = Field(
        None,
        max_length=52,
        description="Instead of `template`: name of a suspended CronJob, whose pod template is read at each attempt.",
    )
    start_timeout_sec: Seconds = Field(
        600.0, ge=1, le=86_400, description="Time for which the pod may wait for a node, image or Secret."
    )

    @field_validator("namespace", "cron_job")
    @classmethod
    def _check_name(cls, name: str | None, info: ValidationInfo) -> str | None:
        if name is not None and not _NAMES[str(info.field_name)].fullmatch(name):
            context = {"name": repr(name[:80]), "fix": "use lower-case letters, digits and `-`"}
            raise PydanticCustomError("kubernetes_name", "{name} is not a valid name in Kubernetes", context)
        return name

    @field_validator("template")
    @classmethod
    def _check_template(cls, template: dict[str, Any] | None) -> dict[str, Any] | None:
        if template is not None and not _is_pod_template(template):
            fix = "write {spec: {containers: [{name: main, image: IMAGE}]}}, like spec.template of a Job"
            raise PydanticCustomError("kubernetes_template", "this is not a pod template", {"fix": fix})
        refuse_references(template, "pod templates", "use a Secret of the cluster, with envFrom or a volume")
        return template

    @model_validator(mode="after")
    def _one_source(self) -> KubernetesTask:
        if (self.template is None) == (self.cron_job is None):
            context = {"fix": "write template: {spec: …}, or cronJob: NAME"}
            raise PydanticCustomError("kubernetes_source", "either template or cronJob is required", context)
        return self

    def refusals(self, submission: Submission) -> list[Problem]:
        policy: KubernetesPolicy = submission.settings.policy.kubernetes
        own_namespace = submission.settings.kubernetes_own_namespace
        problem = policy.violation(submission.namespace, self.namespace, own_namespace)
        return [problem] if problem else []


def _is_pod_template(template: dict[str, Any]) -> bool:
    """Return whether the parts that tocsin reads or extends have the right types. The cluster checks the others."""
    spec = template.get("spec")
    metadata = template.get("metadata") or {}
    if not isinstance(spec, dict) or not isinstance(metadata, dict) or not spec.get("containers"):
        return False
    return isinstance(metadata.get("labels") or {}, dict) and all(
        _is_named_list(containers) and all(_is_named_list(item.get("env") or []) for item in containers)
        for containers in (spec["containers"], spec.get("initContainers") or [])
    )


def _is_named_list(items: Any) -> bool:
    return isinstance(items, list) and all(
        isinstance(item, dict) and isinstance(item.get("name"), str) for item in items
    )


class KubernetesGrant(Document):
    """Namespace in which a team may create Jobs, and thereby read all Secrets."""

    namespace: str = Field(description="Namespace in the cluster.")
    trusted: Flag = Field(
        False, description="Allow pod templates even if the namespace does not enforce Pod Security."
    )


class KubernetesPolicy(Document):
    """Permissions of Kubernetes Jobs. A team without an entry creates none."""

    teams: dict[str, tuple[KubernetesGrant, ...]] = Field(default_factory=dict, description="Grants by team.")

    def is_trusted(self, team: str, namespace: str) -> bool:
        """Return whether the team's pod templates need no Pod Security in the namespace."""
        return any(grant.trusted and grant.namespace == namespace for grant in self.teams.get(team, ()))

    def violation(self, team: str, namespace: str, own_namespace: str) -> Problem | None:
        """Return why the team may not create Jobs in the namespace; None if it may."""
        if namespace == own_namespace:
            detail = (
                f"tocsin itself runs in the namespace {namespace}, where a pod can read the data of all teams"
            )
            fix = "use another namespace"
        elif all(grant.namespace != namespace for grant in self.teams.get(team, ())):
            detail = f"team {team} may not create Kubernetes Jobs in the namespace {namespace}"
            entry = f"{{namespace: {namespace}}}"
            fix = f"ask the operator to add {entry} to kubernetes.teams.{team} in TOCSIN_POLICY_FILE"
        else:
            return None
        return Problem(
            pointer="#/task/kubernetes/namespace", code="kubernetes_policy", detail=detail, fix=fix
        )
