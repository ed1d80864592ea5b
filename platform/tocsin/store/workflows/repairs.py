"""Preparation of a repair: the script (`workflows/engine/repair`) is stored in the inbox of the run that has ended.

The run that continues it takes the script from there, with the history before it and the unread messages
(`hand_over`). A child that was in progress, or whose failure is a cause, is prepared in the same way, and is
continued when the repaired workflow requests it again. Cost: the last chapters of all these workflows.

Weakness: if corrected code no longer requests a child, the rows in that child's inbox remain.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import dropwhile
from typing import Any

from sqlalchemy import Connection, literal_column, select, text

from tocsin.clock import to_micros
from tocsin.ids import RunKey, own_run, own_run_id, parse_run_id
from tocsin.model.policy import is_unrepeatable
from tocsin.model.status import FINAL, Reason, RunStatus
from tocsin.store.runs import cancellation
from tocsin.store.runs.manual import run_condition
from tocsin.store.schema.tables import runs, workflow_inbox
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.transactions import database_now
from tocsin.store.workflows import lookup, workflow_tasks
from tocsin.store.workflows.consent import Consent
from tocsin.store.workflows.hand_over import deliver, read_script, set_cancellation_aside, take_script
from tocsin.store.workflows.messages import history, key_parameters, send, table_key
from tocsin.store.workflows.sql import REPAIR_ITEM, repair_policy
from tocsin.workflows.engine.earlier_calls import OUTCOME, Call, has_effect, outcome_of
from tocsin.workflows.engine.identity import first_run_of
from tocsin.workflows.engine.repair import REFUSALS
from tocsin.workflows.engine.repetitions import REPAIR_STOPPED
from tocsin.workflows.history.event_data import Input, from_json
from tocsin.workflows.history.events import (
    BY_PARENT,
    ENDINGS,
    ENDS_OF_REQUESTS,
    INPUTS,
    MESSAGES,
    NUMBERED,
    REQUESTS,
    Event,
    Kind,
    deadline_in,
    without,
)
from tocsin.workflows.messages import listed_in
from tocsin.workflows.values.exact_json import from_text

_NOT_REPEATED = (
    "(the reset has not repeated it, because it has one attempt; a reset with --repeat-failed does)"
)
_STOPS = (REPAIR_STOPPED, *REFUSALS)
_IS_LINK = runs.c.own["task"]["workflow"]["name"].astext == lookup.LINK
_INTERRUPTED = {
    "reason": Reason.CANCELLED.value,
    "error": "it was interrupted when its workflow ended and must not be repeated; it may have taken effect",
}
# Index: runs_pkey, run_outputs_pkey. Returns these activities and children of a workflow.
_RUNS = f"""
SELECT t.seq, r.* FROM unnest(CAST(:seqs AS int8[])) AS t (seq) CROSS JOIN LATERAL (
    SELECT r.status, r.reason, r.error, {repair_policy("r")} AS retry_policy, r.started_at,
           coalesce(r.output, o.content) AS output, coalesce(r.output_type, o.content_type) AS output_type
    FROM runs r LEFT JOIN (SELECT * FROM run_outputs WHERE ON_DAYS(scheduled_at)) o
         USING (partition_id, job_id, scheduled_at, attempt)
    WHERE r.partition_id = :part AND r.job_id = :job AND ON_DAYS(r.scheduled_at)
      AND r.scheduled_at = CAST(:scheduled_at AS timestamptz) + t.seq * interval '1 microsecond'
    LIMIT 1
) r
"""
# Index: runs_pkey. Returns the positions of the children that exist and have continued these earlier ones.
_CONTINUING = """
SELECT t.n FROM unnest(CAST(:jobs AS uuid[]), CAST(:times AS timestamptz[]), CAST(:earlier AS text[]))
                WITH ORDINALITY AS t (job_id, scheduled_at, earlier, n)
WHERE t.earlier = (SELECT r.own #>> '{task,workflow,runId}' FROM runs r
                   WHERE r.partition_id = :part AND r.job_id = t.job_id AND r.scheduled_at = t.scheduled_at
                     AND ON_DAYS(r.scheduled_at))
