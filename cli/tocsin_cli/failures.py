"""Error messages of the CLI: the problem, its location and the fix.

    error: job "nightly-invoice" not found  [not_found]
      GET http://127.0.0.1:7420/jobs/name:nightly-invoice
      fix: list the jobs with `tocsin job list`

Errors are printed on stderr. This module converts the API's problem documents to Failures, with the server's `fix`.
"""

from __future__ import annotations

import errno
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from tocsin_cli.exits import ExitCode, exit_for_status

_MAX_PROBLEMS = 50
# Fixes with CLI commands, in place of the server's fixes with API requests.
_COMMAND_FIXES: Mapping[str, str] = {
    "not_found": "check the name; `tocsin job list` lists the jobs, `tocsin run list JOB` the runs of a job, "
    "`tocsin workflow list` the workflows",
    "name_taken": "choose another name, or change the job with `tocsin job edit` or `tocsin apply`",
    "run_final": "see its outcome with `tocsin run get`",
    "run_not_final": "wait until it ends with `tocsin run watch`, or cancel it with `tocsin run cancel`",
    "stale_version": "read the job again with `tocsin job get`, and repeat the change",
    "shard_unavailable": "try again later; `tocsin cluster shard list` shows the unavailable shard",
    "method_not_allowed": "the server has another version than this client (`tocsin --version`)",
}
_DEFAULT_FIX: Mapping[ExitCode, str] = {
    ExitCode.NOT_FOUND: "check the name; `tocsin job list` lists the jobs",
    ExitCode.AUTH: "use a token with the required role",
    ExitCode.CONFLICT: "read the current state with `tocsin job get`, then try again",
    ExitCode.UNREACHABLE: "try again later; check the server's log if the problem persists",
    ExitCode.INVALID: "correct the input and try again",
}


class Failure(Exception):
    """Error that ends a command; `main` prints it and exits with `exit_code`."""

    def __init__(
        self,
        message: str,
        *,
        exit_code: ExitCode,
        code: str,
        fix: str,
        where: str = "",
        problems: Sequence[str] = (),
        problem_codes: Sequence[str] = (),
    ) -> None:
        super().__init__(message)
        self.message = message
        self.exit_code = exit_code
        self.code = code
        self.fix = fix
        self.where = where
        self.problems = tuple(problems)
        self.problem_codes = frozenset(problem_codes)

    def rename(self, flags: Mapping[str, str]) -> None:
        """Replace the pointers of the problems with flags; a flag also stands for the fields below its pointer."""

        def flag_of(pointer: str) -> str:
            parents = [parent for parent in flags if f"{pointer}/".startswith(f"{parent}/")]
            return flags[max(parents, key=len)] if parents else pointer

        lines = (line.partition(":") for line in self.problems)
        self.problems = tuple(flag_of(pointer) + colon + text for pointer, colon, text in lines)

    def text(self) -> str:
        """Return the printed lines; the last one is the fix."""
        lines = [f"error: {self.message}  [{self.code}]"]
        lines += [f"  {line}" for line in (*self.problems[:_MAX_PROBLEMS], self.where) if line]
        if len(self.problems) > _MAX_PROBLEMS:
            lines.append(f"  … and {len(self.problems) - _MAX_PROBLEMS} more")
        return "\n".join([*lines, f"  fix: {self.fix}"])


def usage(message: str, fix: str) -> Failure:
    """Return a Failure for an invalid command line."""
    return Failure(message, exit_code=ExitCode.USAGE, code="usage", fix=fix)


@contextmanager
def naming_flags(flags: Mapping[str, str]) -> Iterator[None]:
    """Show the flags that the user typed instead of the pointers of a rejected request; `flags` is by pointer."""
    try:
        yield
    except Failure as failure:
        failure.rename(flags)
        raise


def from_problem(status: int, document: object, where: str) -> Failure:
    """Return the Failure for an error response; `document` is the decoded body, usually a problem document."""
    body: Mapping[str, Any] = document if isinstance(document, dict) else {}
    exit_code = exit_for_status(status)
    items = [item for item in body.get("errors") or () if isinstance(item, dict)]
    detail = str(body.get("detail") or body.get("title") or f"the server responded with status {status}")
    if len(items) == 1:  # use the field's own fix as the fix of the whole error
        fix = str(items[0].get("fix") or body.get("fix") or _DEFAULT_FIX[exit_code])
        problems = [_pointed(items[0])]
    else:
        fix = str(
            _list_fix(str(body.get("fix")))
            or _COMMAND_FIXES.get(str(body.get("code")))
            or body.get("fix")
            or (_DEFAULT_FIX[exit_code] if not items else "correct these fields")
        )
        problems = [". ".join(filter(None, (_pointed(item), item.get("fix")))) for item in items]
    return Failure(
        detail.rstrip("."),
        exit_code=exit_code,
        code=str(body.get("code") or f"http_{status}"),
        fix=fix,
        where=where,
        problems=problems,
        problem_codes=[str(item.get("code")) for item in items],
    )


def _pointed(item: Mapping[str, Any]) -> str:
    return f"{item.get('pointer') or '#'}: {item.get('detail') or item.get('code') or 'not valid'}"


def note(text: str) -> None:
    """Print a message on stderr. A full disk behind stderr is ignored, to preserve the exit code."""
    try:
        print(text, file=sys.stderr, flush=True)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise


def _list_fix(server_fix: str) -> str | None:
    """Return a fix with the command that lists the kind of a missing resource; None for another fix."""
    for noun in ("backfill", "release", "secret", "token"):
        if (request := f"GET /{noun}s lists") in server_fix:
            return server_fix.replace(request, f"`tocsin {noun} list` lists")
    return None
