"""Each way to make a worker execute something, tried by the team that the worker serves and by another one."""

from __future__ import annotations

from contextlib import ExitStack
from typing import Any

import pytest
import redis
from celery import Celery
from kombu import Connection, Exchange, Queue

from tests.support.command_line import tocsin
from tests.support.paths import APPS
from tests.support.platform import Platform
from tocsin import durable
from tocsin.config.settings import Settings
from tocsin.diagnosis import teams
from tocsin.diagnosis.examination import examine
from tocsin.embedded import EmbeddedBroker
from tocsin.model.access import Role
from tocsin.store.access import tokens
from tocsin.store.shards import parse_shards, transactions
from workflows.effects import Ledger

pytestmark = pytest.mark.slow
PASSED_ON, REFUSED = (
    "does not serve the team shop (TOCSIN_TEAMS)",
    "belongs to a Celery app that does not serve",
)


def job(pool: str, **task: Any) -> dict[str, Any]:
    return {"pool": pool, "task": task}


def ways(tag: str, url: str) -> dict[str, tuple[dict[str, Any], str]]:
    """Return the job of each way, with the error that stops it for the team shop."""
    charge = {"name": "billing.charge", "args": [tag]}
    mail = {"name": "shop.mail", "args": [tag]}
    with Celery("billing", set_as_current=False) as app:
        canvas = durable(app.signature("billing.charge", [tag], queue="billing")).task
    return {
        "workflow": (job("billing", workflow={"name": "billing.statement", "args": [tag]}), PASSED_ON),
        "function": (job("billing", function={"name": "team_code.billing.export", "args": [tag]}), PASSED_ON),
        "HTTP call from the pool": (job("billing", http={"url": f"{url}/{tag}"}), PASSED_ON),
        "Celery task through the app": (job("billing", celery=charge), PASSED_ON),
        "Celery task by name": (job("shop", celery=charge), REFUSED),
        "Celery task to the queue": (job("shop", celery=mail | {"queue": "billing"}), REFUSED),
        "Celery task by routing key": (job("shop", celery=mail | {"exchange": "billing", "routing_key": "billing"}), REFUSED),
        "Celery task without an app": (job("default", celery={"name": "any", "args": [tag], "queue": "billing"}), REFUSED),
        "canvas in the pool": (job("billing", **canvas), PASSED_ON),
        "canvas from another pool": (job("shop", **canvas), REFUSED),
        **{
            f"{way} of a workflow": (job("shop", workflow={"name": "call", "args": [way, tag]}), error)
            for way, error in dict.fromkeys(("activity", "child", "child with an ID", "function"), PASSED_ON).items()
        },
        "signature of a workflow": (job("shop", workflow={"name": "call", "args": ["signature", tag]}), REFUSED),
    }  # fmt: skip


class Company:
    """Billing has a worker of its own. That of the shop also serves billing, and a third one serves all teams."""

    def __init__(self, platform: Platform, folder: Any) -> None:
        self.platform, self.folder = platform, folder
        self.headers = {team: self.token(team, Role.EDITOR) for team in ("billing", "shop")}
        # As its Celery worker would: the broker drops a message whose routing key has no binding yet.
        with Connection(platform.broker_url) as broker:
            Queue("billing", Exchange("billing"), "billing").declare(channel=broker.default_channel)
        common = {"PYTHONPATH": str(APPS), "LEDGER_FOLDER": str(folder)}
        self.workers = [
            platform.process(
                "worker", **common, TOCSIN_TEAMS=served, TOCSIN_POOLS=team, TOCSIN_RELEASE=f"{team}-1",
                TOCSIN_WORKFLOWS=f"team_code.{team}", TOCSIN_CELERY_APP=f"team_code.{team}", **env,
            )
            for team, served, env in (
                ("billing", "billing", {"TOCSIN_FUNCTIONS": "team_code.billing"}), ("shop", "shop,billing", {})
            )
        ]  # fmt: skip
        platform.node()
        for worker in self.workers:
            worker.wait_for_line("celery_app_registered")
        platform.worker(TOCSIN_TEAMS="*")

    def token(self, team: str, role: Role) -> dict[str, str]:
        shard = parse_shards(self.platform.database_url).shards[0]
        _, text = transactions.run(
            shard, lambda conn: tokens.create(conn, team, "ci", role, lasts=None, by="test")
        )
        return {"authorization": f"Bearer {text}"}

    def send(self, team: str, method: str, path: str, body: Any = None) -> Any:
        return self.platform.client.request(method, path, json=body, headers=self.headers[team])

    def run(self, team: str, name: str, document: dict[str, Any]) -> str:
        self.send(team, "POST", "/jobs", {"name": name, **document}).raise_for_status()
        return self.send(team, "POST", f"/jobs/name:{name}/runs").raise_for_status().json()["runId"]

    def errors(self, tag: str) -> str:
        """Return the errors of all runs that belong to the job or the workflow with this name."""
        rows = self.platform.database.execute(
            "SELECT error FROM runs r JOIN jobs j USING (job_id) WHERE strpos(concat(j.definition, j.name, r.own), %s) > 0",
            (tag,),
        )
        return str(rows.fetchall())

    def queued_tasks(self) -> str:
        with redis.Redis.from_url(self.platform.broker_url) as broker:
            return str(broker.lrange("billing", 0, -1))


