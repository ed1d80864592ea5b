"""Beat sends each task of a generated schedule, and repeats one only after a fault."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.beatshard.celery_beat.generated_schedules import BAD_KINDS, FAULTS, SLOW_KINDS, Schedule, Trial
from tests.support import previous
from tests.support.platform import Platform
from tocsin.config.queues import DATABASE
from tocsin.embedded import EmbeddedBroker

pytestmark = pytest.mark.slow
SEEDS = [("rabbitmq", 19), ("rabbitmq", 3), ("rabbitmq", 4), ("rabbitmq", 48), ("redis", 8), ("redis", 7)]


@pytest.fixture
def violations(databases, template_database, rabbitmq_node):
    def run(schedule, broker, **env):
        with ExitStack() as stack:
            name = databases.create(template=template_database)
            stack.callback(databases.drop, name)
            is_redis = broker == "redis"
            url = (
                stack.enter_context(EmbeddedBroker()).url
                if is_redis
                else stack.enter_context(rabbitmq_node.vhost())
            )
            platform = stack.enter_context(Platform(databases.server.url_of(name), url if env else DATABASE))
            directory = Path(stack.enter_context(TemporaryDirectory()))
            return Trial(schedule, platform, url, directory, **env).violations()

    return run


def test_seeds_cover_each_kind_and_fault():
    schedules = [Schedule(seed) for _, seed in SEEDS]
    features = {feature for schedule in schedules for feature in (*schedule.kinds, *schedule.faults)}
    assert features == {"plain", "singleton", *BAD_KINDS, *SLOW_KINDS, *FAULTS}
    assert {kind for schedule in schedules if schedule.timeout == 1 for kind in schedule.kinds} >= {
        *SLOW_KINDS
    }


@pytest.mark.gate
@pytest.mark.ci_cases("rabbitmq-19", "rabbitmq-4", "redis-7")
@pytest.mark.parametrize(("broker", "seed"), SEEDS)
def test_schedule_breaks_no_rule(violations, broker, seed):
    assert not violations(schedule := Schedule(seed), broker), str(schedule)


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_further_schedules_break_no_rule(violations, broker, search_seed):
    for seed in range(search_seed, search_seed + 10):
        assert not violations(schedule := Schedule(seed), broker), f"{seed}: {schedule}"


@pytest.mark.long
def test_schedules_find_the_repetitions_of_release_0_6(violations):
    """Each cause must be the only trouble of a schedule that repeats tasks."""
    causes = {"bad entry": set(BAD_KINDS), "slow code": set(SLOW_KINDS)}
    first_seeds = {}
    for seed in range(100):
        schedule = Schedule(seed)
        troubles = [name for name, kinds in causes.items() if kinds & set(schedule.kinds)] + schedule.faults
        is_new = len(troubles) == 1 and troubles[0] in causes.keys() - first_seeds.keys()
        if is_new and "repeated" in violations(schedule, "rabbitmq", **previous.unpack("a7d4fa77")):
            first_seeds[troubles[0]] = seed
    print(f"\n{first_seeds}")
    assert first_seeds.keys() == causes.keys()
