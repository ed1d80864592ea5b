"""Team isolation and role permissions, checked against the operations table for every operation and role."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

import httpx
import pytest
from starlette.testclient import TestClient

from tests.support.api import TASK, problem
from tocsin.clock import now
from tocsin.config.settings import Settings
from tocsin.model.access import Principal, Role, Scope, parse_token
from tocsin.store.access import tokens
from tocsin.store.shards import connect, engine_for, transactions
from tocsin_api.app import create_app
from tocsin_api.auth.tokens import _cache
from tocsin_api.http.request import Operation
from tocsin_api.operations import OPERATIONS

BODIES: dict[str, Any] = {
    "setDuty": {"duty": "cordoned"},
    "setSecret": {"value": "x"},
    "completeRun": {"status": "succeeded"},
    "createJob": {"name": "new", "task": TASK},
    "startWorkflow": {"workflow": "shop.pay"},
    "createToken": {"name": "new"},
    "updateJob": {"description": "x"},
    "resetWorkflow": {"event": 2},
    "moveWorkflows": {"runs": {}},
    "startBackfill": {"from": "2026-03-20"},
    **{name: {"name": "x"} for name in ("signalWorkflow", "queryWorkflow", "updateWorkflow")},
}
# Operations on a single resource that belongs to a team.
OWNED = [
    operation
    for operation in OPERATIONS
    if operation.scope not in (Scope.PUBLIC, Scope.CLUSTER) and operation.parameters
]


class Teams:
    """API that requires tokens and contains resources of team `a`."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.http = TestClient(create_app(settings))
        self.headers = {
            (team, role): self.token(team, role) for team in ("a", "b", "default") for role in Role
        }
        admin_headers = self.headers["a", Role.ADMIN]
        job = self.http.post("/jobs", json={"name": "one", "task": TASK}, headers=admin_headers).json()
        run = self.http.post("/jobs/name:one/runs", headers=admin_headers).json()
        flow = self.http.post(
            "/workflows", json={"workflow": "shop.pay", "id": "flow"}, headers=admin_headers
        ).json()
        token = self.http.post("/tokens", json={"name": "ci"}, headers=admin_headers).json()
        self.ids = {
            "job_id": job["jobId"], "run_id": run["runId"], "workflow_id": flow["runId"],
            "token_id": token["tokenId"], "secret_name": "none", "answer_id": "0", "worker_id": "w", "code": "not_found",
            "message_id": "0" * 32, "backfill_id": "bf_" + job["jobId"][4:], "release_name": "none",
        }  # fmt: skip

    def token(self, team: str, role: Role, lasts: timedelta | None = None) -> dict[str, str]:
        _, text = transactions.run(
            self.settings.shards.shards[0],
            lambda conn: tokens.create(conn, team, f"{team}-{role}", role, lasts=lasts, by="test"),
        )
        return {"authorization": f"Bearer {text}"}

    def call(self, operation: Operation, headers: dict[str, str]) -> httpx.Response:
        path = operation.path.format(**self.ids)
        body = BODIES.get(operation.name, {}) if operation.request is not None else None
        method = "HEAD" if operation.streams else operation.method  # a stream ends only with its run
        return self.http.request(method, path, json=body, headers=headers)


@pytest.fixture
def teams(database_url: str) -> Iterator[Teams]:
    _cache.__init__()  # type: ignore[misc]  # each test has a database of its own
    made = Teams(Settings(database_url=database_url, auth="token"))
    with made.http:
        yield made
    engine_for(database_url).dispose()


