"""Console of an operator who looks at another team."""

from __future__ import annotations

import re

from tests.api.teams import OTHER_TEAM
from tests.support.api import Api
from tocsin_api.console.api_client import TEAM


def test_visited_team_is_shown_without_actions(api: Api, other: Api) -> None:
    api.job("own-job")
    other.job("their-job")
    for headers, shown, hidden, is_disabled in (
        ({}, "own-job", "their-job", False),
        ({"cookie": f"{TEAM}={OTHER_TEAM}"}, "their-job", "own-job", True),
    ):
        page = api.http.get("/ui/jobs", headers=headers).text
        assert shown in page
        assert hidden not in page
        (button,) = re.findall(r"<button[^>]*>Run selected", page)
        assert ("disabled" in button) == is_disabled
