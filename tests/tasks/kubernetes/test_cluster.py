"""Errors of the client of the Kubernetes API."""

from __future__ import annotations

import asyncio

import httpx
import pytest
import respx

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin_tasks.kubernetes.cluster import RESTART_SECONDS, Cluster, ClusterError

URL = "http://127.0.0.1:1"


@respx.mock
def test_refusal_is_temporary_only_after_an_outage(monkeypatch):
    forbidden = httpx.Response(403, json={"message": "forbidden"})
    respx.get(f"{URL}/job").side_effect = [forbidden, httpx.ConnectError("refused"), forbidden, forbidden]

    async def is_temporary_at(times):
        cluster = Cluster(Settings(database_url="postgresql://localhost/unused", kubernetes_url=URL))
        results = []
        for now in times:
            monkeypatch.setattr(clock, "monotonic", lambda now=now: now)
            with pytest.raises(ClusterError) as raised:
                await cluster.get("/job")
            results.append(raised.value.is_temporary)
        await cluster.close()
        return results

    assert asyncio.run(is_temporary_at([0, 1, 2, 2 + RESTART_SECONDS])) == [False, True, True, False]
