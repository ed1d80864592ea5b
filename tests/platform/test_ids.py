"""IDs round-trip to and from their parts; partitions are evenly distributed and stable."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tocsin import ids

AT = datetime(2026, 3, 1, 12, tzinfo=UTC)
JOB_ID_LENGTH, RUN_ID_LENGTH = 36, 50


@given(st.uuids(), st.datetimes(min_value=datetime(1970, 1, 1), max_value=datetime(4000, 1, 1)))
def test_run_id_is_read_back(job: UUID, at: datetime) -> None:
    at = at.replace(tzinfo=UTC)
    text = ids.run_id(job, at)
    key = ids.parse_run_id(text)
    assert key is not None
    assert (key.job_id, key.scheduled_at, key.partition) == (job, at, ids.partition_of(job))
    assert str(key) == text


@pytest.mark.slow
@given(st.text(max_size=70).filter(lambda text: len(text) not in (JOB_ID_LENGTH, RUN_ID_LENGTH)))
def test_text_of_another_length_is_not_an_id(text: str) -> None:
    assert ids.parse_run_id(text) is None
    assert ids.parse_job_id(text) is None


@pytest.mark.slow
@given(st.uuids(), st.integers(0, RUN_ID_LENGTH), st.characters(exclude_characters="0123456789abcdefjnoru_"))
def test_id_with_a_wrong_character_is_rejected(job: UUID, position: int, character: str) -> None:
    for text in (ids.format_job_id(job), ids.run_id(job, AT)):
        index = position % len(text)
        malformed = text[:index] + character + text[index + 1 :]
        assert ids.parse_run_id(malformed) is None
        assert ids.parse_job_id(malformed) is None


@pytest.mark.parametrize("at", [datetime(1969, 12, 31, tzinfo=UTC), datetime(9999, 1, 1, tzinfo=UTC)])
def test_scheduled_time_that_no_id_can_hold_is_refused(at: datetime) -> None:
    with pytest.raises(ValueError, match="between 1970 and 4253"):
        ids.run_id(UUID(int=1), at)


def test_job_id_is_a_version_7_uuid_in_the_partition_of_its_name() -> None:
    job = ids.new_job_id("default", "nightly", AT)
    assert job.version == 7
    assert job.variant == "specified in RFC 4122"
    assert ids.partition_of(job) == ids.partition_of_name("default", "nightly")
    assert ids.parse_job_id(ids.format_job_id(job)) == job
    assert ids.new_job_id("default", "nightly", AT) != job


def test_job_ids_sort_by_creation_time() -> None:
    made = [ids.new_job_id("default", f"job-{n}", AT + timedelta(milliseconds=n)) for n in range(100)]
    assert sorted(made) == made


def test_run_ids_of_a_job_sort_by_scheduled_time() -> None:
    job = ids.new_job_id("default", "nightly", AT)
    made = [ids.run_id(job, AT + timedelta(microseconds=7**n)) for n in range(18)]
    assert sorted(made) == made


def test_names_spread_evenly_over_the_partitions() -> None:
    counts = Counter(ids.partition_of_name("default", f"job-{n}") for n in range(102_400))
    assert len(counts) == ids.PARTITIONS
    assert 50 < min(counts.values()) <= max(counts.values()) < 160


def test_partition_of_a_name_never_changes() -> None:
    """A change here would strand every job that exists."""
    assert ids.partition_of_name("default", "nightly-close") == 489
    assert ids.partition_of(UUID("01890a5d-ac96-774b-bcce-b302099a8057")) == 0x057
