"""`tocsin shard`: output, rejected commands and error messages."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from tests.support.command_line import tocsin
from tests.support.databases import Databases
from tests.support.moves import databases_of
from tests.support.pgbouncer import PgBouncer
from tests.support.shards import away, own_identity


def shard(url: str, *arguments: str, **env: str) -> tuple[int, str, str]:
    return tocsin("shard", *arguments, TOCSIN_DATABASE_URL=url, **env)


def test_list_and_move(sharded: str, shard_urls: list[str]) -> None:
    assert shard(sharded, "list") == (0, "0-511\t0-511\tok\n512-1023\t512-1023\tok\n", "")
    code, out, err = shard(sharded, "move", "7", "--to", shard_urls[1], "--settle", "0")
    assert (code, out.splitlines()[0]) == (0, "moved 7 from 0-511 to 512-1023: 1 partitions"), err
    assert re.match(r"pause \d+\.\d+ s", out.splitlines()[1])
    assert shard(sharded, "list")[1] == "0-511\t0-6,8-511\tok\n512-1023\t7,512-1023\tok\n"
    code, out, _ = shard(sharded, "move", "7", "--to", "512-1023", "--settle", "0")
    assert (code, out) == (0, "7 has already been moved; deleted 0 old rows\n")
    code, _, err = shard(sharded, "move", "0-10", "--to", "512-1023")
    assert code == 2
    assert "0-6,8-10 in 0-511; 7 in 512-1023" in err
    assert "move each part" in err.splitlines()[-1]


@pytest.mark.slow
def test_setting_that_changes_the_first_database_is_refused(shard_urls: list[str]) -> None:
    a, b = shard_urls
    assert tocsin("db", "upgrade", TOCSIN_DATABASE_URL=f"0-1023={a},spare={b}")[0] == 0
    token = ("token", "create", "ci", "--here")
    for layout, command in ((f"0-511={b},512-1023={a}", ("api",)), (b, ("beat",)), (b, token)):
        code, _, err = tocsin(*command, TOCSIN_DATABASE_URL=layout)
        assert (code, "first=URL" in err) == (7, True), err
    for layout in (f"first={a},0-511={b},512-1023={a}", f"0-1023={b},first={a}"):
        assert tocsin(*token, TOCSIN_DATABASE_URL=layout)[0] == 0
    with databases_of(shard_urls) as dbs:
        assert [db.execute("SELECT count(*) FROM tokens").fetchone() for db in dbs] == [(2,), (0,)]


@pytest.mark.slow
@pytest.mark.parametrize("text", ["5-4", "0-1024", "x", "-1", "1-2-3"])
def test_range_that_is_none(sharded: str, text: str) -> None:
    code, _, err = shard(sharded, "move", "--to", "512-1023", "--", text)
    assert code == 2
    assert "100-199" in err.splitlines()[-1]


def test_unknown_target_is_rejected(sharded: str) -> None:
    code, _, err = shard(sharded, "move", "0-10", "--to", "postgresql://elsewhere/x")
    assert code == 2
    assert "the shards are 0-511, 512-1023" in err
    assert "spare=URL" in err.splitlines()[-1]


@pytest.mark.slow
def test_shard_that_is_away(sharded: str, shard_urls: list[str], databases: Databases) -> None:
    with away(databases, shard_urls[1]):
        code, out, err = shard(sharded, "list")
        assert (code, out) == (1, "0-511\t0-511\tok\n512-1023\t512-1023\tunreachable\n")
        assert "512-1023" in err
        code, _, err = shard(sharded, "move", "0-10", "--to", "512-1023")
        assert code == 6
        assert "cannot be reached" in err


@pytest.mark.slow
def test_move_that_is_under_way_is_shown(sharded: str, shard_urls: list[str]) -> None:
    with databases_of(shard_urls) as (db, _):
        db.execute(
            "INSERT INTO shard_moves (partition_id, mover, lease_until)"
            " SELECT p, gen_random_uuid(), now() + interval '1 h' FROM generate_series(20, 29) p"
        )
    assert shard(sharded, "list")[1].splitlines()[0] == "0-511\t0-511\tmoving 20-29"
    code, _, err = shard(sharded, "move", "25-35", "--to", "512-1023")
    assert code == 6
    assert "5 of the partitions are being moved by another process" in err


@pytest.mark.gate
@pytest.mark.long
def test_first_half_of_a_spare_s_life(new_database: Callable[..., str]) -> None:
    urls = [new_database(migrated=False) for _ in range(2)]
    both = f"0-1023={urls[0]},spare={urls[1]}"
    for _ in range(2):  # the second pass follows the move and must not recreate partitions
        assert tocsin("db", "upgrade", TOCSIN_DATABASE_URL=both)[0] == 0
        if shard(both, "list")[1].startswith("0-1023\t0-1023\t"):
            assert shard(both, "list")[1] == "0-1023\t0-1023\tok\nspare\t-\tok\n"
            assert shard(both, "move", "0-99", "--to", "spare", "--settle", "0")[0] == 0
    assert shard(both, "list")[1] == "0-1023\t100-1023\tok\nspare\t0-99\tok\n"
    with databases_of(urls) as (old, new):
        assert old.execute("SELECT min(partition_id), count(*) FROM partitions").fetchone() == (100, 924)
        assert new.execute("SELECT min(partition_id), count(*) FROM partitions").fetchone() == (0, 100)
    renamed = f"0-99={urls[1]},100-1023={urls[0]}"  # the new layout, written down
    assert shard(renamed, "list")[1] == "0-99\t0-99\tok\n100-1023\t100-1023\tok\n"


@pytest.mark.slow
def test_behind_a_pooler_a_move_needs_the_direct_address(
    shard_urls: list[str], sharded: str, pgbouncer: PgBouncer
) -> None:
    pooled = ",".join(
        f"{span}={pgbouncer.url_of(url)}" for span, url in zip(("0-511", "512-1023"), shard_urls, strict=True)
    )
    code, _, err = shard(pooled, "move", "0-3", "--to", "512-1023")
    assert code == 6
    assert "TOCSIN_DIRECT_URL" in err.splitlines()[-1]
    code, _, err = shard(
        pooled, "move", "0-3", "--to", "512-1023", "--settle", "0", TOCSIN_DIRECT_URL=sharded
    )
    assert code == 0, err
    assert shard(pooled, "list")[1].splitlines()[1] == "512-1023\t0-3,512-1023\tok"


def test_errors_about_database_copies_include_a_fix(new_database: Callable[..., str]) -> None:
    urls = [own_identity(new_database()), new_database(), new_database()]
    code, _, err = shard(f"0-511={urls[1]},512-1023={urls[2]}", "move", "0-3", "--to", "512-1023")
    assert code == 6
    assert "nothing was moved" in err
    assert "UPDATE shard_identity" in err.splitlines()[-1]
