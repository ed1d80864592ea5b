"""Operator's policy for containers, and the check of a task against it. Pure.

The policy has a `default` for all teams and entries for single teams, which override the fields that they set. Other
fields are as in BUILT_IN: any image, no network, no volume, no root, a read-only root file system. A team is the
namespace of the token; the job's `owner` is a free text and grants nothing.

Options that no policy can allow (privileges, capabilities, devices, the host's paths and namespaces) are missing
here, because the task has no field for them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from pydantic import Field, field_validator
from pydantic_core import PydanticCustomError

from tocsin.errors import Problem
from tocsin.model.duration import Document
from tocsin.model.tasks.docker_task import MEBI, NEVER_NETWORKS, DockerTask, Size, size_text
from tocsin.model.tasks.image import matches, parse_image, pattern_fault


class AllowedVolume(Document):
    """Volume that may be mounted."""

    name: str = Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9_.-]{1,127}$", description="Name of the volume.")
    read_only: bool = Field(True, description="Whether it may only be mounted read-only.")


class DockerRules(Document):
    """Permissions of a team. Omitted fields use the entry `default`, or the built-in value."""

    images: tuple[str, ...] | None = Field(None, max_length=1000, description="Allowed images, as patterns.")
    networks: tuple[str, ...] | None = Field(
        None, max_length=100, description="Allowed networks in addition to `none`."
    )
    volumes: tuple[AllowedVolume, ...] | None = Field(None, max_length=1000, description="Allowed volumes.")
    max_memory: Size | None = Field(None, description="Maximum memory of a container.")
    max_cpus: float | None = Field(None, gt=0, le=512, description="Maximum CPUs of a container.")
    max_pids: int | None = Field(None, ge=4, le=32_768, description="Maximum processes of a container.")
    max_tmpfs: Size | None = Field(None, description="Maximum total tmpfs size of a container.")
    root: bool | None = Field(None, description="Whether containers may run as root.")
    writable_root: bool | None = Field(None, description="Whether the root file system may be writable.")

    @field_validator("images")
    @classmethod
    def _patterns(cls, patterns: tuple[str, ...] | None) -> tuple[str, ...] | None:
        for pattern in patterns or ():
            if fault := pattern_fault(pattern):
                raise PydanticCustomError(
                    "policy_image",
                    "{pattern} is not a valid image pattern: {fault}",
                    {
                        "pattern": pattern[:200],
                        "fault": fault,
                        "fix": "write the registry and a path, such as docker.io/library/* or registry.internal/**",
                    },
                )
        return patterns

    @field_validator("networks")
    @classmethod
    def _own_networks(cls, networks: tuple[str, ...] | None) -> tuple[str, ...] | None:
        for network in networks or ():
            if network in NEVER_NETWORKS or ":" in network:
                raise PydanticCustomError(
                    "policy_network",
                    "the network {network} cannot be allowed: it is shared with the host or with all containers",
                    {"network": network[:200], "fix": "create a separate network and use that"},
                )
        return networks


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """Complete permissions of a team. Sizes are in bytes."""

    images: tuple[str, ...] = ("**",)
    networks: tuple[str, ...] = ()
    volumes: tuple[AllowedVolume, ...] = ()
    max_memory: int = 1024 * MEBI
    max_cpus: float = 2.0
    max_pids: int = 256
    max_tmpfs: int = 256 * MEBI
    root: bool = False
    writable_root: bool = False


BUILT_IN = Rules()


class DockerPolicy(Document):
    """Container section of the operator's policy."""

    default: DockerRules = Field(default_factory=DockerRules, description="Permissions of every team.")
    teams: dict[str, DockerRules] = Field(
        default_factory=dict, max_length=10_000, description="Permissions by team."
    )

    def violations(self, task: DockerTask, team: str, owner: str) -> list[Problem]:
        """Return what the task requests beyond the team's permissions, with the allowed values."""
        problems = _check(self.rules(team), task, team)
        if owner == team or owner not in self.teams:
            return problems
        # Until release 0.1.0, entries referred to the owner.
        hint = (
            f"; `docker.teams.{owner}` of the policy file does not apply: write it as `docker.teams.{team}`"
        )
        return [replace(problem, fix=problem.fix + hint) for problem in problems]

    def rules(self, team: str) -> Rules:
        """Return the permissions of this team."""
        rules = BUILT_IN
        for entry in (self.default, self.teams.get(team, DockerRules())):
            values = {name: getattr(entry, name) for name in DockerRules.model_fields}
            rules = replace(rules, **{name: value for name, value in values.items() if value is not None})
        return rules


def _check(rules: Rules, task: DockerTask, team: str) -> list[Problem]:
    return [
        Problem(
            pointer=f"#/task/docker/{field}", code=f"policy_{code}", detail=f"{detail} for {team}", fix=fix
        )
        for field, code, detail, fix in (
            *_check_resources(rules, task),
            *_check_sizes(rules, task),
            *_check_rights(rules, task),
        )
    ]


_Violations = Iterator[tuple[str, str, str, str]]  # field, code, detail, fix


def _check_resources(rules: Rules, task: DockerTask) -> _Violations:
    image = parse_image(task.image)
    if image is None or not any(matches(pattern, image) for pattern in rules.images):
        name = image.reference if image else task.image
        yield (
            "image",
            "image",
            f"the operator's policy does not allow the image {name}",
            _one_of(rules.images),
        )
    if task.network != "none" and task.network not in rules.networks:
        detail = f"the operator's policy does not allow the network {task.network}"
        yield "network", "network", detail, _one_of(("none", *rules.networks))
    for number, volume in enumerate(task.volumes):
        allowed = next((v for v in rules.volumes if v.name == volume.name), None)
        if allowed is None:
            detail = f"the operator's policy does not allow the volume {volume.name}"
            yield f"volumes/{number}/name", "volume", detail, _one_of(tuple(v.name for v in rules.volumes))
        elif allowed.read_only and not volume.read_only:
            detail = f"the operator's policy allows the volume {volume.name} only read-only"
            yield f"volumes/{number}/readOnly", "volume_write", detail, "set readOnly: true"


def _check_sizes(rules: Rules, task: DockerTask) -> _Violations:
    tmpfs = sum(task.tmpfs.values())
    for field, requested, limit, text in (
        ("memory", task.memory, rules.max_memory, size_text(rules.max_memory)),
        ("cpus", task.cpus, rules.max_cpus, f"{rules.max_cpus:g}"),
        ("pids", task.pids, rules.max_pids, str(rules.max_pids)),
        ("tmpfs", tmpfs, rules.max_tmpfs, f"{size_text(rules.max_tmpfs)} together"),
    ):
        if requested > limit:
            detail = f"{field} is more than the operator's policy allows"
            yield field, field, detail, f"request at most {text}"


def _check_rights(rules: Rules, task: DockerTask) -> _Violations:
    if not rules.root and "0" in task.user.split(":"):
        detail = "the operator's policy does not allow root, as user or group,"
        yield "user", "root", detail, 'use another number, such as "65534"'
    if not rules.writable_root and not task.read_only_root:
        detail = "the operator's policy does not allow a writable root file system"
        yield (
            "readOnlyRoot",
            "writable_root",
            detail,
            "set readOnlyRoot: true, and write to a tmpfs or a volume",
        )


def _one_of(names: tuple[str, ...]) -> str:
    if not names:
        return "leave it out, or ask the operator to allow it"
    shown = ", ".join(names[:5]) + (" or another allowed one" if len(names) > 5 else "")
    return f"use {shown}, or ask the operator to allow it"
