"""Task kind `docker`: one container. Options that no job may use have no field here, and are refused by name.

Options that the operator may allow (root, networks, volumes, more memory) have a field and are checked by
`docker_policy`.

A size is a text such as `256Mi`, or a number of bytes. Responses use the largest unit without a remainder.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from posixpath import normpath
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field, PlainSerializer, WithJsonSchema, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.errors import Problem
from tocsin.model.duration import Document, Flag, Seconds, Whole
from tocsin.model.secret_reference import check_references, refuse_references
from tocsin.model.tasks.environment import check_variables
from tocsin.model.tasks.http_credentials import Reference
from tocsin.model.tasks.http_credentials import Text as MayRefer
from tocsin.model.tasks.image import MAX_LENGTH, parse_image
from tocsin.model.tasks.task_advice import no_effect
from tocsin.model.tasks.task_model import Example, Fields, Submission, TaskModel

NOBODY = "65534:65534"
MEBI = 1 << 20
LEAST_MEMORY = 6 * MEBI  # minimum of the engine
_USER = re.compile(r"(\d{1,10})(?::(\d{1,10}))?")
_HIGHEST_ID = (1 << 32) - 2
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{1,127}")
_FILE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")
SECRETS_PATH = "/run/secrets"
_ARGUMENT_CHARS = 8192
_TOTAL_CHARS = 65_536  # of command, args and env together
_SYSTEM = ("/proc", "/sys", "/dev")
NEVER_NETWORKS = ("host", "bridge", "default", "nat", "ingress")
# Field names of Docker, Compose and Kubernetes that are never supported. Their error gives the reason instead of
# "unknown field".
_FORBIDDEN: dict[str, tuple[str, ...]] = {
    "a container is never privileged": ("privileged", "allowPrivilegeEscalation", "securityContext"),
    "a container has no capabilities": ("capAdd", "cap_add", "capabilities", "capDrop", "cap_drop"),
    "a container gets no devices": (
        "device",
        "devices",
        "gpus",
        "deviceRequests",
        "deviceCgroupRules",
        "device_cgroup_rules",
    ),
    "a container does not share namespaces with the host": (
        "pid",
        "pidMode",
        "hostPID",
        "ipc",
        "ipcMode",
        "hostIPC",
        "uts",
        "utsMode",
        "userns",
        "usernsMode",
        "cgroupns",
        "cgroupnsMode",
        "cgroupParent",
        "cgroup_parent",
        "hostNetwork",
        "networkMode",
        "network_mode",
        "hostUsers",
        "volumesFrom",
        "volumes_from",
    ),
    "host directories are never mounted": ("binds", "bind", "mounts", "hostPath", "tmpfsMounts"),
    "the security settings of a container are fixed": (
        "securityOpt",
        "security_opt",
        "seccomp",
        "apparmor",
        "selinux",
        "runtime",
        "sysctls",
        "ulimits",
        "oomKillDisable",
        "oom_kill_disable",
        "oomScoreAdj",
        "oom_score_adj",
        "groupAdd",
        "group_add",
    ),
    "a container publishes no ports and has no extra host names": (
        "ports",
        "publish",
        "portBindings",
        "publishAllPorts",
        "extraHosts",
        "extra_hosts",
        "dns",
        "links",
    ),
}
_REASONS = {name: reason for reason, names in _FORBIDDEN.items() for name in names}
_UNITS = {"": 1, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30}
_SIZE = re.compile(r"(\d{1,12})(Ki|Mi|Gi)?")
LARGEST = 1 << 44  # 16 TiB


def parse_size(value: Any) -> Any:
    """Return the size in bytes. Raises PydanticCustomError."""
    if isinstance(value, bool) or not isinstance(value, (int, str)):
        raise _invalid()
    match = _SIZE.fullmatch(str(value).strip())
    if match is None:
        raise _invalid()
    size = int(match[1]) * _UNITS[match[2] or ""]
    if size > LARGEST:
        raise _invalid()
    return size


def size_text(size: int) -> str:
    """Return the canonical text of a size."""
    unit = next(unit for unit in ("Gi", "Mi", "Ki", "") if size % _UNITS[unit] == 0)
    return f"{size // _UNITS[unit]}{unit}"


def _invalid() -> PydanticCustomError:
    return PydanticCustomError(
        "size", "this is not a valid size", {"fix": "use bytes, or a number with Ki, Mi or Gi such as 256Mi"}
    )


Size = Annotated[
    int,
    BeforeValidator(parse_size),
    PlainSerializer(size_text, return_type=str),
    WithJsonSchema(
        {
            "anyOf": [
                {"type": "string", "pattern": r"^\d{1,12}(Ki|Mi|Gi)?$"},
                {"type": "integer", "minimum": 0, "maximum": LARGEST},
            ],
            "examples": ["256Mi"],
        }
    ),
]


def _error(code: str, message: str, fix: str, **context: Any) -> PydanticCustomError:
    return PydanticCustomError(code, message, {"fix": fix, **context})


def container_path(value: Any) -> Any:
    """Return an absolute path in its shortest form, outside of system mounts. Raises PydanticCustomError."""
    if not isinstance(value, str):
        return value
    plain = normpath(value)
    is_invalid = (
        not value.startswith("/")
        or len(value) > 512
        or re.search(r"[\x00-\x1f\x7f:,]", value)
        or ".." in value.split("/")
        or plain in ("/", "//")
    )
    if is_invalid:
        raise _error(
            "docker_path", "this is not a valid path in a container", "use an absolute path such as /data"
        )
    plain = "/" + plain.lstrip("/")
    if plain in _SYSTEM or plain.startswith(tuple(f"{top}/" for top in _SYSTEM)):
        raise _error("docker_path_system", f"{plain[:80]} belongs to the system", "choose another path")
    return plain


def _user(value: Any) -> Any:
    """Return `uid:gid`. The group defaults to the user's number, because the engine would default to root's."""
    match = _USER.fullmatch(str(value)) if isinstance(value, (int, str)) and value is not True else None
    ids = [int(text) for text in match.groups() if text] if match else []
    if not ids or max(ids) > _HIGHEST_ID:
        raise _error(
            "docker_user",
            "the user is not a number; a name could mean root in the image",
            'write "1000" or "1000:1000"',
        )
    return f"{ids[0]}:{ids[-1]}"


Path = Annotated[str, BeforeValidator(container_path)]


class VolumeMount(Document):
    """Named volume of the engine, which the operator's policy must allow."""

    name: str = Field(max_length=128, description="Name of the volume.", examples=["reports"])
    path: Path = Field(description="Mount point.", examples=["/data"])
    read_only: Flag = Field(True, description="Whether the volume is read-only.")

    @model_validator(mode="before")
    @classmethod
    def _no_short_form(cls, value: Any) -> Any:
        if isinstance(value, str):
            raise _error("docker_volume", "a volume must be an object", "write {name: …, path: …}")
        return value

    @field_validator("name")
    @classmethod
    def _named(cls, name: str) -> str:
        if "/" in name or name.startswith("."):
            raise _error(
                "docker_host_path",
                "host directories are never mounted",
                "use a volume that the operator's policy allows",
            )
        if not _NAME.fullmatch(name):
            raise _error(
                "docker_volume", "this is not a valid volume name", "use letters, digits, `_`, `.` and `-`"
            )
        return name


