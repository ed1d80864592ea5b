"""Random batches that fail at their end, and are repaired with the commands that `reset` prints.

No effect happens twice unless a command has named it, none is lost, no message is lost, and three resets suffice.
`BATCH_SEEDS=7,12` repeats single programs.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support import previous
from tests.support.paths import APPS
from tests.support.workflows import Incidents
from tests.tasks.workflows.batch_operator import MODULE, Operator


def each(operators: list[Operator], action: Callable[[Operator], None]) -> None:
    def act(operator: Operator) -> None:
        try:
            action(operator)
        except AssertionError as error:
            raise AssertionError(_report(operator, [str(error)])) from error

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(act, operators))


FORMER_VIOLATIONS = (
    400_005,
    400_046,
    777_902,
    10_271_494,
    17_717_696,
    41_620_574,
    88_342_851,
    88_342_890,
)  # seeds


def _report(operator: Operator, problems: list[str]) -> str:
    program = f"{operator.tag} ending={operator.ending}"
    return "\n".join(
        [program, *map(str, operator.batches), *operator.log, *operator.ledger.lines(), *problems]
    )


def violations(incidents: Incidents, operators: list[Operator]) -> list[str]:
    incidents.platform.wait(lambda: not incidents.count("finished_at IS NULL AND own IS NOT NULL"))
    reports = [_report(operator, problems) for operator in operators if (problems := operator.violations())]
    print(f"\n{len(operators)} programs, {dict(sum((operator.counts for operator in operators), Counter()))}")
    return reports


def check(incidents: Incidents, seeds: Iterable[int]) -> None:
    for _ in range(2):
        incidents.worker(TOCSIN_WORKFLOWS=MODULE)
    operators = [Operator(incidents, seed) for seed in seeds]
    each(operators, Operator.let_fail)
    each(operators, Operator.repair)
    reports = violations(incidents, operators)
    assert not reports, "\n\n".join(reports)


def start_release_0_6(incidents: Incidents):
    """Start its API and a worker; return the worker, and the variables of its command line."""
    env = previous.unpack("a7d4fa77")
    url = str(incidents.platform.api_with(**env).base_url)
    worker = incidents.worker(TOCSIN_WORKFLOWS=MODULE, PYTHONPATH=f"{env['PYTHONPATH']}:{APPS}")
    return worker, env | {"TOCSIN_API_URL": url}


@pytest.mark.gate
@pytest.mark.long
def test_printed_commands_end_a_batch_and_repeat_nothing_unasked(sharded_incidents: Incidents) -> None:
    chosen = os.environ.get("BATCH_SEEDS")
    check(sharded_incidents, map(int, chosen.split(",")) if chosen else (*range(6), *FORMER_VIOLATIONS))


@pytest.mark.gate
@pytest.mark.long
def test_twenty_batches(sharded_incidents: Incidents) -> None:
    check(sharded_incidents, range(6, 26))


def test_further_batches(sharded_incidents: Incidents, search_seed: int) -> None:
    check(sharded_incidents, range(search_seed, search_seed + 100))


@pytest.mark.gate
@pytest.mark.ci_cases("0")
@pytest.mark.slow
@pytest.mark.parametrize("old_resets", [0, 2])
@pytest.mark.layouts("command")  # of an earlier release
def test_failed_and_half_repaired_batches_of_release_0_6_are_repaired(
    incidents: Incidents, old_resets: int
) -> None:
    worker, env = start_release_0_6(incidents)
    operators = [Operator(incidents, seed, **env) for seed in range(8)]
    each(operators, Operator.let_fail)
    each(operators, lambda operator: operator.repair(old_resets))
    worker.kill()
    incidents.worker(TOCSIN_WORKFLOWS=MODULE)
    for operator in operators:
        operator.upgrade()
    each(operators, Operator.repair)
    reports = violations(incidents, operators)
    assert not reports, "\n\n".join(reports)


@pytest.mark.long
@pytest.mark.layouts("command")  # of an earlier release
def test_batches_find_the_faults_of_release_0_6(incidents: Incidents) -> None:
    _, env = start_release_0_6(incidents)
    operators = [Operator(incidents, seed, **env) for seed in range(30)]
    each(operators, Operator.let_fail)
    each(operators, Operator.repair)
    problems = [problem for operator in operators for problem in operator.violations()]
    print(*problems, sep="\n")
    assert any(problem.startswith("repeated") for problem in problems)
    assert any("no longer calls" in problem for problem in problems)
