"""Methods as activities, and the lists of a worker, also in the test environment."""

from datetime import date

import pytest

from tocsin import Client, activity, workflow
from tocsin.testing import Environment
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.errors import OutsideError
from tocsin.workflows.testing import run


class Calendar:
    def __init__(self, year: int) -> None:
        self.year = year

    @activity
    async def move(self, day: date) -> date:
        return day.replace(year=self.year)


class FixedCalendar(Calendar):
    async def move(self, day: date) -> date:
        return date(self.year, 1, 1)


@activity
def weekday(day: date) -> int:
    return day.isoweekday()


@workflow
async def plan(day: date) -> int:
    return await weekday(await Calendar.move(day))


@workflow
async def unlisted() -> None: ...


@pytest.mark.parametrize(
    ("item", "expected"), [(Calendar(2027), 1), (Calendar(2027).move, 1), (FixedCalendar(2027), 5)]
)
def test_environment_takes_the_lists_of_a_worker(item, expected):
    with Environment(workflows=[plan], activities=[item, weekday]), Client() as client:
        assert client.execute_workflow(plan, date(2000, 3, 1)) == expected


@workflow
async def parent(_: date) -> None:
    await unlisted.child()


@pytest.mark.parametrize(
    ("listed", "started", "missing"),
    [(parent, plan, "plan"), (plan, plan, "weekday"), (parent, parent, "unlisted")],
)
def test_environment_finds_what_the_lists_lack(listed, started, missing):
    with (
        Environment(workflows=[listed], activities=[Calendar(2027)]),
        pytest.raises(OutsideError, match=f"{missing} is unknown to this worker"),
    ):
        Client().execute_workflow(started, date(2000, 3, 1))


def test_method_without_its_object_names_the_fix():
    assert "activities=[Calendar(…)]" in str(run(plan, date(2000, 3, 1)).error)
    with pytest.raises(OutsideError, match="or its object"):
        Catalog().activity(Calendar.move.name)


def test_worker_executes_only_its_lists_and_the_built_in_activities():
    catalog = Catalog([plan], [Calendar(2027)])
    assert list(map(catalog.has_workflow, (plan.name, unlisted.name))) == [True, False]
    assert list(map(catalog.has_activity, (Calendar.move.name, "tocsin.signal", weekday.name))) == [
        True,
        True,
        False,
    ]


@pytest.mark.parametrize(
    ("lists", "message"),
    [
        ({"activities": [Calendar]}, "pass an object of the class"),
        ({"activities": [Calendar.move]}, "pass an object of the class"),
        ({"activities": [weekday.function]}, "weekday is not valid .* with @activity"),
        ({"activities": [Calendar(1), Calendar(2)]}, "two objects have the activity"),
        ({"workflows": [weekday]}, "pass a function with @workflow"),
    ],
)
def test_invalid_lists_are_refused(lists, message):
    with pytest.raises((TypeError, ValueError), match=message):
        Catalog(**lists)
