"""The releases of the section "Patches" continue each other's workflows as the manual says."""

from __future__ import annotations

import re
from dataclasses import dataclass
from itertools import product

import pytest

from tests.support.paths import ROOT
from tocsin import activity, workflow
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.history.events import INPUTS
from tocsin.workflows.testing import replay, run

SECTION = (ROOT / "docs/guides/releases.md").read_text().partition("\n## Patches")[2].partition("\n## ")[0]
# The releases that continue a workflow which this one has taken beyond the patch.
CONTINUED_BY = {0: {0, 1}, 1: {1, 2}, 2: {1, 2, 3}, 3: {2, 3}}


@dataclass
class Order:
    id: str


@activity
def reserve(order: Order) -> None: ...


@activity
def check(order: Order) -> None: ...


@activity
def charge(order: Order) -> str:
    return f"receipt {order.id}"


def release(number: int):
    names = globals() | {"define": workflow(name=f"versioning.pay_{number}")}
    code = re.findall(r"```python\n(.*?)```", SECTION, re.DOTALL)[number]
    exec(code.replace("@workflow", "@define"), names)
    return names["pay"]


@pytest.mark.parametrize(("writer", "reader"), list(product(CONTINUED_BY, repeat=2)))
def test_release_continues_only_the_workflows_whose_branch_it_has(writer: int, reader: int) -> None:
    history = run(release(writer), Order("7")).history
    before_patch = [place for place, event in enumerate(history) if event.kind in INPUTS][1]
    replay(release(reader), history[:before_patch])
    if reader in CONTINUED_BY[writer]:
        replay(release(reader), history)
    else:
        with pytest.raises(DeterminismError):
            replay(release(reader), history)