"""


@dataclass(slots=True)
class _Step:
    """Input of a history, with its number and the decisions after it."""

    number: int
    input: Event
    decisions: list[Event] = field(default_factory=list)


@dataclass(slots=True)
class _Request:
    """Activity or child in a history, with the steps that requested, dropped and ended it."""

    call: Call
    step: int
    run_id: str  # of the run that it has become, if any; that of `call` may be an earlier one
    refused: int | None = None  # step in which a repair has stopped at it
    dropped: int | None = None
    ended: int | None = None
    is_stopped: bool = False  # the code has waited for its end after it was dropped


@dataclass(slots=True)
class _Causes:
    """Causes of a failure, as numbers of steps and of decisions."""

    withheld: set[int]  # steps whose inputs are not passed again
    # Steps in which the code raised, and continues at the present time.
    raised: set[int] = field(default_factory=set)
    opened: set[int] = field(default_factory=set)  # other steps in which it may decide differently
    failed: set[int] = field(default_factory=set)  # requests to try again
    requested: set[int] = field(default_factory=set)  # those of them that the operator has named
    handled: set[int] = field(default_factory=set)  # requests whose failures other tasks were still handling
    side_effects: set[int] = field(default_factory=set)  # to call again

    @property
    def first_step(self) -> int:
        """Number of the first step from which the new run may differ."""
        return min(self.raised | self.opened | self.withheld)


@dataclass(frozen=True, slots=True)
class Preview:
    """Calls of a workflow, each with its recorded outcome and the steps that requested (`step`) and `ended` it."""

    calls: list[Call] = field(default_factory=list)
    continued: set[int] = field(default_factory=set)  # numbers of those that a repair repeats or continues
    unreached: list[Call] = field(default_factory=list)  # of earlier runs
    first_step: int = 0
    is_prepared: bool = False  # its script is stored, so it keeps its failed calls
    inputs: list[Any] = field(default_factory=list)  # data of the start, the messages and the side effects


def lock(conn: Connection, key: RunKey) -> str | None:
    """Lock a workflow, so that it stores no events and receives no messages; return its status."""
    cancellation.lock_run_triggers(conn, key.job_id, key.scheduled_at)
    return conn.execute(select(runs.c.status).where(run_condition(key)).with_for_update()).scalar()


def end(conn: Connection, key: RunKey, reason: str) -> bool:
    """Lock a workflow and terminate it, but keep an unread cancellation; return whether it had ended before."""
    if lock(conn, key) in (None, *FINAL):
        return True
    set_cancellation_aside(conn, key)
    cancellation.cancel(conn, key, reason)
    return False


def is_link(conn: Connection, key: RunKey) -> bool:
    """Return whether a child stands for a workflow with an ID of the team."""
    return conn.execute(select(runs.c.status).where(run_condition(key), _IS_LINK)).first() is not None


def has_script(conn: Connection, key: RunKey) -> bool:
    """Return whether a repair of this run is prepared, and no worker has begun it."""
    inbox = select(workflow_inbox.c.item).where(table_key(workflow_inbox, key))
    return conn.execute(inbox.where(workflow_inbox.c.kind == Kind.REPAIR.value)).first() is not None


def preview(conn: Connection, key: RunKey) -> Preview:
    """Return the calls of a workflow's last chapter as a repair would see them."""
    if (repair := read_script(conn, key)) is not None:
        script: dict[str, Any] = dict(repair.data)
        first = script["firstCause"]
        calls = [call for call in script["calls"] if call.get("step", first) >= first or not outcome_of(call)]
        return Preview(unreached=[without(call, "seq", "step") for call in calls], is_prepared=True)
    if not (steps := _last_chapter(history(conn, key))):
        return Preview()
    requests, unreached, causes = _analyse(conn, key, steps, ())
    first = causes.first_step
    needed = {
        seq: request
        for seq, request in requests.items()
        if request.dropped is None or request.dropped >= first
    }
    calls = [request.call | {"step": request.step, "ended": request.ended} for request in needed.values()]
    _add_outcomes(conn, key, needed, causes, lambda _: True)
    continued = {
        seq
        for seq, request in needed.items()
        if request.call.get("awaited", True) and not outcome_of(request.call)
    }
    # The keys of `Input` record the code's own random numbers and times, which would then count as data.
    inputs = [
        without(step.input.data, *Input.__optional_keys__)
        for step in steps
        if step.input.kind in (Kind.STARTED, Kind.CONTINUED, *MESSAGES)
    ]
    inputs += [event.data for step in steps for event in step.decisions if event.kind is Kind.NOTED]
    return Preview(calls, continued, unreached, first, inputs=inputs)


