"""Conversion of a task into the engine's container configuration. Pure.

Every setting that a container could use against its host is set here, independent of the engine's defaults: no
capabilities, no new privileges, no shared namespaces, a user other than root, a read-only root file system, and
limits for memory, CPUs, processes, logs and every writable directory.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from docker.types import LogConfig, Mount

from tocsin.ids import RunKey, parse_run_id
from tocsin.model.secret_reference import fill_secrets
from tocsin.model.tasks.docker_task import MEBI, DockerTask
from tocsin.store.attempts.records import Claimed
from tocsin_tasks.containers.secret_files import volume_of
from tocsin_tasks.execution.programs import run_variables

LABEL_RUN = "tocsin.run"
LABEL_ATTEMPT = "tocsin.attempt"
LABEL_TOKEN = "tocsin.token"
LABEL_JOB = "tocsin.job"
TMPFS_OPTIONS = "rw,nosuid,nodev,noexec,mode=1777"
IMAGE_VOLUME = 64 * MEBI  # size of the tmpfs that replaces each volume declared by the image
SHM = 16 * MEBI
LOG_FILES = 2
LOG_FILE_BYTES = 8 * MEBI
LOG_BYTES_PER_RESULT_BYTE = 4  # the engine adds about 30 bytes to each line


def name_of(key: RunKey) -> str:
    """Return the name of the run's container. All attempts share it, so only one container can exist."""
    return f"tocsin-{key}"


def run_of(labels: Mapping[str, str]) -> RunKey | None:
    """Return the run from a container's labels."""
    return parse_run_id(labels.get(LABEL_RUN, ""))


def attempt_of(labels: Mapping[str, str]) -> int:
    """Return the attempt that created the container; 0 if its label is invalid."""
    text = labels.get(LABEL_ATTEMPT, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 8 else 0


def labels_of(claimed: Claimed) -> dict[str, str]:
    """Return the labels that identify the run, and the lease under which the container was created."""
    lease = claimed.lease
    return {
        LABEL_RUN: str(lease.key),
        LABEL_ATTEMPT: str(lease.attempt),
        LABEL_TOKEN: str(lease.token),
        LABEL_JOB: claimed.job_name,
    }


def environment_of(claimed: Claimed, task: DockerTask, secrets: Mapping[str, str]) -> dict[str, str]:
    """Return the job's variables, and those that describe the run to the program."""
    return {name: fill_secrets(text, secrets) for name, text in task.env.items()} | run_variables(claimed)


def host_config(
    task: DockerTask, image_volumes: Mapping[str, Any], cpus: float, *, result_limit: int = 0
) -> dict[str, Any]:
    """Return the arguments of the SDK's `create_host_config`; `cpus` as in `Engine`.

    The engine refuses a CPU limit that it cannot apply, but ignores other such limits.

    `result_limit` is set if a workflow receives the output, which the engine must then keep whole. The log driver
    `json-file`, which log collectors read, would destroy a character that straddles a multiple of 16 KiB in its line.
    """
    replaced_paths = {*task.tmpfs, *(volume.path for volume in task.volumes)}
    sizes = {**{path: IMAGE_VOLUME for path in image_volumes if path not in replaced_paths}, **task.tmpfs}
    log_file_bytes = max(LOG_FILE_BYTES, LOG_BYTES_PER_RESULT_BYTE * result_limit)
    return {
        "privileged": False,
        "cap_drop": ["ALL"],
        "security_opt": ["no-new-privileges"],
        "read_only": task.read_only_root,
        "tmpfs": {path: f"{TMPFS_OPTIONS},size={size}" for path, size in sizes.items()},
        "mounts": [
            *(
                Mount(v.path, v.name, type="volume", read_only=v.read_only, no_copy=True)
                for v in task.volumes
            ),
            *([volume_of(task.user)] if task.secret_files else []),
        ],
        "network_mode": task.network,
        "ipc_mode": "private",
        "cgroupns": "private",
        "mem_limit": task.memory,
        "memswap_limit": task.memory,
        "shm_size": min(SHM, task.memory),
        "nano_cpus": round(min(task.cpus, cpus) * 1e9) or None,
        "pids_limit": task.pids,
        "init": True,  # forwards signals to the program and reaps orphans
        "log_config": LogConfig(
            type="local" if result_limit else "json-file",
            config={"max-size": str(log_file_bytes), "max-file": str(LOG_FILES), "compress": "false"},
        ),
        "restart_policy": {"Name": "no"},
    }


def container_config(
    claimed: Claimed, task: DockerTask, image: str, host: Any, secrets: Mapping[str, str]
) -> dict[str, Any]:
    """Return the arguments of the SDK's `create_container`.

    `image` is the engine's ID of the image, `host` the result of `create_host_config`.
    """
    return {
        "image": image,
        "name": name_of(claimed.lease.key),
        "entrypoint": list(task.command) if task.command is not None else None,
        # If the task replaces the command, the image's arguments belong to a different program.
        "command": list(task.args) if task.args is not None else [] if task.command is not None else None,
        "environment": environment_of(claimed, task, secrets),
        "working_dir": task.working_dir,
        "user": task.user,
        "labels": labels_of(claimed),
        "host_config": host,
        "healthcheck": {"test": ["NONE"]},
    }
