"""Times in the arguments of a call, which a repair compares by how far they have moved."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tocsin.clock import to_micros
from tocsin.workflows.engine.earlier_calls import EarlierCalls
from tocsin.workflows.engine.readings import _READING, Readings, micros_of, split_readings
from tocsin.workflows.history.events import Kind
from tocsin.workflows.values.added_fields import RecordClasses

THEN = datetime(2027, 1, 4, 10, 0, 0, 123456, UTC)
NOW = datetime(2027, 1, 5, 11, 30, 0, 654321, UTC)


@given(st.datetimes(datetime(2002, 1, 1), datetime(2100, 1, 1), timezones=st.just(UTC)))
def test_each_spelling_of_a_time_is_found(time):
    spellings = [time.isoformat(), f"at {time}.", time.isoformat().replace("+00:00", "Z"), time.timestamp()]
    text, readings = split_readings(json.dumps(spellings))
    assert (text, list(map(micros_of, readings))) == ('["\0", "at \0.", "\0", \0]', [to_micros(time)] * 4)


@given(
    st.lists(
        st.uuids(version=4).flatmap(lambda uuid: st.sampled_from([str(uuid), uuid.hex]))
        | st.sampled_from([THEN.isoformat(), "2027-01-04 10:00:00", "1798884000.5"])
        | st.text("0149af-:T .", max_size=14)
    ).map("".join)
)
def test_search_by_marks_finds_the_readings_of_a_plain_search(text):
    assert split_readings(text) == (_READING.sub("\0", text), _READING.findall(text))


@given(st.text("0123456789-:T .Z+ae"))
def test_any_text_is_split_without_an_error(text):
    remainder, readings = split_readings(f"9999-99-99T00:00:00 {text}")
    assert remainder.count("\0") == len(list(map(micros_of, readings)))


@pytest.mark.parametrize(
    ("earlier", "requested", "is_same"),
    [
        (THEN, NOW, True),
        (THEN + timedelta(days=30), NOW + timedelta(days=30), True),
        (THEN + timedelta(days=30), NOW + timedelta(days=31), False),
        (datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 1, 2, tzinfo=UTC), False),
    ],
    ids=["now", "offset", "other offset", "data"],
)
def test_only_times_that_have_moved_with_the_clock_name_the_same_call(earlier, requested, is_same):
    function = {"kind": Kind.ACTIVITY_WANTED, "name": "load", "kwargs": {}}
    call = function | {"runId": "key", "args": [earlier.isoformat()], "at": THEN.isoformat(), "result": 1}
    request = function | {"args": [requested.isoformat()], "at": NOW, "cleanup": None}
    assert (
        EarlierCalls([call], RecordClasses(), Readings()).take(Kind.ACTIVITY_WANTED, request) is call
    ) == is_same
