"""Alignment of a repair with the run before it, from rehearsals of the whole repair. Pure.

A repaired item of a batch makes requests and draws UUIDs that the old run never reached. They come before those of
the later items, so the repaired item would get what belongs to the next one:

- A finished call whose arguments name no item, such as `next_number()`. If the code makes several such requests,
  each call `follows` the call whose end has led to it, and only a later request can repeat it.
- Random numbers. With `ownSeeds`, new work draws from other sequences (`random_numbers`). That is wrong for a loop
  that draws at the start of each item, which happens after the new work of the previous one. So both ways are tried.
- A random UUID, if neither way gives all finished calls theirs. The first input of the repair then records `uuids`,
  the values that the code gets in place of those that it draws.

Finished items can also draw in another order than before, for example because the repaired item keeps its semaphore.
A third way does not depend on that order, and is preferred unless it fits worse: each input of the script gets
the numbers that the code has `drawn` after it in the old run, as a `redraw`.

New work may be the first to use a UUID that finished calls share, such as the ID of a batch whose first item has
failed. A last rehearsal lets the missed calls claim such UUIDs, so that the new work gets the earlier ones as well.

A rehearsal has invented results, so the real code may take another path. `repetitions` and `readings` then apply.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import chain
from operator import attrgetter
from typing import Any, NamedTuple
from uuid import UUID

from tocsin.workflows.engine.earlier_calls import Call, may_have_effect, outcome_of, seen_readings
from tocsin.workflows.engine.readings import is_uuid
from tocsin.workflows.engine.repetitions import Forecast
from tocsin.workflows.history.events import ENDS_OF_REQUESTS, Kind

ScriptData = Mapping[str, Any]


def align(
    script: ScriptData, run_id: str, rehearse: Callable[[ScriptData], Forecast]
) -> tuple[ScriptData, dict[str, str]]:
    """Return the script with `ownSeeds` and the order of its ambiguous calls, and the `uuids` of the repair."""
    if not any(map(may_have_effect, script["calls"])):
        return script, {}
    script = _with_leaders(script)
    ways = []
    if _has_draws_after_failure(script):
        ways.append(_with_order(_with_redraws(script, run_id), rehearse))
    if not ways or ways[0].misses:
        ways.append(_with_old_sequence(script, rehearse))
    best = min(ways, key=attrgetter("unreached_count", "misses"))
    return best.script, _with_shared_uuids(best, rehearse).uuids


class _Rehearsed(NamedTuple):
    """Script with the result of its rehearsal."""

    script: ScriptData
    forecast: Forecast

    @property
    def missed_calls(self) -> list[Call]:
        """Executed calls that the code has not made again."""
        return list(filter(may_have_effect, self.forecast.unreached.remaining()))

    @property
    def unreached_count(self) -> int:
        """Number of the missed calls."""
        return len(self.missed_calls)

    @property
    def misses(self) -> int:
        """Number of executed calls that the code has not made again, or has made with other UUIDs."""
        return self.unreached_count + len(self.forecast.uuids)


def _with_shared_uuids(way: _Rehearsed, rehearse: Callable[[ScriptData], Forecast]) -> Forecast:
    """Return a forecast in which the missed calls claim UUIDs of new work, if all calls with those UUIDs are made."""
    missed = {call["runId"] for call in way.missed_calls if _uuids_of(call)}
    if not missed:
        return way.forecast
    calls = [call | {"isMissed": True} if call["runId"] in missed else call for call in way.script["calls"]]
    other = _Rehearsed(way.script, rehearse({**way.script, "calls": calls}))
    claimed = {UUID(earlier) for earlier in other.forecast.uuids.values()}
    # A failed call ties its UUID to an item as well. No repair makes the calls of an `except` block again.
    remaining = (call for call in other.forecast.unreached.remaining() if call.get("cleanup") != "except")
    is_complete = all(claimed.isdisjoint(_uuids_of(call)) for call in remaining)
    before, after = ({call["runId"] for call in each.missed_calls} for each in (way, other))
    return other.forecast if is_complete and after < before else way.forecast


def _uuids_of(call: Call) -> set[UUID]:
    return {UUID(reading) for reading in seen_readings(call) if is_uuid(reading)}


def _with_order(script: ScriptData, rehearse: Callable[[ScriptData], Forecast]) -> _Rehearsed:
    forecast = rehearse(script)
    unreached = {call["runId"]: call for call in script["calls"] if call in forecast.unreached}
    ambiguous = forecast.ambiguous_calls()
    calls = [
        _with_predecessor(call, unreached) if call["runId"] in ambiguous else call for call in script["calls"]
    ]
    if calls == script["calls"]:
        return _Rehearsed(script, forecast)
    script = {**script, "calls": calls}
    return _Rehearsed(script, rehearse(script))


def _with_old_sequence(script: ScriptData, rehearse: Callable[[ScriptData], Forecast]) -> _Rehearsed:
    """Return the better of the two ways in which finished work draws from the sequence of the old run."""
    best = _with_order({**script, "ownSeeds": True}, rehearse)
    if not best.misses:
        return best
    other = _with_order(script, rehearse)
    return min((other, best) if _may_draw_after_failure(script) else (best, other), key=attrgetter("misses"))


def _has_draws_after_failure(script: ScriptData) -> bool:
    later_inputs = (step["data"] for step in script["steps"] if step["number"] > script["firstCause"])
    unreached_calls = (call for call in script["calls"] if "seq" not in call)
    return any("drawn" in data for data in chain(later_inputs, unreached_calls))


def _with_redraws(script: ScriptData, run_id: str) -> ScriptData:
    """Return a script whose inputs have their old numbers. No other code can draw those again.

    The end of a call also has the numbers of the timers that it has started, since new timers replace those.
    """
    fired = {
        step["data"]["seq"]: step["data"] for step in script["steps"] if step["kind"] == Kind.TIMER_FIRED
    }
    timers_by_call = {
        step["data"]["seq"]: [fired.get(timer["seq"], {}).get("drawn", []) for timer in step["timers"]]
        for step in script["steps"]
        if step["kind"] in ENDS_OF_REQUESTS.values()
    }

    def redraw(data: Mapping[str, Any], name: object) -> dict[str, Any]:
        return {"seed": f"{run_id}/redraw/{name}", "numbers": data.get("drawn", [])}

    def of_step(step: dict[str, Any]) -> dict[str, Any]:
        return step | {"data": step["data"] | {"redraw": redraw(step["data"], step["number"])}}

    def of_call(call: Call) -> Call:
        timers = timers_by_call.get(call.get("seq"), [])
        if not (outcome_of(call) and ("drawn" in call or any(timers))):
            return call
        return call | {"redraw": redraw(call, call["runId"]) | {"timers": timers}}

    steps, calls = list(map(of_step, script["steps"])), list(map(of_call, script["calls"]))
    return {**script, "steps": steps, "calls": calls, "ownSeeds": True, "redraws": True}


def _may_draw_after_failure(script: ScriptData) -> bool:
    """Return whether a step that the script omits may have drawn numbers for the next item."""
    numbers = {step["number"] for step in script["steps"]}
    return any(
        "volatile" in call
        and "step" in call
        and call["step"] not in numbers
        and call.get("cleanup") != "except"
        for call in script["calls"]
    )


def _with_leaders(script: ScriptData) -> ScriptData:
    """Return a script whose calls name the call whose end has led to them, directly or through timers.

    A call that this repair does not reach loses its step, and the next repair may need its order.
    """
    run_ids = {call["seq"]: call["runId"] for call in script["calls"] if "seq" in call}
    by_timer: dict[int, str | None] = {}
    by_step: dict[int | None, str | None] = {}
    for step in script["steps"]:
        seq = step["data"].get("seq")
        if step["kind"] == Kind.TIMER_FIRED:
            by_step[step["number"]] = by_timer.get(seq)
        elif step["kind"] in ENDS_OF_REQUESTS.values():
            by_step[step["number"]] = run_ids.get(seq)
        by_timer |= {timer["seq"]: by_step.get(step["number"]) for timer in step["timers"]}

    def with_leader(call: Call) -> Call:
        leader = by_step.get(call.get("step"))
        return call | {"ledBy": leader} if leader else call

    return {**script, "calls": list(map(with_leader, script["calls"]))}


def _with_predecessor(call: Call, unreached: Mapping[str, Call]) -> Call:
    """Return a call that `follows` the last call that has led to it and that the code makes again."""
    leader = call.get("ledBy")
    while leader and leader in unreached:
        leader = unreached[leader].get("ledBy")
    return call | {"follows": leader} if leader else call
