"""The privileges and password rotation that docs/operation/servers.md describes, on a platform under load."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

import psycopg
import pytest

from tests.e2e import workflow_load
from tests.e2e.witness import check_each_second_ran_once
from tests.support.command_line import tocsin
from tests.support.databases import Databases, libpq
from tests.support.paths import ROOT
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.rabbitmq import RabbitNode
from tests.support.receiver import Receiver
from tocsin.embedded import EmbeddedPostgres

pytestmark = pytest.mark.integration

_PAGE = "".join(
    (ROOT / "docs/operation" / name).read_text() for name in ("several-machines.md", "servers.md")
)
# The roles are renamed, because the tests' superuser is called tocsin.
_GROUPS, _USERS = (
    re.sub(r"--.*|\btocsin", lambda match: "own" if match[0] == "tocsin" else "", statements)
    for statements in re.findall(r"```sql\n(.*?)```", _PAGE, re.DOTALL)[:2]
)
_NODE_URL, _SERVING_URL = re.findall(r'^TOCSIN_DATABASE_URL="(.+)"$', _PAGE, re.MULTILINE)
_RIGHTS = re.findall(r"set_permissions -p tocsin \S+ '(.+)' '(.+)' '(.+)'$", _PAGE, re.MULTILINE)[0]


class Credentials:
    """Users of the database and the broker whose names end in the same letter."""

    def __init__(self, letter: str, server: str, broker: str) -> None:
        self.letter, self._server, self._broker = letter, server, broker

    @property
    def node(self) -> dict[str, str]:
        """Return the settings of a node."""
        return self._settings(_NODE_URL)

    @property
    def serving(self) -> dict[str, str]:
        """Return the settings of workers and APIs."""
        return self._settings(_SERVING_URL)

    def _settings(self, documented_url: str) -> dict[str, str]:
        database = documented_url.replace("tocsin", "own").replace("_a:", f"_{self.letter}:")
        database = database.replace("db-1,db-2", self._server)
        return {
            "TOCSIN_DATABASE_URL": database,
            "TOCSIN_BROKER_URL": self._broker.replace("guest:guest", f"tocsin_{self.letter}:PASSWORD"),
        }


def _address(server: EmbeddedPostgres) -> str:
    return server.url_of("postgres").partition("@")[2].partition("/")[0]


@contextmanager
def _documented_database(server: EmbeddedPostgres) -> Iterator[psycopg.Connection]:
    """Create the documented database and its first users without a superuser, as on a managed service."""
    url = f"postgresql://own_admin:PASSWORD@{_address(server)}"
    with psycopg.connect(libpq(server.url_of("postgres")), autocommit=True) as superuser:
        superuser.execute("CREATE ROLE own_admin LOGIN PASSWORD 'PASSWORD' CREATEROLE CREATEDB")
        try:
            with psycopg.connect(f"{url}/postgres", autocommit=True) as admin:
                for statement in _GROUPS.split(";"):
                    admin.execute(statement.encode())
            with psycopg.connect(f"{url}/own", autocommit=True) as admin:
                admin.execute(_USERS.encode())
                yield admin
        finally:
            superuser.execute("DROP DATABASE IF EXISTS own WITH (FORCE)")
            users = ", ".join(f"own_{kind}_{letter}" for kind in ("nodes", "serving") for letter in "ab")
            superuser.execute(f"DROP ROLE IF EXISTS {users}, own, own_serving, own_admin".encode())


@pytest.fixture
def database(databases: Databases) -> Iterator[psycopg.Connection]:
    """Provide the administrator's connection to the documented database with its first users."""
    with _documented_database(databases.server) as connection:
        yield connection


@pytest.mark.slow
def test_statements_need_no_superuser_on_the_newest_postgresql() -> None:
    """From version 16, the creator of a role is not allowed to act as that role."""
    with EmbeddedPostgres(settings={"fsync": False}) as server, _documented_database(server) as admin:
        assert admin.info.server_version >= 180000
        users = Credentials("a", _address(server), "amqp://guest:guest@127.0.0.1:1/unused")
        assert tocsin("db", "upgrade", **users.node)[0] == 0
        with psycopg.connect(users.serving["TOCSIN_DATABASE_URL"], autocommit=True) as serving:
            serving.execute("DELETE FROM runs")
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                serving.execute("DROP TABLE runs")
        admin.execute(_USERS.replace("_a ", "_b ").encode())
        admin.execute("DROP ROLE own_nodes_a, own_serving_a")


def test_documented_broker_url_has_the_documented_user_and_virtual_host() -> None:
    (urls,) = re.findall(r'^TOCSIN_BROKER_URL="(amqp.+)"$', _PAGE, re.MULTILINE)
    accounts = {(url.path[1:], url.username) for url in map(urlsplit, urls.split(";"))}
    assert accounts == set(re.findall(r"set_permissions -p (\S+) (\S+)", _PAGE))


@pytest.mark.slow
def test_passwords_rotate_without_a_missed_run(
    database: psycopg.Connection, databases: Databases, rabbitmq_node: RabbitNode, receiver: Receiver
) -> None:
    superuser = databases.server.url_of("own")
    server = _address(databases.server)
    broker = rabbitmq_node.add_vhost("rights")
    old, new = (Credentials(letter, server, broker) for letter in "ab")

    def add_broker_user(letter: str) -> None:
        rabbitmq_node.add_user(f"tocsin_{letter}", "PASSWORD")
        rabbitmq_node.set_permissions("rights", f"tocsin_{letter}", *_RIGHTS)

    add_broker_user("a")
    assert tocsin("db", "upgrade", **old.node)[0] == 0
    urls = old.serving
    with Platform(urls["TOCSIN_DATABASE_URL"], urls["TOCSIN_BROKER_URL"], watched=superuser) as platform:

        def start(users: Credentials) -> list[Process]:
            return [
                platform.node(**users.node),
                platform.worker(**users.serving, **workflow_load.environment()),
            ]

        processes = [*start(old), *start(old)]
        job = platform.create("each-second", f"{receiver.url}/ok", schedule={"every": "1s"})
        orders = workflow_load.start(platform)
        receiver.wait_for(lambda request: request.path == "/ok", count=3)
        assert tocsin("doctor", **old.node) == (0, "", "no problems found\n")

        add_broker_user("b")
        database.execute(_USERS.replace("_a ", "_b ").encode())
        processes += [*start(new), *start(new)]
        for process in processes[:4]:
            assert process.terminate() == 0
        platform.client = platform.api_with(**new.serving)
        platform.database.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename LIKE 'own%_a'"
        )
        database.execute("DROP ROLE own_nodes_a, own_serving_a")
        rabbitmq_node.ctl("delete_user", "tocsin_a")
        receiver.wait_for_more(3)

        runs = platform.quiet(job)
        workflow_load.judge(platform, orders)
        assert {run["status"] for run in runs} == {"succeeded"}
        check_each_second_ran_once(run["runId"] for run in runs)
        assert tocsin("doctor", **new.node) == (0, "", "no problems found\n")
        assert [p.name for p in processes if "permission denied" in p.text()] == []
    rabbitmq_node.delete_vhost("rights")
    rabbitmq_node.ctl("delete_user", "tocsin_b")
