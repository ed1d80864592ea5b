"""Secrets over HTTP: write, list, delete, rewrap. Values are never returned, not even in errors."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from starlette.testclient import TestClient

from tests.api.teams import OTHER_TEAM, TEAMS, colliding_name, listed
from tests.support.api import Api, problem
from tocsin.config.settings import Settings
from tocsin.security.envelope import SecretKeyError
from tocsin.store.secrets.reading import read
from tocsin.store.shards import connect, engine_for
from tocsin_api.app import create_app

VALUE = "correct horse battery"
OLD, NEW = "o" * 32, "n" * 32


@pytest.fixture
def settings(database_url: str) -> Settings:
    return Settings(database_url=database_url, secret_key=OLD)


def uses(*names: str) -> dict[str, Any]:
    return {"http": {"url": "https://example.com/", "headers": {f"X-{n}": f"${{secret:{n}}}" for n in names}}}


def test_secret_is_written_again_and_listed_without_its_value(api: Api) -> None:
    for version in (1, 2):
        answer = api.http.put("/secrets/db", json={"value": f"{VALUE} {version}"})
        assert (answer.status_code, answer.json()["version"]) == (200, version)
        assert VALUE not in answer.text
    api.http.put("/secrets/A.1", json={"value": VALUE})
    page = api.http.get("/secrets")
    assert [(item["name"], item["version"]) for item in page.json()["items"]] == [("A.1", 1), ("db", 2)]
    assert VALUE not in page.text
    assert not any(
        VALUE in str(row) or VALUE.encode().hex() in str(row)
        for row in api.rows("SELECT s::text FROM secrets s")
    )
    assert api.http.get("/secrets/db").status_code == 405


@pytest.mark.slow
@pytest.mark.parametrize(
    "body",
    [
        {"value": "short-7"},
        {"value": "hidden-" + "x" * 33_000},
        {"value": ["hidden-in-a-list"]},
        {"value": {"hidden-a": "hidden-b"}},
        {"values": "hidden-in-another-field"},
        "hidden-text",
    ],
)
def test_refused_value_is_not_shown(api: Api, body: Any) -> None:
    answer = api.http.put("/secrets/db", json=body)
    problem(answer, 422, "validation")
    assert "hidden" not in answer.text.replace("hidden-a", "")
    assert "short-7" not in answer.text
    assert api.http.get("/secrets").json()["items"] == []


def test_invalid_secret_name_is_rejected(api: Api) -> None:
    problem(api.http.put("/secrets/a%20b", json={"value": VALUE}), 422, "validation", "secretName")


def test_without_a_key_there_are_no_secrets(database_url: str) -> None:
    with TestClient(create_app(Settings(database_url=database_url))) as http:
        assert (
            "TOCSIN_SECRET_KEY"
            in problem(http.put("/secrets/db", json={"value": VALUE}), 409, "secret_key")["fix"]
        )
    engine_for(database_url).dispose()


def test_job_that_names_no_secret_is_refused(api: Api) -> None:
    document = {"name": "j", "task": uses("db", "other")}
    api.http.put("/secrets/other", json={"value": VALUE})
    refused = problem(api.http.post("/jobs", json=document), 422, "validation", "#/task/http/headers/X-db")
    assert "tocsin secret set db" in refused["errors"][0]["fix"]
    assert api.counts()["jobs"] == 0
    api.http.put("/secrets/db", json={"value": VALUE})
    assert api.http.post("/jobs", json=document).status_code == 201
    patch = {"task": {"http": {"headers": {"X-New": "${secret:gone}"}}}}
    problem(api.http.patch("/jobs/name:j", json=patch), 422, "validation", "#/task/http/headers/X-New")


def test_secret_in_use_is_not_deleted(api: Api) -> None:
    for name in ("a", "b"):
        api.http.put(f"/secrets/{name}", json={"value": VALUE})
    api.http.post("/jobs", json={"name": "j", "task": uses("a")})
    api.http.post("/jobs", json={"name": "k", "task": uses("a")})
    assert "j, k" in problem(api.http.delete("/secrets/a"), 409, "secret_in_use")["detail"]
    api.http.delete("/jobs/name:k")
    assert api.http.patch("/jobs/name:j", json={"task": uses("b")}).status_code == 200
    # A merge patch keeps the header that it does not name.
    problem(api.http.delete("/secrets/a"), 409, "secret_in_use")
    api.http.patch("/jobs/name:j", json={"task": {"http": {"headers": {"X-a": None}}}})
    assert api.http.delete("/secrets/a").status_code == 204
    problem(api.http.delete("/secrets/a"), 404, "not_found")
    assert api.http.delete("/secrets/b?force=true").status_code == 204


@pytest.fixture
def sharded_api(sharded: str) -> Iterator[Callable[..., TestClient]]:
    """Provide the API on two shards, with keys chosen by the test."""
    with ExitStack() as stack:
        yield lambda *keys: stack.enter_context(
            TestClient(create_app(Settings(database_url=sharded, secret_key=",".join(keys))))
        )
    for shard in Settings(database_url=sharded).shards.shards:
        engine_for(shard.url).dispose()


@pytest.mark.slow
def test_new_operator_s_key_takes_over_on_all_shards(
    sharded_api: Callable[..., TestClient], sharded: str, shard_urls: list[str]
) -> None:
    names = [f"s{number}" for number in range(300)]
    with sharded_api(OLD) as http:
        for name in names:
            assert http.put(f"/secrets/{name}", json={"value": f"{VALUE} {name}"}).status_code == 200
    counts = []
    for url in shard_urls:
        with connect(url) as conn:
            counts.append(conn.execute("SELECT count(*) FROM secrets").fetchone()[0])  # type: ignore[index]
    assert sum(counts) == 300
    assert min(counts) > 50
    with sharded_api(NEW) as http:
        problem(http.post("/secrets/rotate"), 409, "secret_key")
    with sharded_api(NEW, OLD) as http:
        assert http.post("/secrets/rotate").json()["rewrapped"] == 300
        assert http.post("/secrets/rotate").json()["rewrapped"] == 0
    settings = Settings(database_url=sharded, secret_key=NEW)
    decrypted = read(settings.shards, settings.secret_keys, "default", names)
    assert decrypted.values == {name: f"{VALUE} {name}" for name in names}


def test_teams_have_separate_secrets_of_the_same_name(api: Api, other: Api, settings: Settings) -> None:
    name = colliding_name("db", prefix="secret:")
    for team, client in zip(TEAMS, (api, other), strict=True):
        assert client.http.put(f"/secrets/{name}", json={"value": f"{VALUE} {team}"}).json()["version"] == 1
    other.http.put("/secrets/theirs", json={"value": VALUE})
    assert listed(api, "/secrets", "name") == [name]
    other.job(task=uses(name))
    assert api.http.delete(f"/secrets/{name}").status_code == 204, "only the other team's secret is in use"
    problem(api.http.post("/jobs", json={"name": "j", "task": uses(name)}), 422, "validation")
    remaining = read(settings.shards, settings.secret_keys, OTHER_TEAM, [name])
    assert remaining.values == {name: f"{VALUE} {OTHER_TEAM}"}
    api.db.execute("UPDATE secrets SET namespace = 'default' WHERE name = %s", (name,))
    with pytest.raises(SecretKeyError):  # the encryption binds a value to its team
        read(settings.shards, settings.secret_keys, "default", [name])