def _analyse(
    conn: Connection, key: RunKey, steps: Sequence[_Step], failed: Collection[int]
) -> tuple[dict[int, _Request], list[Call], _Causes]:
    """Return the results of `_requests`, and the causes, which include the requests with the numbers in `failed`."""
    requests, calls = _requests(steps, key)
    _follow_children(conn, key, requests.values())
    causes = _causes(steps, _ending(steps))
    causes.opened.add(len(steps) - 1)
    causes.failed &= requests.keys()  # the others are time limits
    causes.handled &= requests.keys()
    for seq in requests.keys() & failed:
        if (step := requests[seq].ended) is not None:
            causes.failed.add(seq)
            causes.requested.add(seq)
            causes.withheld.add(step)
    for request in requests.values():
        if "withheld" in request.call:
            causes.opened.add(request.step)
        if request.refused is not None:
            causes.withheld.add(request.refused)
        if child := requests.get(request.call.get("child", 0)):
            request.call["after"] = child.call["runId"]
    _mark_after_readings(requests.values(), causes.first_step)
    return requests, calls, causes


def _mark_after_readings(requests: Iterable[_Request], first_cause: int) -> None:
    """Mark the calls that may contain a time or a random number that the repair changes."""
    later = (request.call for request in requests if request.step >= first_cause)
    for call in dropwhile(lambda call: "volatile" not in call, later):
        call["afterReading"] = True


def _ending(steps: Sequence[_Step]) -> Event | None:
    return next((event for event in steps[-1].decisions if event.kind in ENDINGS), None)


def prepare(conn: Connection, key: RunKey, reason: str, consent: Consent) -> bool:
    """End a workflow and store its script, unless it has one; return whether it has done any work."""
    if is_link(conn, key):
        return _stop_link(conn, key, reason, consent)
    has_ended = end(conn, key, reason)
    if has_script(conn, key):
        _extend_script(conn, key, reason, consent)
        return True
    steps = _last_chapter(history(conn, key))
    if not steps:
        return False
    ending = _ending(steps)
    requests, calls, causes = _analyse(conn, key, steps, consent.failed.get(str(key), ()))
    _pass_to_children(conn, calls, reason, consent)
    calls = [_reopened(conn, call, reason, consent) if consent.repeats(call) else call for call in calls]
    first = min([causes.first_step, *_correctable_steps(requests, causes)])
    for seq in causes.handled:
        requests[seq].call["failed"] = True
    unsettled = {seq: request for seq, request in requests.items() if not _is_settled(request, first)}
    _add_outcomes(conn, key, unsettled, causes, lambda child: prepare(conn, child, reason, consent))
    calls += [
        entry.call | ({"step": entry.step} if entry.step >= first else {}) for entry in unsettled.values()
    ]
    script = _script(steps, first, causes, requests.values()) | {
        "calls": [consent.marked(call, causes.first_step) for call in calls],
        "hasEnded": has_ended,
        "from": str(key),
    }
    late = (
        [Event(kind=kind, at=ending.at, data=data) for kind, data in listed_in(ending.data)] if ending else []
    )
    deliver(conn, key, [Event(kind=Kind.REPAIR, at=steps[-1].input.at, data=from_json(script)), *late])
    executed = {seq for seq, request in requests.items() if "withheld" not in request.call}
    return (
        not executed <= causes.failed or any(map(has_effect, calls)) or steps[0].input.kind is Kind.CONTINUED
    )


def _reopened(conn: Connection, call: Call, reason: str, consent: Consent) -> Call:
    """Return a call that an earlier repair has not reached, without the outcome that it would have got."""
    call = without(call, *OUTCOME) | {"failed": True, "wasCaught": True}
    if call["kind"] == Kind.CHILD_WANTED and (child := parse_run_id(call["runId"])):
        call["hasWork"] = prepare(conn, child, reason, consent)
    return call


def _extend_script(conn: Connection, key: RunKey, reason: str, consent: Consent) -> None:
    """Add the consent of a later repair to a script that no worker has begun."""
    if not consent or (repair := take_script(conn, key)) is None:
        return
    script: dict[str, Any] = dict(repair.data)
    _pass_to_children(conn, script["calls"], reason, consent)
    script["calls"] = [consent.marked(call, script["firstCause"]) for call in script["calls"]]
    deliver(conn, key, [replace(repair, data=from_json(script))])


