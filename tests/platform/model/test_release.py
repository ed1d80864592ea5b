"""Order of releases."""

from datetime import UTC, datetime

from tocsin.model.release import Release, Releases


def release(name, functions, created, activated=None, workers=1):
    created_at, activated_at = (day and datetime(2027, 3, day, tzinfo=UTC) for day in (created, activated))
    return Release(
        name=name, pools=frozenset(["default"]), functions=frozenset(functions), created_at=created_at,
        activated_at=activated_at, workers=workers,
    )  # fmt: skip


def test_applications_in_one_pool_have_their_own_current_release() -> None:
    shop = [release("shop-1", "a", 1), release("shop-2", "ab", 2, 5), release("shop-3", "ab", 3, 4)]
    releases = Releases([*shop, release("crm-2", "c", 7), release("crm-1", "c", 6)])
    assert [item.name for item in filter(releases.is_current, releases.ranked)] == ["shop-2", "crm-1"]
    assert releases.having("a", "gpu") == []


def test_fallback_skips_releases_without_workers() -> None:
    releases = Releases([release("1", "a", 1), release("2", "a", 2, 2, workers=0), release("3", "a", 3, 3)])
    assert [releases.fallback(name, "a", "default") for name in "31"] == ["1", None]
