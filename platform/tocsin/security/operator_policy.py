"""Operator's policy file (`TOCSIN_POLICY_FILE`): permissions and quotas of teams. Strict, read once at start.

docker:
  default: {networks: [], maxMemory: 512Mi}
  teams:
    billing: {images: [registry.internal/billing/**], networks: [billing], root: true}
commands:
  teams:
    billing: [{pool: db-1, users: [postgres]}]
kubernetes:
  teams:
    billing: [{namespace: billing}]
quotas:
  contact: platform@example.com
  default: {runsAtOnce: 500, jobs: 10000, writesPerMinute: 600}
  teams:
    billing: {runsAtOnce: 2000}

API, nodes and workers read the same file: the API refuses requests that exceed it, a worker checks again before it
executes a run, and a node lets runs wait that exceed a quota. Without a file the strict built-in rules apply, and
there are no quotas.

Quotas that a team does not set are those of `default`. Teams are namespaces here.

Weakness: changes of the file take effect when a process starts.
"""

from __future__ import annotations

from functools import cached_property
from pathlib import Path

from pydantic import Field

from tocsin import yaml_strict
from tocsin.errors import InvalidError, Problem
from tocsin.model.duration import Document, Whole
from tocsin.model.problems import parse
from tocsin.model.tasks.command_task import CommandPolicy
from tocsin.model.tasks.docker_policy import DockerPolicy
from tocsin.model.tasks.kubernetes_task import KubernetesPolicy
from tocsin.yaml_strict import YamlError

FILE_BYTES = 4_194_304
_VARIABLE = "TOCSIN_POLICY_FILE"


class Quota(Document):
    """Limits of one team; missing numbers mean no limit."""

    runs_at_once: Whole | None = Field(None, ge=1, description="Maximum concurrent runs; further runs wait.")
    runs_per_minute: Whole | None = Field(
        None, ge=1, description="Maximum runs that start per minute; further runs wait."
    )
    jobs: Whole | None = Field(None, ge=0, description="Maximum number of jobs.")
    secrets: Whole | None = Field(None, ge=0, description="Maximum number of secrets.")
    payload_bytes: Whole | None = Field(
        None, ge=64, description="Maximum size of a job's task as JSON, in bytes."
    )
    output_bytes: Whole | None = Field(
        None, ge=0, description="Bytes of a run's output that are kept, if less than TOCSIN_OUTPUT_LIMIT."
    )
    reads_per_minute: Whole | None = Field(
        None, ge=1, description="Maximum read requests per minute to each API process."
    )
    writes_per_minute: Whole | None = Field(
        None, ge=1, description="Maximum other requests per minute to each API process."
    )


class QuotaPolicy(Document):
    """Quotas of all teams."""

    contact: str = Field(
        "the operator of tocsin",
        max_length=200,
        description="Contact for higher quotas.",
        examples=["platform@example.com"],
    )

    default: Quota = Field(default_factory=Quota, description="Quota of every team.")
    teams: dict[str, Quota] = Field(default_factory=dict, description="Quotas of single teams.")


class OperatorPolicy(Document):
    """Content of the policy file."""

    docker: DockerPolicy = Field(default_factory=DockerPolicy, description="Permissions of containers.")
    commands: CommandPolicy = Field(default_factory=CommandPolicy, description="Permissions of commands.")
    kubernetes: KubernetesPolicy = Field(
        default_factory=KubernetesPolicy, description="Permissions of Kubernetes Jobs."
    )
    quotas: QuotaPolicy = Field(default_factory=QuotaPolicy, description="Quotas of teams.")

    def quota_of(self, namespace: str) -> Quota:
        """Return the quota of a team."""
        return self._quotas.get(namespace, self.quotas.default)

    @cached_property
    def _quotas(self) -> dict[str, Quota]:
        """Return the quotas of teams with their own entry, completed from `default`."""
        entries = {
            name: own.model_dump(exclude_none=True, by_alias=False) for name, own in self.quotas.teams.items()
        }
        return {name: self.quotas.default.model_copy(update=own) for name, own in entries.items()}

    def output_limit(self, namespace: str, most: int) -> int:
        """Return how many bytes of a run's output to keep; `most` without a quota."""
        limit = self.quota_of(namespace).output_bytes
        return most if limit is None else min(limit, most)

    @property
    def teams_with_run_quota(self) -> tuple[str, ...]:
        """Return the teams with a quota of runs; `*` means all."""
        if _limits_runs(self.quotas.default):
            return ("*",)
        return tuple(name for name, quota in self.quotas.teams.items() if _limits_runs(quota))


def _limits_runs(quota: Quota) -> bool:
    return quota.runs_at_once is not None or quota.runs_per_minute is not None


def load_policy(path: str) -> OperatorPolicy:
    """Return the policy in this file, or the built-in one for an empty path. Raises InvalidError."""
    if not path:
        return OperatorPolicy()
    try:
        with Path(path).open("rb") as file:
            raw = file.read(FILE_BYTES + 1)
        if len(raw) > FILE_BYTES:
            raise _invalid("", f"{path} is larger than {FILE_BYTES} bytes", "shorten it")
        documents = yaml_strict.read(yaml_strict.decode(raw, path))
    except OSError as error:
        raise _invalid("", f"{path} cannot be read: {error.strerror}", "set it to a readable file") from None
    except YamlError as error:
        message = (
            f"{path} is not valid YAML: line {error.place.line}, column {error.place.column}: {error.problem}"
        )
        raise _invalid("", message, error.fix) from None
    if len(documents) > 1:
        raise _invalid("", f"{path} has {len(documents)} documents", "keep one, without `---`")
    try:
        return parse(OperatorPolicy, documents[0].value if documents else {})
    except InvalidError as error:
        problems = [
            Problem(pointer=f"{_VARIABLE}{p.pointer}", code=p.code, detail=f"{path}: {p.detail}", fix=p.fix)
            for p in error.problems
        ]
        raise InvalidError(problems) from None


def _invalid(at: str, detail: str, fix: str) -> InvalidError:
    return InvalidError([Problem(pointer=f"{_VARIABLE}{at}", code="policy_file", detail=detail, fix=fix)])