def _pass_to_children(conn: Connection, calls: Iterable[Call], reason: str, consent: Consent) -> None:
    """Give the consent to the children that an earlier repair has prepared."""
    for call in calls if consent else ():
        if call.get("hasWork") and (child := parse_run_id(call["runId"])):
            prepare(conn, child, reason, consent)


def _stop_link(conn: Connection, link: RunKey, reason: str, consent: Consent) -> bool:
    """Ask a link to prepare its workflow, which may be in another shard; return whether it has started one."""
    request = {"reason": reason, **consent.document()}
    if lock(conn, link) not in (None, *FINAL):
        # The workflow must not clean up for the end of its parent, because it may be continued.
        columns = workflow_inbox.c
        by_parent = (columns.kind == Kind.CANCEL.value, columns.item == "parent")
        conn.execute(workflow_inbox.delete().where(table_key(workflow_inbox, link), *by_parent))
        send(conn, link, Kind.CANCEL, REPAIR_ITEM, request)
    if consent:  # for the next run of the link
        deliver(conn, link, [Event(kind=Kind.REPAIR, at=database_now(conn), data=from_json(request))])
    return lookup.linked_run(lookup.record_of(conn, link)) is not None


def _last_chapter(events: Sequence[tuple[int, Event]]) -> list[_Step]:
    steps: list[_Step] = []
    for number, event in events:
        if event.kind is Kind.CONTINUED:
            steps = [_Step(number, event)]
        elif event.kind in INPUTS:
            # The time that the code saw, which never goes back, even if the script omits the later input before it.
            at = max(event.at, steps[-1].input.at) if steps else event.at
            steps.append(_Step(number, replace(event, at=at)))
        elif steps:
            steps[-1].decisions.append(event)
    return steps


def _requests(steps: Sequence[_Step], key: RunKey) -> tuple[dict[int, _Request], list[Call]]:
    """Return the requests by their numbers, and the calls of earlier repairs that the code has not made again."""
    requests: dict[int, _Request] = {}
    earlier: dict[str, Call] = {}
    run_id = steps[0].input.data.get("run") or steps[0].input.data.get("seed", str(key))
    for n, step in enumerate(steps):
        for event in (step.input, *step.decisions):
            earlier |= {call["runId"]: call for call in event.data.get("calls", ())}
            request = requests.get(event.seq)
            if event.kind is Kind.RESET:
                run_id = event.data.get("to", str(key))
            elif event.kind in REQUESTS:
                own_id = own_run_id(run_id, event.seq)
                call = {"runId": own_id, "kind": event.kind.value} | without(event.data, "reused", "more")
                call["at"] = request.call["at"] if request else event.at.isoformat()
                requests[event.seq] = _Request(call, request.step if request else n, own_id)
            elif request and event.kind is Kind.DROPPED and not event.data.get("unlessStarted"):
                request.dropped = n
                request.is_stopped = "waits" in event.data
            elif request and event.kind in ENDS_OF_REQUESTS.values() and event.data.get("reason") in _STOPS:
                request.refused = n
                request.call |= {"withheld": ""} if event.data["reason"] in REFUSALS else {}
            elif request and event.kind in ENDS_OF_REQUESTS.values() and request.ended is None:
                request.ended = n
                if (outcome := outcome_of(event.data)) and (request.dropped is None or "result" in outcome):
                    request.call |= {"order": [to_micros(step.input.at), n]} | outcome
    for request in requests.values():
        call = earlier.pop(request.call["runId"], {})
        if call.get("reason") in REFUSALS:
            request.call["withheld"] = ""
        elif request.ended is None:
            request.call |= outcome_of(call)
    return requests, [call for call in earlier.values() if "seq" not in call]


def _follow_children(conn: Connection, key: RunKey, requests: Iterable[_Request]) -> None:
    """Let the calls of children that an earlier repair has continued name the new runs, which have their work."""
    continued = [
        (request, child)
        for request in requests
        if request.call["kind"] == Kind.CHILD_WANTED
        and request.call["runId"] != request.run_id
        and (child := parse_run_id(request.run_id))
    ]
    parameters = {
        "part": key.partition,
        "jobs": [child.job_id for _, child in continued],
        "times": [child.scheduled_at for _, child in continued],
        "earlier": [request.call["runId"] for request, _ in continued],
    }
    statement = text(Days.of_keys(child for _, child in continued).bind(_CONTINUING))
    for number in conn.scalars(statement, parameters) if continued else ():
        request, _ = continued[number - 1]
        request.call["runId"] = request.run_id


