"""Task kind `command`: a program or script on the host of a worker, and the operator's policy for it."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Annotated, Any

from pydantic import Field, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.errors import Problem
from tocsin.model.duration import Document, Flag, Seconds
from tocsin.model.secret_reference import check_references, refuse_references
from tocsin.model.tasks.environment import check_variables

USER_PATTERN = r"[A-Za-z_][A-Za-z0-9_.@-]{0,63}\$?"
_MAX_CHARS = 30_000  # of one text; Linux allows 128 KiB for an argument or a variable
Text = Annotated[str, Field(max_length=_MAX_CHARS)]


class CommandTask(Document):
    """Program or script. It succeeds with exit code 0 within the job's timeout."""

    run: tuple[Text, ...] | None = Field(
        None, min_length=1, max_length=256, description="Program and its arguments, without a shell."
    )
    script: Text | None = Field(None, min_length=1, description="Instead of `run`: text for `shell -c`.")
    shell: Text = Field("/bin/sh", pattern="^/", description="Absolute path of the shell for `script`.")
    user: str = Field(description="Unix user, which the operator's policy must allow.", examples=["postgres"])
    env: dict[str, Text] = Field(
        default_factory=dict,
        max_length=128,
        description="Environment variables; their values may contain ${secret:NAME}.",
    )
    stdin: Text | None = Field(None, description="Standard input; may contain ${secret:NAME}.")
    working_dir: Text | None = Field(
        None, pattern="^/", description="Absolute path of the working directory. Default: `$HOME`."
    )
    stop_grace_sec: Seconds = Field(10.0, ge=0, le=300, description="Time between SIGTERM and SIGKILL.")

    @field_validator("run", mode="before")
    @classmethod
    def _no_single_text(cls, run: Any) -> Any:
        if isinstance(run, str):
            fix = "write [program, argument, …], or use script for a command line"
            raise PydanticCustomError("command_run", "run must be a list", {"fix": fix})
        return run

    @field_validator("run", "script", "shell", "working_dir")
    @classmethod
    def _no_secrets(cls, value: Any) -> Any:
        refuse_references(value, "command lines", "put it into env or stdin, and read it there")
        return value

    @field_validator("user")
    @classmethod
    def _check_user(cls, user: str) -> str:
        if not re.fullmatch(USER_PATTERN, user):
            context = {"user": repr(user[:80]), "fix": "write a login name, such as postgres"}
            raise PydanticCustomError("command_user", "{user} is not a valid user name", context)
        return user

    @field_validator("env")
    @classmethod
    def _check_variables(cls, env: dict[str, str]) -> dict[str, str]:
        return check_variables(env, "command")

    @field_validator("stdin")
    @classmethod
    def _check_references(cls, text: str | None) -> str | None:
        check_references(text)
        return text

    @model_validator(mode="after")
    def _one_program(self) -> CommandTask:
        if (self.run is None) == (self.script is None):
            fix = "write run: [program, argument, …], or script: TEXT"
            raise PydanticCustomError("command_program", "a command needs either run or script", {"fix": fix})
        return self


class CommandGrant(Document):
    """Users that a team may run commands as, on the hosts of one pool."""

    pool: str = Field(description="Pool of the workers that run with `--commands`.")
    users: tuple[str, ...] = Field(min_length=1, description="Unix users.")
    trusted: Flag = Field(
        False, description="Also allow root and the worker's own user, who can read the data of all teams."
    )


class CommandPolicy(Document):
    """Permissions of commands. A team without an entry runs none."""

    teams: dict[str, tuple[CommandGrant, ...]] = Field(default_factory=dict, description="Grants by team.")

    def violation(
        self, team: str, pools: Collection[str], user: str, *, is_privileged: bool
    ) -> Problem | None:
        """Return why the team may not run a command as this user in any of the pools; None if it may."""
        grants = [grant for grant in self.teams.get(team, ()) if grant.pool in pools and user in grant.users]
        if any(grant.trusted or not is_privileged for grant in grants):
            return None
        detail = f"team {team} may not run commands as {user} in the pool {', '.join(pools)}"
        if grants:
            detail = (
                f"{user} can read the data of all teams, and the policy does not trust team {team} with that"
            )
        entry = f"{{pool: {next(iter(pools))}, users: [{user}]{', trusted: true' * is_privileged}}}"
        fix = f"ask the operator to add {entry} to commands.teams.{team} in TOCSIN_POLICY_FILE"
        return Problem(pointer="#/task/command/user", code="command_policy", detail=detail, fix=fix)
