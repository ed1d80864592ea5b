"""Methods as activities, and the lists of a worker, also in the test environment."""

from datetime import date
from typing import Generic, TypeVar

import pytest

from tocsin import Client, activity, workflow
from tocsin.testing import Environment
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.errors import DeterminismError, OutsideError
from tocsin.workflows.testing import replay, run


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


class Channel:
    @activity
    async def send(self) -> str:
        return type(self).__name__

    @activity(name="close")
    async def close(self) -> str:
        return type(self).__name__


class Mail(Channel): ...


class Sms(Channel): ...


class Pager(Channel):
    @activity
    async def send(self) -> str:
        return f"loud {await super().send.function()}"


class Fax(Channel):
    async def send(self) -> str:
        return "paper"


@workflow
async def notify(*classes: str) -> list[str]:
    return [await method() for name in classes for method in (globals()[name].send, globals()[name].close)]


def test_each_subclass_executes_its_own_calls():
    with Environment(workflows=[notify], activities=[Mail(), Sms(), Pager(), Channel()]):
        replies = Client().execute_workflow(notify, "Sms", "Mail", "Pager", "Channel", "Pager")
    assert replies == [
        "Sms",
        "Sms",
        "Mail",
        "Mail",
        "loud Pager",
        "Pager",
        "Channel",
        "Channel",
        "loud Pager",
        "Pager",
    ]
    assert (Sms.send.name, Sms.close.name) == (f"{__name__}.Sms.send", "Sms.close")


@pytest.mark.parametrize(
    ("objects", "called", "message"),
    [
        ([Mail()], "Sms", "Sms.send is unknown"),
        ([Mail(), Sms()], "Channel", r"several listed objects inherit it, call .*Sms\.send"),
    ],
)
def test_method_does_not_run_on_an_object_of_another_class(objects, called, message):
    with Environment(workflows=[notify], activities=objects), pytest.raises(OutsideError, match=message):
        Client().execute_workflow(notify, called)


def test_override_without_the_decorator_needs_to_be_the_only_object():
    with pytest.raises(ValueError, match="each override @activity"):
        Catalog(activities=[Mail(), Fax()])


def test_stand_in_for_a_method_applies_to_its_subclasses():
    stand_ins = {Channel.send: lambda: "any", Mail.send: lambda: "mail", "close": lambda: "closed"}
    assert run(notify, "Sms", "Mail", activities=stand_ins).result == ["any", "closed", "mail", "closed"]


T = TypeVar("T")


class Repository(Generic[T]):
    @activity
    def save(self, value: T) -> list[T]:
        return [value]


class Days(Repository[date]): ...


class Names(Repository[str]): ...


@workflow
async def save_both() -> list[str]:
    saved = await Days.save(date(2027, 1, 5)) + await Names.save("2027-01-05")
    return [type(value).__name__ for value in saved]


def test_method_of_a_generic_base_class_has_the_types_of_each_subclass():
    assert run(save_both, activities=[Days(), Names()]).result == ["date", "str"]


def test_history_of_release_0_6_has_the_name_of_the_base_class():
    history = run(notify, "Channel", activities=[Sms()]).history
    history[0].data.update(args=["Sms"])
    with pytest.raises(DeterminismError, match=r"Sms\.send"):
        replay(notify, history)
    history[0].data.update(rules=6)
    replay(notify, history)