def _correctable_steps(requests: dict[int, _Request], causes: _Causes) -> list[int]:
    """Return the steps of the requests whose arguments a correction may change.

    These are the failed ones, and those that were in progress and may have the same fault.
    """
    seqs = causes.failed | causes.handled
    earliest = min(causes.raised | causes.withheld, default=causes.first_step)
    names = {requests[seq].call["name"] for seq in seqs}
    return [
        request.step
        for seq, request in requests.items()
        if seq in seqs
        or (
            not _is_settled(request, earliest)
            and (request.call["kind"] == Kind.ACTIVITY_WANTED or request.call["name"] in names)
        )
    ]


def _is_settled(request: _Request, first: int) -> bool:
    """Return whether the steps before `first` contain the end of a request, or need none."""
    ends = (request.dropped, request.ended, None if request.call.get("awaited", True) else request.step)
    return any(step is not None and step < first for step in ends)


def _causes(steps: Sequence[_Step], ending: Event | None) -> _Causes:
    """Return the causes of a failure; see `tocsin.workflows.event_loop.causes`."""
    causes = _Causes(withheld={n for n, step in enumerate(steps) if _is_cancel_by_parent(step.input)})
    if ending is None or ending.kind is not Kind.FAILED or ending.data.get("cut"):
        return causes
    for step, seq in ending.data.get("causes") or [(len(steps) - 1, _last_failure(steps[-1], ending))]:
        if seq > 0:
            causes.failed.add(seq)
            causes.withheld.add(step)
        else:
            causes.raised.add(step)
            causes.side_effects.add(-seq)
    for step, seq in ending.data.get("handling", ()):
        if seq > 0:
            causes.handled.add(seq)
        # With the present time, a handler would not compute its arguments again.
        elif not any("volatile" in event.data for event in steps[step].decisions):
            causes.raised.add(step)
        else:
            causes.opened.add(step)
    return causes


def _last_failure(step: _Step, ending: Event) -> int:
    """Return the `seq` of the cause in the last step, for histories of earlier releases, which record no causes."""
    if "error" in step.input.data and ending.data["error"].startswith("ActivityError"):
        return step.input.seq
    last = step.decisions[-2] if len(step.decisions) > 1 else ending
    return -last.seq if last.kind is Kind.NOTED and "error" in last.data else 0


def _is_cancel_by_parent(event: Event) -> bool:
    return event.kind is Kind.CANCEL and event.data.get("reason") in BY_PARENT


def _add_outcomes(
    conn: Connection,
    key: RunKey,
    requests: dict[int, _Request],
    causes: _Causes,
    prepare_child: Callable[[RunKey], bool],
) -> None:
    """Give each call the outcome that the new run gets; a call without one is executed again or continued."""
    unread = select(workflow_inbox.c.data).where(
        table_key(workflow_inbox, key), workflow_inbox.c.kind == Kind.ACTIVITY_ENDED.value
    )
    for ended in map(from_text, filter(None, conn.execute(unread).scalars())):
        if ended["seq"] in requests:
            requests[ended["seq"]].call |= outcome_of(ended)
    failed = causes.failed
    open_seqs = [seq for seq, entry in requests.items() if seq in failed or not outcome_of(entry.call)]
    statement = text(Days.with_children([key]).bind(_RUNS))
    rows = {
        row.seq: row for row in conn.execute(statement, key_parameters(own_run(key, 0)) | {"seqs": open_seqs})
    }
    for seq in open_seqs:
        request = requests[seq]
        row = rows.get(seq)
        if not request.call.get("awaited", True):
            continue
        recorded = outcome_of(request.call)
        call = request.call = without(request.call, *OUTCOME) | ({"failed": True} if seq in failed else {})
        if is_requested := seq in causes.requested:
            call["wasCaught"] = True
        if row is not None and row.status == RunStatus.SUCCEEDED and not is_requested:
            call |= _outcome(row)
        elif call["kind"] == Kind.CHILD_WANTED:
            child = own_run(key, seq) if row is not None else parse_run_id(call["runId"])
            assert child is not None
            call |= {"runId": str(child), "hasWork": prepare_child(child)}
        elif is_requested:
            continue
        elif row is None:  # it belongs to an earlier run, or has never become a run
            call |= _final_failure(conn, call, recorded) if call.get("failed") else {}
        elif row.started_at is not None and is_unrepeatable(row.retry_policy):
            failure = _outcome(row) | {"error": f"{row.error} {_NOT_REPEATED}", "failed": True}
            call |= failure if row.status == RunStatus.FAILED else _INTERRUPTED
        elif row.started_at is not None and row.status != RunStatus.FAILED and not call.get("failed"):
            call["hasBegun"] = True