def test_no_operation_reads_or_changes_data_of_another_team(teams: Teams) -> None:
    assert len(OWNED) > 20
    leaks = []
    for operation in OWNED:
        answer = teams.call(operation, teams.headers["b", Role.ADMIN])
        if answer.status_code != 404 and operation.name != "setSecret":  # creates one in the caller's team
            leaks.append(f"{operation.name}: {answer.status_code} {answer.text[:200]}")
    assert leaks == []
    for path in ("/jobs", "/workflows", "/dead-letters", "/audit-events"):
        seen = teams.http.get(path, headers=teams.headers["b", Role.ADMIN]).text
        assert "one" not in seen
        assert "flow" not in seen
    own = teams.http.get("/jobs/name:one", headers=teams.headers["a", Role.VIEWER]).json()
    assert own["version"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("who", [*(("a", role) for role in Role), ("default", Role.ADMIN)])
def test_role_permissions_match_the_operations_table(teams: Teams, who: tuple[str, Role]) -> None:
    team, role = who
    principal = Principal(name="", namespace=team, role=role, operator=team == "default")
    wrong = []
    for operation in OPERATIONS:
        if operation.token:
            continue  # authorized by its own token
        answer = teams.call(operation, teams.headers[who])
        allowed = answer.status_code != 403
        if allowed != principal.may(operation.scope) or answer.status_code == 401:
            wrong.append(f"{operation.name}: {answer.status_code}")
    assert wrong == []


def test_without_a_valid_token_nothing_is_shown(teams: Teams) -> None:
    valid = teams.headers["a", Role.ADMIN]["authorization"]
    token = parse_token(valid.removeprefix("Bearer "))
    assert token is not None
    expired = teams.token("a", Role.ADMIN, lasts=timedelta(0))["authorization"]
    forged = f"Bearer tcn_{token.token_id}_{'x' * 43}"
    for text in ("", "Basic eA==", "Bearer", "Bearer nonsense", expired, forged, valid[:-1]):
        answer = teams.http.get("/jobs", headers={"authorization": text} if text else {})
        error = problem(answer, 401, "unauthenticated")
        assert token.secret not in str(error)
        assert answer.headers["www-authenticate"].startswith("Bearer")
    assert teams.http.get("/healthz").status_code == 200
    admin = teams.headers["a", Role.ADMIN]
    assert teams.http.delete(f"/tokens/{token.token_id}", headers=admin).status_code == 204
    _cache.__init__()  # type: ignore[misc]  # seconds later
    problem(teams.http.get("/jobs", headers=admin), 401, "unauthenticated")


@pytest.mark.slow
def test_audit_log_records_every_change_and_its_actor(teams: Teams) -> None:
    editor_headers = teams.headers["a", Role.EDITOR]
    teams.http.patch("/jobs/name:one", json={"description": "new"}, headers=editor_headers)
    teams.http.post("/jobs/name:one/pause", json={"reason": "holidays"}, headers=editor_headers)
    teams.http.put("/secrets/key", json={"value": "hunter2"}, headers=teams.headers["a", Role.ADMIN])
    refused = teams.http.post("/jobs", json={"name": "one", "task": TASK}, headers=editor_headers)
    assert refused.status_code == 409
    events = teams.http.get("/audit-events", headers=teams.headers["a", Role.ADMIN]).json()["items"]
    entries = [(event["operation"], event["actor"], event["reason"]) for event in events]
    assert ("pauseJob", "a-editor", "holidays") in entries
    assert ("updateJob", "a-editor", None) in entries
    assert [event["operation"] for event in events].count("createJob") == 1, (
        "what was refused has changed nothing"
    )
    assert next(event for event in events if event["operation"] == "updateJob")["change"] == {
        "description": "new"
    }
    assert "hunter2" not in str(events)


def test_only_operators_create_the_first_token_of_a_team(teams: Teams) -> None:
    body = {"name": "ada", "role": "admin", "team": "search"}
    refused = teams.http.post("/tokens", json=body, headers=teams.headers["a", Role.ADMIN])
    assert (refused.status_code, "default" in refused.json()["fix"]) == (403, True)
    made = teams.http.post("/tokens", json=body, headers=teams.headers["default", Role.ADMIN])
    assert made.status_code == 201, made.text
    who = teams.http.get("/whoami", headers={"authorization": f"Bearer {made.json()['token']}"}).json()
    assert who.pop("expiresAt")
    assert who == {"name": "ada", "namespace": "search", "role": "admin", "operator": False}


def test_operators_revoke_tokens_of_other_teams(teams: Teams) -> None:
    operator = teams.headers["default", Role.ADMIN]
    for headers in (operator, operator | {"tocsin-team": "search"}):
        body = {"name": "ada", "role": "admin", "team": "search"}
        made = teams.http.post("/tokens", json=body, headers=headers).json()
        own = {"authorization": f"Bearer {made['token']}"}
        path = f"/tokens/{made['tokenId']}"
        problem(teams.http.delete(path, headers=teams.headers["a", Role.ADMIN]), 404, "not_found")
        problem(teams.http.delete(path, headers=teams.headers["default", Role.EDITOR]), 403, "forbidden")
        assert teams.http.delete(path, headers=headers).status_code == 204
        _cache.__init__()  # type: ignore[misc]  # seconds later
        problem(teams.http.get("/whoami", headers=own), 401, "unauthenticated")
    log = teams.http.get("/audit-events", headers=teams.token("search", Role.ADMIN)).json()["items"]
    assert [(change["operation"], change["actor"]) for change in log] == [
        ("revokeToken", "default-admin"),
        ("createToken", "default-admin"),
    ] * 2


def test_end_of_a_token_is_announced(teams: Teams) -> None:
    soon, late = (teams.token("a", Role.VIEWER, lasts=timedelta(days=days)) for days in (13, 15))
    answer = teams.http.get("/jobs", headers=soon)
    end = datetime.fromisoformat(answer.headers["tocsin-token-expires"])
    assert timedelta(days=12) < end - now() < timedelta(days=13)
    assert "tocsin-token-expires" not in teams.http.get("/jobs", headers=late).headers


@pytest.mark.slow
def test_operators_have_read_only_access_to_other_teams(teams: Teams) -> None:
    body = {"name": "dashboard", "role": "viewer", "allTeams": True}
    token = teams.http.post("/tokens", json=body, headers=teams.headers["default", Role.ADMIN]).json()
    operator = {"authorization": f"Bearer {token['token']}", "tocsin-team": "a"}
    assert "one" in [job["name"] for job in teams.http.get("/jobs", headers=operator).json()["items"]]
    problem(teams.http.get("/audit-events", headers=operator), 403, "forbidden")  # requires an admin
    for headers in (operator, teams.headers["default", Role.ADMIN] | {"tocsin-team": "a"}):
        problem(teams.http.post("/jobs/name:one/pause", headers=headers), 403, "forbidden")
    stranger = teams.headers["b", Role.ADMIN] | {"tocsin-team": "a"}
    problem(teams.http.get("/jobs", headers=stranger), 403, "forbidden")


@pytest.mark.slow
@pytest.mark.parametrize("role", [Role.VIEWER, Role.EDITOR])
def test_only_old_tokens_of_the_operators_team_read_other_teams_without_a_grant(teams: Teams, role) -> None:
    problem(
        teams.http.get("/jobs", headers=teams.token("default", role) | {"tocsin-team": "a"}), 403, "forbidden"
    )
    headers = teams.token("default", role) | {"tocsin-team": "a"}
    with connect(teams.settings.database_url) as conn:
        newest = "(SELECT max(created_at) FROM tokens)"
        conn.execute(f"UPDATE tokens SET all_teams = NULL WHERE created_at = {newest}")  # as 0.2.0 creates it
    assert teams.http.get("/jobs", headers=headers).status_code == 200


def test_other_teams_cannot_get_the_grant(teams: Teams) -> None:
    body = {"name": "curious", "team": "a", "allTeams": True}
    for team in ("a", "default"):
        problem(
            teams.http.post("/tokens", json=body, headers=teams.headers[team, Role.ADMIN]), 403, "forbidden"
        )


@pytest.mark.slow
def test_answer_of_a_workflow_is_shown_only_to_its_team(teams: Teams) -> None:
    own, stranger = (teams.headers[team, Role.ADMIN] for team in ("a", "b"))
    workflow = f"/workflows/{teams.ids['workflow_id']}"
    answer_id = teams.http.post(f"{workflow}/query", json={"name": "total"}, headers=own).json()["answerId"]
    with connect(teams.settings.database_url) as conn:
        conn.execute("UPDATE workflow_inbox SET answer = %s WHERE kind = 'query'", ['{"result": 42}'])
    assert teams.http.get(f"{workflow}/answers/{answer_id}", headers=own).json()["result"] == 42
    problem(teams.http.get(f"{workflow}/answers/{answer_id}", headers=stranger), 404, "not_found")


def test_tokens_are_listed_only_for_their_team(teams: Teams) -> None:
    headers = teams.headers["b", Role.ADMIN] | {"tocsin-team": "b"}  # a member may name its own team
    items = teams.http.get("/tokens", headers=headers).json()["items"]
    assert {token["name"] for token in items} == {f"b-{role}" for role in Role}
