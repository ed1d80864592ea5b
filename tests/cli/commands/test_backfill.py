"""Pause, resume and cancel the backfills of selected jobs, against a real API."""

from __future__ import annotations

import json

import pytest

from tests.support.command_line import tocsin
from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.receiver import Receiver


@pytest.mark.gate
@pytest.mark.long
def test_backfills_are_changed_by_the_label_of_their_jobs(
    shared_platform: Platform, receiver: Receiver
) -> None:
    client, ids = shared_platform.client, {}
    for name, team in (("close", "billing"), ("export", "billing"), ("mail", "web")):
        job = shared_platform.create(name, receiver.url, schedule="@daily", labels={"team": team})
        response = client.post(f"/jobs/{job}/backfills", json={"from": "2026-01-01", "to": "2026-01-31"})
        ids[name] = response.json()["backfillId"]

    def backfill(*arguments: str) -> tuple[int, str, str]:
        return tocsin("backfill", *arguments, TOCSIN_API_URL=str(client.base_url))

    def states() -> list[str]:
        return [client.get(f"/backfills/{backfill_id}").json()["state"] for backfill_id in ids.values()]

    # The pause of a job holds a backfill through its runs.
    eventually(lambda: client.get(f"/backfills/{ids['export']}").json()["running"])

    billing = ("--label", "team=billing")
    assert "Pause 2 backfills of 2 jobs (close, export)?" in backfill("pause", *billing)[2]
    assert backfill("pause", *billing, "--expect", "3")[0] == 5
    assert backfill("pause", ids["mail"], *billing)[0] == 2
    assert states() == ["running"] * 3

    code, stdout, stderr = backfill("pause", *billing, "--yes", "--reason", "overload", "-o", "json")
    assert "to hold those that have not begun: tocsin job pause export" in stderr
    assert (code, [item["reason"] for item in json.loads(stdout)]) == (0, ["overload"] * 2)
    assert states() == ["paused", "paused", "running"]

    client.post("/jobs/name:export/pause").raise_for_status()
    code, _, stderr = backfill("resume", *billing, "--expect", "2")
    assert (code, f"{ids['export']}: " in stderr) == (1, True), (
        "the backfill of a paused job cannot be resumed"
    )
    assert states() == ["running", "paused", "running"]

    assert backfill("cancel", *billing, "--yes")[0] == 0
    assert states() == ["cancelled", "cancelled", "running"]
    assert backfill("cancel", *billing) == (0, "", "no backfills match\n")
