"""Order of releases."""

from datetime import UTC, datetime

from tocsin.model.release import Release, Releases, Work
from tocsin.model.served_teams import ServedTeams
from tocsin.workflows.values.parameter_forms import parameters_of

WORK = Work("a", "default", "shop")


def release(name, functions, created, activated=None, workers=1, **fields):
    created_at, activated_at = (day and datetime(2027, 3, day, tzinfo=UTC) for day in (created, activated))
    return Release(
        name=name, pools=frozenset(["default"]), functions=frozenset(functions), created_at=created_at,
        activated_at=activated_at, workers=workers, **fields,
    )  # fmt: skip


def test_applications_in_one_pool_have_their_own_current_release() -> None:
    shop = [release("shop-1", "a", 1), release("shop-2", "ab", 2, 5), release("shop-3", "ab", 3, 4)]
    releases = Releases([*shop, release("crm-2", "c", 7), release("crm-1", "c", 6)])
    assert [item.name for item in filter(releases.is_current, releases.ranked)] == ["shop-2", "crm-1"]
    assert releases.having(WORK._replace(pool="gpu")) == []


def names(releases):
    return [item.name for item in releases]


def test_releases_without_workers_come_last_unless_they_are_current() -> None:
    releases = [release("1", "a", 1), release("2", "a", 2, 2, workers=0), release("3", "a", 3, 3, workers=0)]
    assert names(Releases(releases).candidates(WORK)) == ["3", "1", "2"]


def test_releases_of_other_teams_neither_replace_nor_get_work() -> None:
    billing, shop = (ServedTeams.parse(team) for team in ("billing", "shop"))
    releases = Releases([release("shop", "a", 1, teams=shop), release("billing", "a", 2, 2, teams=billing)])
    assert (names(releases.candidates(WORK)), all(map(releases.is_current, releases.ranked))) == (
        ["shop"],
        True,
    )


def test_encrypted_arguments_need_the_releases_whose_parameters_are_not_covered() -> None:
    def texts(first: str): ...
    def number(first: int): ...
    def extended(first: int, second: int = 0): ...

    releases = Releases(
        release(function.__name__, "a", day, day, parameters={"a": parameters_of(function)})
        for day, function in enumerate((texts, number, extended), 1)
    )
    needed = [
        names(releases.needed_by(WORK, {"args": [value]})) for value in (1, "one", {"tocsin/sealed": ""})
    ]
    assert needed == [["extended"], ["texts"], ["extended", "texts"]]


def test_shared_library_does_not_make_two_applications_one() -> None:
    def of_app(name, workflow, day, **fields):
        return release(name, [workflow, "common.notify"], day, day, **fields)

    releases = Releases([
        of_app("renamed", "old.lead", 1, workers=0), of_app("crm-1", "crm.lead", 2), of_app("crm-2", "crm.lead", 3),
        of_app("shop-1", "shop.order", 4), of_app("shop-2", "shop.purchase", 5),
    ])  # fmt: skip
    assert names(filter(releases.is_current, releases.ranked)) == ["shop-2", "crm-2"]
    assert names(releases.related(releases.get("crm-1"))) == ["crm-2", "crm-1"]
