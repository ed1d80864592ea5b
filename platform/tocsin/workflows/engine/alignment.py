"""Alignment of a repair with the run before it, from rehearsals of the whole repair. Pure.

A repaired item of a batch makes requests and draws UUIDs that the old run never reached. They come before those of
the later items, so the repaired item would get what belongs to the next one:

- A finished call whose arguments name no item, such as `next_number()`. If the code makes several such requests,
  each call `follows` the call whose end has led to it, and only a later request can repeat it.
- A random UUID. The first input of the repair records `uuids`, the values that the code gets in place of those that
  it draws. The finished items therefore have the same UUIDs as before, also in their variables.

A rehearsal has invented results, so the real code may take another path. `repetitions` and `readings` then apply.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from tocsin.workflows.engine.earlier_calls import Call, has_effect
from tocsin.workflows.engine.repetitions import Forecast
from tocsin.workflows.history.events import ENDS_OF_REQUESTS, Kind

ScriptData = Mapping[str, Any]


def align(
    script: ScriptData, rehearse: Callable[[ScriptData], Forecast]
) -> tuple[ScriptData, dict[str, str]]:
    """Return the script with the order of its ambiguous calls, and the `uuids` of the repair."""
    if not any(map(has_effect, script["calls"])):
        return script, {}
    forecast = rehearse(script)
    predecessors = _Predecessors(script, forecast)
    ambiguous = forecast.ambiguous_calls()
    calls = [predecessors.added_to(call) if call["runId"] in ambiguous else call for call in script["calls"]]
    if calls != script["calls"]:
        script = {**script, "calls": calls}
        forecast = rehearse(script)
    return script, forecast.uuids


class _Predecessors:
    """For each step of a script, the last call that has led to it and that the code makes again."""

    def __init__(self, script: ScriptData, forecast: Forecast) -> None:
        calls = {call["seq"]: call for call in script["calls"] if "seq" in call}
        steps_of_timers: dict[int, int] = {}
        self._by_step: dict[int | None, str | None] = {}
        for step in script["steps"]:
            steps_of_timers |= {timer["seq"]: step["number"] for timer in step["timers"]}
            seq = step["data"].get("seq")
            if step["kind"] == Kind.TIMER_FIRED:
                self._by_step[step["number"]] = self._by_step.get(steps_of_timers.get(seq))
            elif step["kind"] in ENDS_OF_REQUESTS.values() and (call := calls.get(seq)):
                is_unreached = call in forecast.unreached
                run_id = self._by_step.get(call.get("step")) if is_unreached else call["runId"]
                self._by_step[step["number"]] = run_id

    def added_to(self, call: Call) -> Call:
        run_id = self._by_step.get(call.get("step"))
        return call | {"follows": run_id} if run_id else call
