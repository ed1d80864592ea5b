"""TOCSIN_COORDINATOR, TOCSIN_ZOOKEEPER_AUTH and TOCSIN_ZONE: accepted values and error messages."""

from __future__ import annotations

import pytest

from tocsin.config.coordinator_address import ZooKeeperAddress, parse_auth, parse_coordinator
from tocsin.config.settings import Settings, load
from tocsin.errors import InvalidError


@pytest.mark.parametrize(
    ("text", "hosts", "chroot"),
    [
        ("zookeeper://a:1,b:2/c", ("a:1", "b:2"), "/c"),
        ("zookeeper://zk-1.example.org, zk_2:2182/a/b.c/", ("zk-1.example.org:2181", "zk_2:2182"), "/a/b.c"),
        ("zookeeper://[::1]:2181", ("[::1]:2181",), "/tocsin"),
        ("zookeeper://10.0.0.1/", ("10.0.0.1:2181",), "/tocsin"),
    ],
)
def test_ensemble(text: str, hosts: tuple[str, ...], chroot: str) -> None:
    assert parse_coordinator(text) == ZooKeeperAddress(hosts=hosts, chroot=chroot)
    assert Settings(coordinator=text).zookeeper == ZooKeeperAddress(hosts=hosts, chroot=chroot)


def test_postgres_is_the_default() -> None:
    assert Settings().zookeeper is None
    assert Settings(coordinator="postgres").zookeeper is None


@pytest.mark.parametrize(
    ("name", "value", "said"),
    [
        ("COORDINATOR", "", "`postgres` or `zookeeper://host:port,host:port/chroot`"),
        ("COORDINATOR", "zk://a:1/b", "`postgres` or `zookeeper://host:port,host:port/chroot`"),
        ("COORDINATOR", "zookeeper://", "write host:port"),
        ("COORDINATOR", "zookeeper://a:1,,b:2/c", "write host:port"),
        ("COORDINATOR", "zookeeper://a:b/c", "write host:port"),
        ("COORDINATOR", "zookeeper://a:70000/c", "70000 is not a valid port"),
        ("COORDINATOR", "zookeeper://a:0/c", "0 is not a valid port"),
        ("COORDINATOR", "zookeeper://a:1/b//c", "is not a valid chroot"),
        ("COORDINATOR", "zookeeper://a:1/b/../c", "is not a valid chroot"),
        ("COORDINATOR", "zookeeper://a:1/zookeeper/x", "is not a valid chroot"),
        ("COORDINATOR", "zookeeper://a:1/b c", "is not a valid chroot"),
        ("ZOOKEEPER_AUTH", "beat", "must be `user:password`"),
        ("ZOOKEEPER_AUTH", ":secret", "must be `user:password`"),
        ("ZOOKEEPER_AUTH", "beat:", "must be `user:password`"),
        ("ZOOKEEPER_NEXT_AUTH", "beat", "must be `user:password`"),
        ("ZOOKEEPER_NEXT_AUTH", "beat:new", "needs TOCSIN_ZOOKEEPER_AUTH"),
        ("ZONE", "eu west", "a zone is at most 63"),
        ("ZONE", "a@b", "a zone is at most 63"),
        ("ZONE", "z" * 64, "a zone is at most 63"),
    ],
)
def test_bad_value_is_refused_by_its_name(
    monkeypatch: pytest.MonkeyPatch, name: str, value: str, said: str
) -> None:
    monkeypatch.setenv(f"TOCSIN_{name}", value)
    with pytest.raises(InvalidError) as refused:
        load()
    [problem] = refused.value.problems
    assert problem.pointer == f"TOCSIN_{name}"
    assert said in problem.detail
    assert "`tocsin help settings`" in problem.fix


def test_password_is_not_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    assert parse_auth("beat:se:cret") == ("beat", "se:cret")
    assert "hidden" not in repr(Settings(zookeeper_auth="beat:hidden"))
    monkeypatch.setenv("TOCSIN_ZOOKEEPER_AUTH", "verysecret")
    with pytest.raises(InvalidError) as refused:
        load()
    assert "verysecret" not in str(refused.value) + str(refused.value.problems)
