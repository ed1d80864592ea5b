"""Data of `tocsin dev --demo`: the jobs and workflows of a shop, with every kind of trouble that the console shows.

Jobs, live runs and workflows are created through the API. `demo_history` adds the past runs.
"""

from __future__ import annotations

from datetime import timedelta
from itertools import product
from typing import Any

from tocsin import clock
from tocsin_cli.client import Client, job_path
from tocsin_cli.dev import demo_history

WORKFLOW_MODULE = "demo_workflows"
_REGIONS = ("de", "fr", "it", "nl", "pl", "uk", "us")
# Jobs that each region has: name, owner, and schedule with places for a minute and an hour.
_REGIONAL = (
    *(
        (name, "finance", "{} {} * * *")
        for name in ("invoices", "dunning", "payouts", "vat-report", "refunds")
    ),
    *((name, "logistics", "{} * * * *") for name in ("stock-sync", "tracking")),
    *((name, "logistics", "{} {} * * mon-fri") for name in ("pick-lists", "returns", "carrier-rates")),
    *((name, "marketing", "{} {} * * tue,fri") for name in ("newsletter", "coupons", "segments")),
    *((name, "data", "{} */6 * * *") for name in ("search-index", "product-feed")),
    *(
        (name, "platform", "{} {} * * *")
        for name in ("sitemap", "purge-carts", "cache-warm-up", "audit-export")
    ),
)
_CELERY_JOBS = ("newsletter", "segments", "purge-carts")
_WORKFLOWS: tuple[tuple[str, str, list[Any]], ...] = (
    ("order-1041", "checkout", ["1041", 2490]),
    ("order-1042", "checkout", ["1042", 12900, "USD"]),
    ("order-1043", "checkout", ["1043", 5600, "CHF"]),
    ("order-1044", "checkout", ["1044", 799]),
    ("onboarding-c-207", "onboarding", ["c-207"]),
    ("invoice-7", "approval", ["invoice-7"]),
    ("invoice-8", "approval", ["invoice-8"]),
    ("invoice-9", "approval", ["invoice-9"]),
    ("subscription-c-88", "subscription", ["c-88", 12]),
    ("refund-311", "refund", ["311"]),  # no worker has this function
    ("catalog-import", "catalog_import", [500]),
)


def load(client: Client, database_url: str, target: str) -> None:
    """Create the demo data, unless the team has it. `target`: URL of the sample target."""
    if client.get("/jobs", name="extract")["items"]:
        return
    client.post(
        "/jobs", {"name": "on-call", "owner": "platform", "task": {"notice": {"webhook": f"{target}/hello"}}}
    )
    jobs = [client.post("/jobs", document) for document in (*_regional_jobs(target), *_special_jobs(target))]
    # A past success of a paused job would release the runs that are meant to wait for it.
    demo_history.write(database_url, [job for job in jobs if not job["paused"]])
    client.post(f"{job_path('coupons-uk')}/pause", {"reason": "campaign is on hold"})
    _start_waiting_runs(client, target)
    for workflow_id, function, arguments in _WORKFLOWS:
        body = {"id": workflow_id, "workflow": f"{WORKFLOW_MODULE}.{function}", "args": arguments}
        client.post("/workflows", body)
    client.post("/workflows/invoice-8/signal", {"name": "decide", "args": ["approved"]})
    client.post("/workflows/invoice-9/cancel", {"reason": "sent twice"})


def _http(url: str) -> dict[str, Any]:
    return {"http": {"url": url}}


def _regional_jobs(target: str) -> list[dict[str, Any]]:
    return [
        {
            "name": f"{name}-{region}",
            "owner": owner,
            "labels": {"region": region},
            "schedule": {
                "cron": cron.format(number * 7 % 60, 4 + number * 5 % 17),
                "timeZone": "Europe/Berlin",
            },
            "task": {"celery": {"name": f"shop.{name.replace('-', '_')}", "args": [region]}}
            if name in _CELERY_JOBS
            else _http(f"{target}/hello?job={name}&region={region}"),
        }
        for number, ((name, owner, cron), region) in enumerate(product(_REGIONAL, _REGIONS))
    ]


def _special_jobs(target: str) -> list[dict[str, Any]]:
    hello = _http(f"{target}/hello")
    nightly = {"cron": "30 2 * * *", "timeZone": "Europe/Berlin"}
    warehouse = {"owner": "data", "concurrency": {"key": "warehouse", "max": 1}}
    close = {"description": "Books the day's orders.", "labels": {"tier": "money"}, "notify": "on-call"}
    return [
        {"name": "extract", "owner": "data", "schedule": "10 1 * * *", "task": hello},
        {"name": "transform", "owner": "data", "schedule": "20 1 * * *", "after": "extract", "task": hello},
        {"name": "publish", "owner": "data", "schedule": "30 1 * * *", "after": "transform", "task": hello},
        {"name": "nightly-close", "owner": "finance", "schedule": nightly, "task": hello, **close},
        {"name": "fx-rates", "owner": "finance", "schedule": "*/20 * * * *", "task": hello},
        {
            "name": "db-backup",
            "owner": "platform",
            "task": {"docker": {"image": "postgres:18", "command": ["pg_dump"]}},
        },
        {"name": "warehouse-sync", "task": _http(f"{target}/slow"), "timeout": "2h", **warehouse},
        {"name": "warehouse-report", "task": hello, **warehouse},
        {"name": "train-ranking", "owner": "data", "pool": "gpu", "task": hello},
        {"name": "bank-import", "owner": "finance", "schedule": "0 6 * * *", "paused": True, "task": hello},
    ]


def _start_waiting_runs(client: Client, target: str) -> None:
    now = clock.now().replace(microsecond=0)
    for name, minutes in (("warehouse-sync", 25), ("warehouse-report", 12), ("train-ranking", 40)):
        client.post(f"{job_path(name)}/runs", {"nominalTime": (now - timedelta(minutes=minutes)).isoformat()})
    blocked = {"owner": "finance", "after": "bank-import", "task": _http(f"{target}/hello")}
    late = {"at": (now - timedelta(seconds=65)).isoformat()}
    client.post("/jobs", {"name": "reconcile", "schedule": late, **blocked})
    # The clock is read again, because a deadline that has passed before the job exists does not count.
    soon = {"at": (clock.now().replace(microsecond=0) + timedelta(seconds=2)).isoformat()}
    client.post(
        "/jobs", {"name": "settle", "schedule": soon, "serviceLevel": {"startWithin": "10s"}, **blocked}
    )