def _outcome(row: Any) -> dict[str, Any]:
    return workflow_tasks.outcome_of(row.status, row.reason, row.error, row.output, row.output_type)


def _final_failure(conn: Connection, call: Call, recorded: dict[str, Any]) -> dict[str, Any]:
    """Return the outcome of an activity that failed in an earlier run; empty if it may be executed again.

    Without `repeatable`, the run of the idempotency key decides. If that run is missing, a recorded failure stays.
    """
    key = parse_run_id(first_run_of(call))
    if key is None or recorded.get("repeatable"):
        return {}
    columns: Any = select(literal_column(repair_policy("runs")).label("retry_policy"), runs.c.started_at)
    if (row := conn.execute(columns.where(run_condition(key))).first()) is None:
        return recorded
    if not is_unrepeatable(row.retry_policy):
        return {}
    return recorded or (_INTERRUPTED if row.started_at is not None else {})


def _unseen_failures(steps: Sequence[_Step], requests: Iterable[_Request]) -> set[int]:
    """Return the steps with failures of dropped requests, which must not end a request that the repair keeps."""
    ends = (request.ended for request in requests if request.dropped is not None and not request.is_stopped)
    return {n for n in ends if n is not None and "error" in steps[n].input.data and not steps[n].decisions}


def _script(
    steps: Sequence[_Step], first: int, causes: _Causes, requests: Collection[_Request]
) -> dict[str, Any]:
    """Return the script without its calls. `event` is the first event that is not copied."""
    omitted = _unseen_failures(steps, requests)
    stopped = {request.ended for request in requests if request.is_stopped}
    copied = [event.seq for step in steps[:first] for event in step.decisions]
    decisions = [event for step in steps[first:] for event in step.decisions]
    return {
        "event": steps[first].number,
        "deadline": deadline_in(step.input for step in steps),
        "firstCause": causes.first_step,
        "isWholeChapter": first == 0,
        "chapter": steps[0].input.data.get("chapter", 1),
        "seq": max(copied, default=steps[0].input.data.get("after", 0)),
        "patches": [event.data["name"] for event in decisions if event.kind is Kind.PATCHED],
        "refusals": [
            event.data for event in decisions if event.kind is Kind.UPDATED and event.data.get("refused")
        ],
        "steps": [
            _stored_step(steps[n], n in causes.raised, causes.side_effects)
            | {"number": n, "open": n in causes.opened}
            | ({"stopped": True} if n in stopped and "error" in steps[n].input.data else {})
            for n in range(first, len(steps))
            if n not in causes.withheld and n not in omitted
        ],
    }


def _stored_step(step: _Step, has_raised: bool, omitted: set[int]) -> dict[str, Any]:
    data = without(step.input.data, "more", "calls", "timers", "jumps")
    if step.input.kind is Kind.RESET:
        data["repeat"] = []
    if data.get("cancelled") in BY_PARENT:
        del data["cancelled"]
    decisions = [
        event
        for event in step.decisions
        if event.seq not in omitted and not (has_raised and "cleanup" in event.data)
    ]
    before = min((event.seq for event in step.decisions if event.kind in NUMBERED), default=1) - 1
    jumps = step.input.data.get("jumps", ())
    return {
        "kind": step.input.kind.value,
        "at": step.input.at.isoformat(),
        "data": data,
        "raised": has_raised,
        "jumps": [without(jump, "after") | {"seq": before + jump["after"]} for jump in jumps],
        "restarts": step.input.data.get("timers", {}),
        "timers": [event.data for event in decisions if event.kind is Kind.TIMER_WANTED],
        "notes": [without(event.data, "more") for event in decisions if event.kind is Kind.NOTED],
    }
