"""Generated canvases end as they do without faults, and repeat only the tasks of lost workers."""

from __future__ import annotations

from contextlib import ExitStack
from random import Random

import pytest

from tests.e2e.canvas_faults import FAULTS, FaultyShop
from tests.e2e.celery_shop import Shop
from tests.support import older_celery, previous
from tests.support.paths import APPS

pytestmark = pytest.mark.slow
CANVASES = 20  # in a round


@pytest.fixture
def open_shop(shared_platform, tmp_path, monkeypatch):
    with ExitStack() as stack:
        shop = Shop(shared_platform, stack)
        monkeypatch.setattr("celery._state._tls.current_app", shop.app)
        yield lambda broker, **worker_env: FaultyShop(shop, stack, tmp_path, broker, **worker_env)


def faults_of(seed):
    random = Random(seed)
    return random.sample(FAULTS, random.randint(1, 3))


@pytest.mark.gate
@pytest.mark.ci_cases("rabbitmq")
@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_canvases_survive_each_fault(open_shop, broker):
    shop = open_shop(broker)
    for seed, faults in enumerate((FAULTS[::2], FAULTS[1::2])):
        assert not shop.play_round(seed, CANVASES // 2, faults), faults


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_further_canvases_survive_their_faults(open_shop, broker, search_seed):
    shop = open_shop(broker)
    for seed in range(search_seed, search_seed + 6):
        print(f"\n{seed}: {faults_of(seed)}", end="")
        assert not shop.play_round(seed, CANVASES, faults_of(seed))


@pytest.mark.long
@pytest.mark.parametrize("violation", ["other_outcome", "stranded"])
def test_rounds_find_the_faults_of_release_0_6(open_shop, violation):
    path = f"{previous.unpack('a7d4fa77')['PYTHONPATH']}:{older_celery.packages()}:{APPS}"
    shop = open_shop("redis", PYTHONPATH=path)
    for seed in range(30):
        violations = shop.play_round(seed, CANVASES, faults_of(seed), patience=60)
        print(f"\n{seed}: {faults_of(seed)} {violations}", end="")
        if violation in violations:
            return
        shop.end_canvases()
    pytest.fail("no round has this violation")
