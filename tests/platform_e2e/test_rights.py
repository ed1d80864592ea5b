"""The privileges and password rotation that docs/production.md describes, on a platform under load."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from platform_e2e.platform import Platform
from platform_e2e.witness import check_each_second_ran_once
from support.command_line import tocsin
from support.databases import Databases, libpq
from support.processes import Process
from support.rabbitmq import RabbitNode
from support.receiver import Receiver

_PAGE = (Path(__file__).parents[2] / "docs/production.md").read_text()
# The roles are renamed, because the tests' superuser is called tocsin.
_GROUPS, _USERS = (
    re.sub(r"--.*|\btocsin", lambda match: "own" if match[0] == "tocsin" else "", statements)
    for statements in re.findall(r"```sql\n(.*?)```", _PAGE, re.DOTALL)[:2]
)
_RIGHTS = re.findall(r"set_permissions -p tocsin \S+ '(.+)' '(.+)' '(.+)'$", _PAGE, re.MULTILINE)[0]


class Credentials:
    """Users of the database and the broker whose names end in the same letter."""

    def __init__(self, letter: str, server: str, broker: str) -> None:
        self.letter, self._server, self._broker = letter, server, broker

    @property
    def node(self) -> dict[str, str]:
        """Return the settings of a node."""
        return self._settings("nodes")

    @property
    def serving(self) -> dict[str, str]:
        """Return the settings of workers and APIs."""
        return self._settings("serving")

    def _settings(self, kind: str) -> dict[str, str]:
        database = f"postgresql://own_{kind}_{self.letter}:PASSWORD@{self._server}/own"
        return {
            "TOCSIN_DATABASE_URL": database,
            "TOCSIN_BROKER_URL": self._broker.replace("guest:guest", f"tocsin_{self.letter}:PASSWORD"),
        }


@pytest.fixture
def database(databases: Databases) -> Iterator[psycopg.Connection]:
    """Provide a superuser connection to the documented database with its first users."""
    url = libpq(databases.server.url_of("postgres"))
    with psycopg.connect(url, autocommit=True) as admin:
        for statement in _GROUPS.split(";"):
            admin.execute(statement.encode())
        with psycopg.connect(libpq(databases.server.url_of("own")), autocommit=True) as connection:
            connection.execute(_USERS.encode())
            yield connection
        admin.execute("DROP DATABASE own WITH (FORCE)")
        admin.execute("DROP ROLE own_nodes_b, own_serving_b, own, own_serving")


def test_each_password_is_changed_without_a_missed_run(
    database: psycopg.Connection, databases: Databases, rabbitmq_node: RabbitNode, receiver: Receiver
) -> None:
    superuser = databases.server.url_of("own")
    server = superuser.partition("@")[2].partition("/")[0]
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
            return [platform.node(**users.node), platform.worker(**users.serving)]

        processes = [*start(old), *start(old)]
        job = platform.create("each-second", f"{receiver.url}/ok", schedule={"every": "1s"})
        receiver.wait_for(lambda request: request.path == "/ok", count=3)
        assert tocsin("doctor", **old.node) == (0, "", "no problems found\n")

        add_broker_user("b")
        database.execute(_USERS.replace("_a ", "_b ").encode())
        processes += [*start(new), *start(new)]
        for process in processes[:4]:
            assert process.terminate() == 0
        platform.client = platform.api_with(**new.serving)
        database.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename LIKE 'own%_a'")
        database.execute("DROP ROLE own_nodes_a, own_serving_a")
        rabbitmq_node.ctl("delete_user", "tocsin_a")
        receiver.wait_for_more(3)

        runs = platform.quiet(job)
        assert {run["status"] for run in runs} == {"succeeded"}
        check_each_second_ran_once(run["runId"] for run in runs)
        assert tocsin("doctor", **new.node) == (0, "", "no problems found\n")
        assert [p.name for p in processes if "permission denied" in p.text()] == []
    rabbitmq_node.delete_vhost("rights")
    rabbitmq_node.ctl("delete_user", "tocsin_b")