@pytest.fixture(scope="module")
def company(databases, template_database, tmp_path_factory):
    name = databases.create(template=template_database)
    with ExitStack() as stack:
        broker = stack.enter_context(EmbeddedBroker())
        platform = stack.enter_context(
            Platform(databases.server.url_of(name), broker.url, TOCSIN_AUTH="token")
        )
        yield Company(platform, tmp_path_factory.mktemp("ledgers"))
    databases.drop(name)


def test_code_of_a_team_is_executed_only_for_that_team(company: Company, receiver) -> None:
    names = list(ways("", receiver.url))
    tags = {(team, way): f"{team}-{names.index(way):02}x" for team in ("shop", "billing") for way in names}
    del tags["billing", "Celery task by name"]  # the shop's app would send it to its own queue
    for (team, way), tag in tags.items():
        company.run(team, tag, ways(tag, receiver.url)[way][0])

    def is_executed(tag: str) -> bool:
        calls = str([request.path for request in receiver.requests()])
        return bool(Ledger(tag, company.folder).lines()) or tag in company.queued_tasks() + calls

    def outcome(team: str, way: str) -> str:
        tag = tags[team, way]
        return (
            "executed"
            if is_executed(tag)
            else "stopped"
            if ways(tag, "")[way][1] in company.errors(tag)
            else ""
        )

    table = dict.fromkeys(tags, "")

    def is_complete() -> bool:
        table.update({key: outcome(*key) for key, result in table.items() if not result})
        return all(table.values())

    try:
        company.platform.wait(is_complete)
    finally:
        print(
            *(f"{way:32} {table.get(('billing', way), '-'):10} {table['shop', way]}" for way in names),
            sep="\n",
        )
    assert table == {(team, way): "executed" if team == "billing" else "stopped" for team, way in tags}
    assert not any(is_executed(tag) for (team, _), tag in tags.items() if team == "shop")
    settings = Settings(database_url=company.platform.database_url, broker_url=company.platform.broker_url)
    findings = [
        finding for finding in examine(settings, [teams.unserved_teams]) if finding.code == "team_unserved"
    ]
    assert "no worker of the queue tocsin.workflow.default.billing serves the team shop" in [
        f.seen for f in findings
    ]


def test_team_sees_and_activates_only_its_own_releases(company: Company) -> None:
    def names(team: str) -> set[str]:
        return {release["name"] for release in company.send(team, "GET", "/releases").json()["items"]}

    assert (names("billing"), names("shop")) == ({"billing-1", "shop-1"}, {"shop-1"})
    statuses = [
        company.send(team, "POST", f"/releases/{release}/{action}", body).status_code
        for team, release, action, body in (
            ("billing", "billing-1", "activate", {}),
            ("billing", "shop-1", "activate", {}),  # it serves two teams
            ("shop", "billing-1", "activate", {}),
            ("shop", "billing-1", "workflows", {"runs": {}}),
        )
    ]
    assert statuses == [200, 403, 404, 404]


def test_commands_of_an_operator_obey_the_chosen_team(company: Company) -> None:
    company.send(
        "shop", "POST", "/workflows", {"workflow": "call", "id": "later", "delay": "1h"}
    ).raise_for_status()
    token = company.token("default", Role.ADMIN)["authorization"].removeprefix("Bearer ")
    env = {
        "TOCSIN_API_URL": str(company.platform.client.base_url),
        "TOCSIN_TOKEN": token,
        "TOCSIN_TEAM": "shop",
    }
    assert "later" in tocsin("workflow", "list", **env)[1]
    assert "read-only access to other teams" in " ".join(
        tocsin("workflow", "start", "call", **env)[2].split()
    )
    assert tocsin("maintenance", "off", **env)[0] == 0


def test_workers_with_teams_take_no_commands_from_flower(company: Company) -> None:
    run = company.run("billing", "waiting", job("unserved", http={"url": "http://127.0.0.1:1/"}))
    with Celery(broker=company.platform.broker_url, set_as_current=False) as app:
        options = {"reply": True, "limit": 3, "timeout": 60}
        for replies in (
            app.control.revoke(run, **options),
            app.control.add_consumer("tocsin.default.unserved", **options),
        ):
            errors = [answer.get("error", "") for reply in replies for answer in reply.values()]
            assert ["accepts no commands" in error for error in errors] == [True] * 3
        assert len(app.control.ping(limit=1, timeout=60)) == 1
    assert company.send("billing", "GET", f"/runs/{run}").json()["status"] != "cancelled"