Text = Annotated[str, Field(max_length=_ARGUMENT_CHARS)]


class RegistryAuth(Document):
    """Credentials for the image's registry."""

    username: MayRefer = Field(description="User name; may contain ${secret:NAME}.")
    password: Reference = Field(description="Password or token: ${secret:NAME}.")


Words = Annotated[tuple[Text, ...] | None, Field(max_length=256)]


class DockerTask(TaskModel):
    """Container. It succeeds with exit code 0 within the job's timeout."""

    example = Example(4, "Container", {"image": "example/reports:1", "command": ["build"]})

    image: str = Field(
        min_length=1,
        max_length=MAX_LENGTH,
        description="Image with its tag or digest.",
        examples=["registry.internal/billing/close:1.4"],
    )
    command: Words = Field(
        None, description="Entry point with its fixed arguments. Default: that of the image."
    )
    args: Words = Field(None, description="Arguments of the program. Default: those of the image.")
    env: dict[str, Text] = Field(
        default_factory=dict,
        max_length=128,
        description="Environment variables; their values may contain ${secret:NAME}.",
    )
    secret_files: dict[str, Text] = Field(
        default_factory=dict,
        max_length=32,
        description="Contents of files in /run/secrets by file name, kept in memory only; may contain "
        "${secret:NAME}.",
    )
    working_dir: Path | None = Field(None, description="Working directory. Default: that of the image.")
    user: Annotated[str, BeforeValidator(_user)] = Field(
        NOBODY, description="`uid` or `uid:gid` as numbers; root only if the operator's policy allows it."
    )
    memory: Size = Field(256 * MEBI, ge=LEAST_MEMORY, description="Memory including swap: `256Mi`.")
    cpus: float = Field(1.0, ge=0.01, le=512, allow_inf_nan=False, description="CPUs: `0.5`.")
    pids: Whole = Field(64, ge=4, le=32_768, description="Maximum number of processes and threads.")
    tmpfs: dict[Path, Size] = Field(
        default_factory=lambda: {"/tmp": 64 * MEBI},
        max_length=16,
        description="Writable directories in memory, with their sizes, which count as memory.",
    )
    network: str = Field(
        "none", max_length=128, description="`none`, or a network that the operator's policy allows."
    )
    volumes: tuple[VolumeMount, ...] = Field((), max_length=16, description="Named volumes to mount.")
    read_only_root: Flag = Field(True, description="Whether the root file system is read-only.")
    pull: Literal["never", "missing", "always"] = Field(
        "missing", description="When to pull the image: `never`, if it is `missing`, or `always`."
    )
    registry_auth: RegistryAuth | None = Field(
        None, description="Credentials to pull the image. Default: the worker's Docker configuration."
    )
    stop_grace_sec: Seconds = Field(
        10.0, ge=0, le=300, description="Time between the stop signal and killing the container."
    )

    @model_validator(mode="before")
    @classmethod
    def _check_forbidden_fields(cls, value: Any) -> Any:
        forbidden = (
            next((name for name in value if name in _REASONS), None) if isinstance(value, dict) else None
        )
        if forbidden is not None:
            raise _error(
                "docker_forbidden",
                "{reason}",
                f"remove {forbidden}",
                reason=_REASONS[forbidden],
                at=forbidden,
            )
        return value

    @field_validator("image")
    @classmethod
    def _check_image(cls, image: str) -> str:
        if parse_image(image) is None:
            raise _error(
                "docker_image",
                "this is not a valid image name",
                "write it as in registry.internal/team/app:1.4",
            )
        return image

    @field_validator("network")
    @classmethod
    def _check_network(cls, network: str) -> str:
        if network in NEVER_NETWORKS:
            raise _error(
                "docker_network_shared",
                "the network {network} is shared with the host or with all containers",
                "use none, or a network that the operator's policy allows",
                network=network,
            )
        if not _NAME.fullmatch(network):
            raise _error(
                "docker_network", "this is not a valid network name", "use none, or the name of a network"
            )
        return network

    @field_validator("env")
    @classmethod
    def _variables(cls, env: dict[str, str]) -> dict[str, str]:
        return check_variables(env, "docker")

    @field_validator("command", "args")
    @classmethod
    def _no_secrets(cls, arguments: Any) -> Any:
        refuse_references(arguments, "command lines", "put it into env or secretFiles, and read it there")
        return arguments

    @field_validator("secret_files")
    @classmethod
    def _files(cls, files: dict[str, str]) -> dict[str, str]:
        for name, text in files.items():
            if not _FILE.fullmatch(name):
                raise _error(
                    "docker_secret_file",
                    "{name} is not a valid file name",
                    "use letters, digits, `_`, `.` and `-`, a letter or digit first",
                    name=name[:80],
                )
            check_references(text, at=name)
        return files

    @model_validator(mode="after")
    def _check_characters(self) -> DockerTask:
        texts = [*(self.command or ()), *(self.args or ()), *self.env, *self.env.values()]
        if any("\x00" in text for text in texts) or sum(map(len, texts)) > _TOTAL_CHARS:
            raise _error(
                "docker_words",
                "command, args and env contain NUL, or more than 65536 characters in total",
                "shorten them, or put the data into the image or a volume",
            )
        paths = [*self.tmpfs, *(volume.path for volume in self.volumes)]
        paths += [SECRETS_PATH] if self.secret_files else []
        duplicate = next((path for path in paths if paths.count(path) > 1), None)
        if duplicate is not None:
            raise _error("docker_path_twice", "{path} is mounted twice", "keep one of them", path=duplicate)
        return self

    def refusals(self, submission: Submission) -> list[Problem]:
        return list(
            submission.settings.policy.docker.violations(self, submission.namespace, submission.owner)
        )

    @classmethod
    def warnings(cls, job: Fields, task: Fields) -> Iterator[Problem]:
        if task["registryAuth"] and task["pull"] == "never":
            yield no_effect("task/docker/registryAuth", "with pull: never", "remove one of them")
