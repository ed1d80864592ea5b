"""Query parameters that several operations share."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from tocsin_api.http.pagination import Limit
from tocsin_api.http.query import Flag, Query, QueryInstant, Seconds

MAX_WAIT = 30.0


class NoQuery(Query):
    """Empty query."""


class WaitQuery(Query):
    """Long polling of a run."""

    wait_sec: Seconds = Field(
        0, ge=0, le=MAX_WAIT, description="Maximum number of seconds to wait for the end of the run."
    )


class DeleteQuery(Query):
    """Treatment of unfinished runs when their job is deleted."""

    runs: Literal["keep", "cancel"] = Field("keep", description="Keep or cancel the job's unfinished runs.")
    force: Flag = Field(False, description="Delete the job even if other jobs run after it.")


class SpanQuery(Query):
    """Range of scheduled times; default: from a day ago to a day ahead."""

    from_: QueryInstant | None = Field(None, alias="from", description="Start of the range.")
    to: QueryInstant | None = Field(None, description="End of the range.")
    limit: Limit


class WriteQuery(Query):
    """Dry run of a write."""

    dry_run: Flag = Field(
        False,
        description="Validate the request and return the result with status 200, without writing anything.",
    )
