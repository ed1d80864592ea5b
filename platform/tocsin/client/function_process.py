"""Process of one attempt of a function job. The worker writes the call as JSON to its standard input."""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import os
import signal
import sys
from collections.abc import Awaitable
from typing import Any

from tocsin.client import declare
from tocsin.errors import InvalidError
from tocsin.workflows.errors import PermanentError, describe, traceback_of

_LOG_FORMAT = "%(levelname)s %(name)s: %(message)s"


def main() -> int:
    """Call the function, and write its result or exception to the descriptor `report`."""
    call = json.load(sys.stdin)
    sys.path[:] = call["path"]
    os.set_inheritable(call["report"], False)
    signal.signal(signal.SIGTERM, _exit)
    os.register_at_fork(after_in_child=_restore_sigterm)
    with os.fdopen(call["report"], "w") as report:
        try:
            result = _call(call["modules"], call["name"], *call["arguments"])
        except (Exception, asyncio.CancelledError) as error:
            is_permanent = isinstance(error, PermanentError)
            exception = {
                "error": describe(error),
                "traceback": traceback_of(error),
                "permanent": is_permanent,
            }
            report.write(f"exception\n{json.dumps(exception)}")
            report.flush()
            if sys.excepthook is not sys.__excepthook__:  # an error tracker such as Sentry has replaced it
                sys.excepthook(type(error), error, error.__traceback__)
            return 1
        if result is not None:
            report.write(_report_of(result))
    return 0


def _exit(number: int, _frame: object) -> None:
    sys.exit(128 + number)  # `finally` blocks run


def _restore_sigterm() -> None:
    """Let SIGTERM end a forked child even during a long call of C code, as `multiprocessing` expects."""
    if signal.getsignal(signal.SIGTERM) is _exit:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


class _DefaultLevel(int):
    """Level of the root logger that the function has not chosen."""


def _prepare_logging() -> None:
    """Show what no handler takes from INFO on. A handler of the root logger would disable the function's set-up."""
    configure, root = logging.basicConfig, logging.getLogger()

    def basic_config(**options: Any) -> None:
        if options and isinstance(root.level, _DefaultLevel):
            root.setLevel(logging.WARNING)
        configure(**options or {"format": _LOG_FORMAT})  # `logging.info` calls it without options

    logging.basicConfig = basic_config
    logging.lastResort = logging.StreamHandler()
    logging.lastResort.setFormatter(logging.Formatter(_LOG_FORMAT))


def _call(modules: list[str], name: str, args: list[Any], kwargs: dict[str, Any]) -> Any:
    _prepare_logging()
    try:
        declare.import_modules(modules)
    except InvalidError as error:
        raise (error.__cause__ or error) from None
    if not logging.root.handlers and logging.root.level == logging.WARNING:
        logging.root.setLevel(_DefaultLevel(logging.INFO))
    if name not in declare.functions():
        raise PermanentError(f"{name} was removed after the worker had started: delete or update its job")
    result = declare.functions()[name](*args, **kwargs)
    return asyncio.run(_awaited(result)) if inspect.isawaitable(result) else result


async def _awaited(result: Awaitable[Any]) -> Any:
    return await result


def _report_of(result: Any) -> str:
    """Return the report of a result. A function that has done its work does not fail for its return value."""
    try:
        return f"result\n{json.dumps(result, default=str, allow_nan=False)}"
    except TypeError, ValueError, RecursionError:
        return f"repr\n{json.dumps(repr(result))}"


if __name__ == "__main__":
    sys.exit(main())
