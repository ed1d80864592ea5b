"""Runner of plain functions. Each attempt is a child process, because a thread cannot be stopped at its timeout."""

from __future__ import annotations

import json
import logging
import sys
import tempfile
from collections.abc import Sequence
from typing import IO, Any

from tocsin.client import declare
from tocsin.config import variables
from tocsin.errors import InvalidError
from tocsin.model.policy import Failure
from tocsin.model.secret_reference import fill_secrets
from tocsin.model.status import Reason
from tocsin.model.tasks.function_task import FunctionTask
from tocsin.model.template import map_texts
from tocsin.store.runs.output import HeadTail
from tocsin.workflows.errors import traceback_of
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import Failed, Outcome, Succeeded, failed, passed_on
from tocsin_tasks.processes.supervision import ProcessRunner, Program, ProgramExit

logger = logging.getLogger(__name__)
_CHILD = ("-u", "-P", "-m", "tocsin.client.function_process")
_READ_BYTES = 1 << 20
_NOT_JSON = (
    "the function has ended, but its result is not valid JSON: remove NaN, cycles and keys such as tuples"
)


def import_functions(modules: Sequence[str]) -> None:
    """Import the modules whose functions have `@job`. Raises InvalidError."""
    try:
        declare.import_modules(modules)
    except InvalidError as error:
        logger.error("function_import_failed traceback=%s", traceback_of(error.__cause__ or error).rstrip())
        raise
    logger.info("functions_imported count=%d", len(declare.functions()))


class FunctionRunner(ProcessRunner):
    """Runner of the functions with `@job` in the worker's modules."""

    async def run(self, attempt: Attempt) -> Outcome:
        """Execute one attempt. Raises nothing but cancellation."""
        claimed = attempt.claimed
        secrets = attempt.secrets.values
        try:
            task = FunctionTask.model_validate(claimed.task["function"])
        except ValueError as error:
            return failed(
                Reason.BAD_TASK, f"this worker cannot read the job's function ({type(error).__name__})"
            )
        if task.name not in declare.functions():
            return passed_on(claimed, f"no function {task.name} has @job in the modules of TOCSIN_FUNCTIONS")
        arguments = map_texts([list(task.args), task.kwargs], lambda text: fill_secrets(text, secrets))
        with tempfile.TemporaryFile() as report:
            call = {
                "modules": self.settings.function_modules,
                "path": sys.path,
                "name": task.name,
                "arguments": arguments,
                "report": report.fileno(),
            }
            program = Program(
                arguments=[sys.executable, *_CHILD],
                environment=variables.environment(),
                directory=None,
                stdin=json.dumps(call).encode(),
                grace=task.stop_grace_sec,
                options={"pass_fds": [report.fileno()]},
            )
            try:
                ended = await self.execute(attempt, program)
            except OSError as error:
                return failed(Reason.ENGINE, f"the function's process could not be started: {error}")
            report.seek(0)
            return self._outcome(attempt, ended, report)

    def _outcome(self, attempt: Attempt, ended: ProgramExit, report: IO[bytes]) -> Outcome:
        """Return the outcome from the child's report: a line with its kind, then the result or the exception."""
        kind = report.readline()
        mask = attempt.secrets.mask
        has_returned = ended.timeout is None and not ended.code
        if has_returned and attempt.claimed.lease.of and kind != b"result\n":
            # A workflow must not take the function's log, or a description of its result, for the result.
            return failed(Reason.PERMANENT, _NOT_JSON) if kind else Succeeded()
        if has_returned and kind in (b"result\n", b"repr\n"):
            limit = self.settings.policy.output_limit(attempt.claimed.namespace, self.settings.output_limit)
            result = HeadTail(attempt.claimed.output_limit(limit), mask)
            while chunk := report.read(_READ_BYTES):
                result.add(chunk)
            return Succeeded(output=result.output("application/json"))
        if ended.timeout is None and kind == b"exception\n":
            exception: dict[str, Any] = json.load(report)
            return Failed(
                failure=Failure(reason=Reason.PERMANENT if exception["permanent"] else Reason.RAISED),
                error=exception["error"],
                traceback=mask.text(exception["traceback"]) if mask else exception["traceback"],
                output=ended.output,
            )
        return ended.outcome("the function")
