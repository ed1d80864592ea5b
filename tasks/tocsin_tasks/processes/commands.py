"""Runner of commands. The Unix user is the boundary between a team and the worker, so it is checked by uid."""

from __future__ import annotations

import asyncio
import os
import pwd
from collections.abc import Mapping
from typing import Any

from tocsin.model.secret_reference import fill_secrets
from tocsin.model.status import Reason
from tocsin.model.tasks.command_task import CommandTask
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import Outcome, failed
from tocsin_tasks.processes.supervision import ProcessRunner, Program

PATH = "/usr/bin:/bin"  # as under cron


class CommandRunner(ProcessRunner):
    """Runner of a worker with `--commands`."""

    async def run(self, attempt: Attempt) -> Outcome:
        """Execute one attempt. Raises nothing but cancellation."""
        claimed = attempt.claimed
        try:
            task = CommandTask.model_validate(claimed.task["command"])
        except ValueError as error:
            return failed(
                Reason.BAD_TASK, f"this worker cannot read the job's command ({type(error).__name__})"
            )
        account = await asyncio.to_thread(_account_of, task.user)  # the user database may be on the network
        is_privileged = account is not None and account[0].pw_uid in (0, os.geteuid())
        if problem := self.settings.policy.commands.violation(
            claimed.namespace, self.settings.pool_names, task.user, is_privileged=is_privileged
        ):
            return failed(Reason.REFUSED, problem.detail)
        if account is None:
            return failed(Reason.BAD_TASK, f"the user {task.user} does not exist on this host")
        user, groups = account
        if os.geteuid() not in (0, user.pw_uid):
            return failed(
                Reason.BAD_TASK, f"this worker is not root, so it cannot run commands as {task.user}"
            )
        program = _program(task, user, groups, attempt.secrets.values)
        if task.working_dir and not await asyncio.to_thread(os.path.isdir, str(program.directory)):
            return failed(Reason.BAD_TASK, f"the directory {program.directory} does not exist on this host")
        try:
            return (await self.execute(attempt, program)).outcome("the command")
        except (OSError, ValueError) as error:  # too many processes, or a secret with NUL
            return failed(Reason.ENGINE, f"the command could not be started: {error}")


def _account_of(name: str) -> tuple[pwd.struct_passwd, list[int]] | None:
    try:
        user = pwd.getpwnam(name)
    except KeyError:
        return None
    return user, os.getgrouplist(name, user.pw_gid)


def _program(
    task: CommandTask, user: pwd.struct_passwd, groups: list[int], secrets: Mapping[str, str]
) -> Program:
    """Return the program of a task. Texts without secrets are filled as well, which removes escapes."""
    environment = {
        "HOME": user.pw_dir,
        "LOGNAME": task.user,
        "USER": task.user,
        "SHELL": task.shell,
        "PATH": PATH,
    }
    environment |= {name: fill_secrets(text, secrets) for name, text in task.env.items()}
    home = environment["HOME"] if os.path.isdir(environment["HOME"]) else "/"
    options: dict[str, Any] = {"umask": 0o022}
    if os.geteuid() == 0:
        options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": groups}
    return Program(
        arguments=[fill_secrets(text, {}) for text in task.run or (task.shell, "-c", task.script or "")],
        environment=environment,
        directory=fill_secrets(task.working_dir, {}) if task.working_dir else home,
        stdin=None if task.stdin is None else fill_secrets(task.stdin, secrets).encode(),
        grace=task.stop_grace_sec,
        options=options,
    )
