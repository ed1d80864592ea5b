"""The numbers of connections in docs/scaling.md are enough for the processes, and not far above their use."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.paths import APPS, ROOT
from tests.support.platform import Platform
from tests.support.postgres import StockPostgres
from tests.support.receiver import Receiver
from tocsin import Client
from tocsin.store.shards import connect

_PAGE = (ROOT / "docs/scaling.md").read_text()
_ROWS = {name: int(count) for name, count in re.findall(r"^\| (.+) \| (\d+) \| \d+ \|$", _PAGE, re.MULTILINE)}
LIMITS = {
    "node": _ROWS["node"],
    "api": _ROWS["API"],
    "worker": _ROWS["worker"] + _ROWS["worker: in addition for jobs with secrets"],
    "flows": sum(
        count for name, count in _ROWS.items() if name.startswith("worker") and "containers" not in name
    ),
}
_CONNECTED = "SELECT usename::text, count(*) FROM pg_stat_activity WHERE usename = ANY(%s) GROUP BY 1"


@pytest.fixture
def urls(database_url: str) -> Iterator[dict[str, str]]:
    """Provide an address for each kind of process, with a role that may open only the documented connections."""
    with connect(database_url) as conn:
        for role, limit in LIMITS.items():
            conn.execute(
                f"CREATE ROLE {role} LOGIN PASSWORD 'x' IN ROLE tocsin CONNECTION LIMIT {limit}".encode()
            )
        yield {role: f"postgresql://{role}:x@{database_url.partition('@')[2]}" for role in LIMITS}
        conn.execute(f"DROP ROLE {', '.join(LIMITS)}".encode())


@pytest.mark.slow
def test_processes_stay_within_the_documented_connections(
    urls: dict[str, str],
    database_url: str,
    postgres_server: StockPostgres,
    rabbitmq_vhost: str,
    receiver: Receiver,
) -> None:
    logged_before, peak = postgres_server.log_path.stat().st_size, Counter[str]()
    with Platform(urls["api"], rabbitmq_vhost, watched=database_url, TOCSIN_SECRET_KEY="k" * 32) as platform:
        platform.node(TOCSIN_DATABASE_URL=urls["node"], TOCSIN_METRICS="127.0.0.1:0")
        platform.worker(TOCSIN_DATABASE_URL=urls["worker"])
        flows = {"TOCSIN_WORKFLOWS": "workflows.shop", "SHOP_URL": receiver.url, "PYTHONPATH": str(APPS)}
        platform.worker(TOCSIN_DATABASE_URL=urls["flows"], **flows)

        for number in range(24):
            assert platform.client.put(f"/secrets/key{number}", json={"value": "some value"}).is_success

        def use(number: int) -> None:
            assert client.start_workflow("workflows.shop.together", 20).result() is not None
            assert platform.client.get("/findings").is_success
            url = f"{receiver.url}/slow?seconds=0.6&key=${{secret:key{number}}}"
            client.create_job({"name": f"job{number}", "task": {"http": {"url": url}}})
            assert client.start_run(f"job{number}").wait().status == "succeeded"

        def have_ended() -> bool:
            nonlocal peak
            peak |= Counter(dict(platform.database.execute(_CONNECTED, [list(LIMITS)]).fetchall()))
            return all(call.done() for call in calls)

        with Client(str(platform.client.base_url)) as client, ThreadPoolExecutor(24) as pool:
            calls = [pool.submit(use, number) for number in range(24)]
            platform.wait(have_ended)
        assert [call.exception() for call in calls] == [None] * 24, platform.api.text()
    assert b"too many connections" not in postgres_server.log_path.read_bytes()[logged_before:]
    assert {role: peak[role] for role, limit in LIMITS.items() if peak[role] < limit / 3} == {}
    print(peak)
