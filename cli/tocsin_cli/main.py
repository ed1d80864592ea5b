"""Entry point of the command `tocsin`: parses the arguments, runs a command and returns its exit code.

Commands return an exit code (None means 0) or raise Failure. Unexpected errors print one line and exit with code 70;
`--debug` or TOCSIN_DEBUG=1 also shows the traceback.
"""

from __future__ import annotations

import errno
import io
import os
import sys
from collections.abc import Sequence
from typing import Annotated, Any, NoReturn

import typer
import typer.core
from typer.main import get_command

import tocsin_cli.installation  # noqa: F401  (refuses mixed versions)
from tocsin.config.variables import export_variable_files
from tocsin_cli.command_table import LazyGroup
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.suggestions import option_for

_WRITE_ERRORS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO})
# Base class of usage errors, which has no public name up to Typer 0.26.
_TYPER_ERROR: type[Exception] = next(
    base for base in reversed(typer.BadParameter.__mro__) if hasattr(base, "format_message")
)
# Variables that options and commands read from the environment, or change for child processes.
_EXPORTED = (
    "API_URL", "PROFILE", "TEAM", "DEBUG", "CELERY_APP", "METRICS", "WORKFLOWS", "WORKFLOW_CODEC", "HTTP_ALLOW",
)  # fmt: skip
# Older versions of Typer escape plain help for Rich, and show `\[default: …]`.
typer.core.HAS_RICH = False
app = typer.Typer(
    cls=LazyGroup,
    help="tocsin: distributed job scheduler with at-least-once execution.",
    epilog="Run `tocsin help COMMAND` for more. The server is --server or TOCSIN_API_URL.",
    no_args_is_help=True,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


def _show_version(requested: bool) -> None:
    if requested:
        from importlib.metadata import version  # imported late, since other commands do not need it

        print(f"tocsin {version('tocsin')}")
        raise typer.Exit


@app.callback()
def _root(
    _version: Annotated[
        bool, typer.Option("--version", callback=_show_version, is_eager=True, help="Show the version.")
    ] = False,
    profile: Annotated[
        str | None,
        typer.Option("--profile", metavar="NAME", help="Use the server and token of this profile."),
    ] = None,
    debug: Annotated[bool, typer.Option("--debug", help="Show tracebacks of unexpected errors.")] = False,
) -> None:
    if profile := profile or os.environ.get("TOCSIN_PROFILE"):
        os.environ["TOCSIN_PROFILE"] = profile
        os.environ.pop("TOCSIN_API_URL", None)  # it would override the profile's server
    if debug:
        os.environ["TOCSIN_DEBUG"] = "1"


def run(arguments: Sequence[str]) -> int:
    """Run one command line and return its exit code."""
    try:
        export_variable_files(*(f"TOCSIN_{name}" for name in _EXPORTED))
        result = get_command(app).main(args=list(arguments), prog_name="tocsin", standalone_mode=False)
        sys.stdout.flush()
        return int(result or 0)
    except Failure as failure:
        typed_flags = (argument.partition("=")[0] for argument in arguments if argument.startswith("--"))
        failure.rename({f"?{flag[2:]}": flag for flag in typed_flags})
        return _report(failure)
    except _TYPER_ERROR as error:
        return _usage_error(error)
    except KeyboardInterrupt, typer.Abort:
        note("interrupted")
        return ExitCode.INTERRUPTED
    except BrokenPipeError:
        return _handle_broken_pipe()
    except OSError as error:
        return _report_write_error(error) if error.errno in _WRITE_ERRORS else _report_bug(error)
    except SystemExit as error:  # raised by Typer for a broken pipe and after shell completion
        return _handle_broken_pipe() if error.code == 1 else int(error.code or 0)
    except Exception as error:
        return _invalid_input(error) or _unavailable_shard(error) or _report_bug(error)


def _usage_error(error: Any) -> int:
    context = getattr(error, "ctx", None)
    path = context.command_path if context is not None else "tocsin"
    message = error.format_message()
    if type(error).__name__ == "NoArgsIsHelpError":  # its message is the whole help text
        note(message)
    else:
        option = getattr(error, "option_name", "")
        suggestion = ""
        if option == "--server" and path == "tocsin":
            suggestion = "--server after the command, or set TOCSIN_API_URL"
        elif type(error).__name__ == "NoSuchOption" and context is not None:
            suggestion = option_for(option, {name for item in context.command.params for name in item.opts})
            if option == "--json" and path == "tocsin":
                suggestion = "-o json after the command"
            message = f"unknown option {option} for `{path}`"
        note(
            usage(message.rstrip("."), f"write {suggestion}" if suggestion else f"read {path} --help").text()
        )
    return ExitCode.USAGE


def _invalid_input(error: Exception) -> int:
    """Print an InvalidError, for example of a port in use, and return its exit code; 0 for other errors."""
    from tocsin.errors import InvalidError

    if not isinstance(error, InvalidError):
        return 0
    failure = Failure(
        "; ".join(f"{item.pointer}: {item.detail}" for item in error.problems),
        exit_code=ExitCode.INVALID,
        code=error.problems[0].code,
        fix="; ".join(dict.fromkeys(item.fix for item in error.problems)),
    )
    return _report(failure)


def _unavailable_shard(error: Exception) -> int:
    """Print the error of a command that uses a database directly, and return its exit code; 0 for other errors."""
    from tocsin.errors import ShardUnavailableError

    if not isinstance(error, ShardUnavailableError):
        return 0
    from tocsin.store.shards.faults import remedy

    fix = remedy(str(error.__cause__))
    return _report(Failure(str(error), exit_code=ExitCode.UNREACHABLE, code=error.code, fix=fix))


def _report(failure: Failure) -> int:
    """Print a failure and return its exit code."""
    note(failure.text())
    return failure.exit_code


def _handle_broken_pipe() -> int:
    """Return success if the reader of stdout closed it early, as `| head` does."""
    _drop_output()
    return ExitCode.OK


def _report_write_error(error: OSError) -> int:
    _drop_output()
    failure = Failure(
        f"cannot write the output: {error.strerror}",
        exit_code=ExitCode.OUTPUT,
        code="output",
        fix="free some space or redirect the output; check what the command has changed before you repeat it",
    )
    return _report(failure)


def _drop_output() -> None:
    """Redirect stdout to /dev/null, so that flushing its buffer at exit cannot fail."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def _report_bug(error: Exception) -> int:
    if os.environ.get("TOCSIN_DEBUG"):
        import traceback

        traceback.print_exception(error)
    summary = f"{type(error).__name__}: {error}".splitlines()[0][:300]
    failure = Failure(
        f"this is a bug in tocsin: {summary}",
        exit_code=ExitCode.BUG,
        code="bug",
        fix="run the command again with `tocsin --debug …` and report the output",
    )
    return _report(failure)


def _open_closed_streams() -> None:
    """Reopen standard streams that were closed with `>&-`, and escape characters that a terminal cannot show.

    Files and pipes get UTF-8 in any locale, because an escape would change the texts in YAML and JSON.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115  (open until the process exits)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(encoding=None if sys.stdout.isatty() else "utf-8", errors="backslashreplace")


def main() -> NoReturn:
    """Run the console script."""
    _open_closed_streams()
    sys.exit(run(sys.argv[1:]))
