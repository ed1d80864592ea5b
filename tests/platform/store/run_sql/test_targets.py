"""Target by which the failures of each kind of task are grouped."""

from __future__ import annotations

from typing import Any

import psycopg
from psycopg.types.json import Jsonb

from tocsin.store.run_sql.targets import TARGET_SQL

POD = {"spec": {"containers": [{"image": "first:1"}, {"image": "second:1"}]}}
TARGETS: list[tuple[str, dict[str, Any], str | None]] = [
    ("http", {"url": "https://shop.example:8443/close?key=1"}, "shop.example:8443"),
    ("docker", {"image": "reports:1"}, "reports:1"),
    ("kubernetes", {"cronJob": "nightly"}, "nightly"),
    ("kubernetes", {"template": POD}, "first:1"),
    ("command", {"script": "true"}, "the-job"),
    ("notice", {"webhook": "https://chat.example/token"}, None),
    *((kind, {"name": "shop.close"}, "shop.close") for kind in ("celery", "function", "workflow", "future")),
]


def test_each_kind_has_its_target(database_url: str) -> None:
    query = f"SELECT {TARGET_SQL} FROM (VALUES ('the-job', %s, %s)) AS j (name, task_kind, definition)"
    with psycopg.connect(database_url.replace("+psycopg", "")) as conn:
        for kind, fields, target in TARGETS:
            assert conn.execute(query, (kind, Jsonb({"task": {kind: fields}}))).fetchone() == (target,), kind
