"""Variables and exit codes of the programs that containers, commands and functions execute."""

from __future__ import annotations

import signal

from tocsin.store.attempts.records import Claimed

CONTENT_TYPE = "text/plain; charset=utf-8"
BY_SIGNAL = 128  # an exit code above this is the number of a signal


def run_variables(claimed: Claimed) -> dict[str, str]:
    """Return the variables that describe the run to its program."""
    values = claimed.template_values()
    return {
        "TOCSIN_RUN_ID": claimed.first_run_id or str(claimed.lease.key),
        "TOCSIN_JOB": claimed.job_name,
        "TOCSIN_ATTEMPT": str(claimed.lease.attempt),
        "TOCSIN_NOMINAL_TIME": values["nominalTime"],
        "TOCSIN_NOMINAL_DATE": values["nominalDate"],
    }


def code_text(code: int) -> str:
    """Return a readable exit code, with the name of the signal."""
    name = signal_of(code)
    return f"exit code {code}" + (f", {name}" if name else "")


def signal_of(code: int) -> str:
    """Return the name of the signal that an exit code stands for; empty if none."""
    try:
        return signal.Signals(code - BY_SIGNAL).name if code > BY_SIGNAL else ""
    except ValueError:
        return ""
