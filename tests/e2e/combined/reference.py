"""Reference model of schedules, edits, `after`, overlap, limits, requested runs, service levels, notices, `why`.

It imports nothing, and acts only when `settle` is called. Times are seconds from 1 March of a common year.
"""

# fmt: off
HOUR, DAY, NEVER = 3600, 86400, 10**9
WAIT, RETRY, RETENTION, QUEUE_LIMIT = 10 * HOUR, 2 * HOUR, 2 * DAY, 2
MAX_PAUSE, LOOK_BACK = 10, 2 * DAY  # between two runs of a backlog under `skip`, and between their times
LEVELS = {"start": 3 * HOUR, "succeed": 9 * HOUR}
ENDED, ACTIVE = ("succeeded", "failed", "cancelled", "skipped"), ("queued", "running", "retry", "recalled")
LOST_TIMES = ("missed", "upstream", "queue_full", "overlap")


class Calendar:
    """Hours of every `step`-th day of the month, without the `closed` days of March."""

    def __init__(self, hours, step, closed, shift):
        self.key = self.hours, self.step, self.closed, self.shift = hours, step, closed, shift if closed else None
        days = [day for day in range(-9, 31) if (day if day >= 0 else day + 28) % step == 0]
        self.named = [day * DAY + hour * HOUR for day in days for hour in hours]
        self.moved = {at: self._move(at) for at in self.named if at // DAY + 1 in closed}
        self.times = sorted({self.moved.get(at, at) for at in self.named} - {None})

    def _move(self, at):
        while at is not None and at // DAY + 1 in self.closed:
            at = at + {"next": DAY, "previous": -DAY}[self.shift] if self.shift else None
        return at


class Execution:
    """One start of a run. Before ACTIVE, its state is `upstream`, `due`, `overlap`, `permit`, `permitted` or `held`."""

    def __init__(self, begin):
        self.begin, self.state, self.reason, self.attempts, self.waits = begin, "due", None, 0, []
        self.sent = self.started = self.ended = self.held = self.left_queue = NEVER
        self.is_cancelled = self.is_dismissed = self.is_notified = False


class Run:
    def __init__(self, job, at, now, *, fired):
        self.job, self.at, self.created, self.looked, self.fired = job, at, now, now, fired
        self.all, self.inputs, self.is_backfill = [Execution(job.due(at) if fired else now)], {}, False
        self.key, self.kind, self.pool, self.is_requested, self.continues = at, job.kind, job.pool, False, False
        self.origin, self.wait_until = "schedule" if fired else "manual", now + WAIT
        self.counted, self.is_replaced, self.released = fired and job.overlap != "allow", False, None
        self.period, self.first = job.period(at), self.last if fired else None  # while a record has that start
        self.last.waits.append(("late_node", now))
        # A repair is stored under a new key, and the retention removes the runs of the earlier keys one by one.
        self.end_by_earlier_key, self.key_by_cause, self.expired_keys = {}, {}, set()

    last = property(lambda self: self.all[-1])
    state = property(lambda self: self.all[-1].state)

    def is_stoppable(self):  # by a pause or a deletion
        is_automatic = self.origin == "backfill" or (self.fired and len(self.all) == 1)
        return is_automatic and self.last.started == NEVER and self.state not in ENDED

    def admitted(self):  # by the overlap policy
        return max([self.created, *(until for cause, until in self.first.waits if cause in ("overlap", "paused"))])

    def turn(self):  # under a limit, a redriven workflow is a new request
        is_new = self.kind == "workflow" and len(self.all) > 1 and self.origin != "backfill"
        return self.origin == "backfill", self.last.begin if is_new else self.key, self.key

    def is_unbegun_backfill(self):  # it has the lowest tier
        return self.origin == "backfill" and self.last.started == NEVER and self.state in ("queued", "recalled")

    def withdraw(self, state, now):
        self.last.waits.append(("late_worker" if self.state == "queued" else "late_node", now))
        self.last.state = state


class Job:
    def __init__(self, now, **fields):
        vars(self).update(fields, created=now, updated=now, cursor=now, paused=False, deleted=False, backfill_began=0)
        self.holds_backfill = False
        self.runs, self.gaps, self.kept, self.verdicts, self.backfill, self.filling = {}, {}, {}, {}, [], None
        self.closed_before = {}  # calendars that excluded a time before an edit, while it waited for its jitter

    def pending(self, until):
        stops = [] if self.paused or self.deleted else sorted({*self.calendar.named, *self.calendar.times})
        return [at for at in stops if self.cursor < at <= until]

    def pass_recorded_days(self, now):
        """Move to the next due time behind an excluded day, which a node records as a whole."""
        closed = {at // DAY for at, gap in self.gaps.items() if gap[2] is self.calendar}
        for later in [at for at in self.pending(now) if at // DAY not in closed][:1]:
            for at in self.pending(later - 1):
                self.gaps[at], self.cursor = ("excluded", now, self.calendar), at

    def due(self, at):
        return at + self.delay(at, self.jitter)

    def next_due(self, now):  # in a list
        return [at for at in self.pending(now)[:1] if self.due(at) <= now]

    def missed(self, at, now):
        """Return the times from this one on that catch-up drops as one gap."""
        certain = now - self.jitter  # every job with this jitter has to fire the times up to here
        late = [time for time in self.calendar.times if at <= time <= certain] if certain - at > self.window else []
        dropped = {"all": [], "latest": late[:-1], "none": late}[self.catch_up]
        return [time for time in dropped if not any(at < closed < time for closed in self.calendar.moved)]

    def is_decided_with(self, excluded, later, now):
        """Return whether a node handles a due time in the same round as the excluded one before it."""
        if later not in self.calendar.times:
            return later // DAY == excluded // DAY
        return self.overlap != "cancel_running" and later <= now - self.jitter and not self.missed(later, now)

    def gap(self, at):
        """Return the reason of a time's gap. A gap is a range, so it also covers times of a later schedule."""
        first = max([-NEVER, *(time for time in self.gaps if time <= at)])
        last = min([NEVER, *(time for time in self.gaps if time >= at)])
        ends = [(gap[0], gap[2], time // DAY) if gap[0] == "excluded" else gap
                for time in (first, last) if (gap := self.gaps.get(time))]
        return ends[0][0] if len(ends) == 2 and ends[0] == ends[1] else None

    def period(self, at):
        return max(time for time in self.calendar.times if time < at), at

    def counted(self, *states):
        return [run for run in self.in_order() if run.counted and run.state in states]

    def previous(self, at):
        """Return the last scheduled run before this time that has begun, in a list."""
        runs = [run for time, run in sorted(self.runs.items()) if at - LOOK_BACK <= time < at and run.first]
        return [run for run in runs if run.first.started != NEVER][-1:] if self.overlap == "skip" and not self.after else []

    def late_starts(self, at):
        """Return when the late ones among the last two scheduled runs before this time began, or ended in the queue."""
        runs = [run for time, run in sorted(self.runs.items())
                if at - LOOK_BACK <= time < at and run.first and run.first.left_queue != NEVER]
        return [run.first.left_queue for run in (runs[-2:] if self.overlap == "skip" and not self.after else ())
                if run.first.left_queue - run.admitted() > MAX_PAUSE and run.first.left_queue - run.first.begin > self.window]

    def skip_overlapped(self, released, now):
        """Skip the waiting runs that would have overlapped without the delay, and those that catch-up drops."""
        times = [run.at for run in released if run.fired]
        skipped = [run for other in (self.previous(times[0]) if times else ()) for run in self.counted("overlap")
                   if run.fired and not run.is_requested
                   and times[0] <= run.at < other.at + min(other.first.ended, now) - other.first.started]
        for run in skipped:
            run.last.state, run.last.reason, run.last.ended = "skipped", "overlap", now
        if times and (late_starts := self.late_starts(times[0])):
            missed = [run for run in self.counted("overlap") if run.fired and not run.is_requested
                      and run.last.held == NEVER and times[0] <= run.at < max(late_starts)]
            for run in {"all": [], "latest": missed[:-1], "none": missed}[self.catch_up]:
                run.last.state, run.last.reason, run.last.ended = "skipped", "missed", now
                skipped.append(run)
        return skipped

    def is_in_backlog(self, at, fresh):
        """Return whether a new time was due during the last run of a backlog, or in the pause after it."""
        times = [run.at for run in self.in_order() if run.counted and run.fired and not run.is_requested
                 and run.state not in ENDED and run.last.started == NEVER and run not in fresh]
        return any(times[0] <= run.first.started <= at + self.jitter and at < run.first.ended + MAX_PAUSE < NEVER
                   for run in (self.previous(times[0]) if times else ()))

    def release_next(self, now):  # a requested run has the turn of its request
        waiting = sorted(self.counted("overlap"), key=lambda run: (
            run.origin == "backfill", run.request if run.is_requested else (run.key,)))
        for run in waiting[:1] if not self.counted(*ACTIVE) else ():
            run.released = now if run.released is None else run.released

    def in_order(self):  # the run that continues a workflow has the time of its creation
        return sorted(self.runs.values(), key=lambda run: run.key)


class Model:
    def __init__(self, now):
        self.now, self.jobs, self.windows, self.calls, self.incidents = now, {}, [], [], {}
        self.looks = []  # times at which the service levels were checked
        self.has_worker, self.halted, self.permit, self.requests = True, False, None, (now, 0)

    def runs(self, *states):
        return [run for job in self.jobs.values() for _, run in sorted(job.runs.items()) if run.state in states]

    def failures(self):
        return [run for run in self.runs("failed") if not run.last.is_dismissed]

    def change(self, job, **fields):  # an edit, pause, resume or deletion
        old, new, is_paused = job.calendar, fields.get("calendar", job.calendar), fields.get("paused", job.paused)
        if new is not old and not job.paused:
            job.pass_recorded_days(self.now)
        due = [[(at, at in each.times) for at in sorted({*each.named, *each.times}) if at <= self.now
                and at >= min(job.pending(self.now), default=NEVER)] for each in (old, new)]
        if job.paused or is_paused or "deleted" in fields or (new is not old and (not due[0] or due[0] != due[1])):
            reason = "paused" if job.paused or "paused" in fields else "deleted" if "deleted" in fields else "edited"
            times = [at for at in job.calendar.times if job.cursor < at <= self.now]
            since = min([self.now, *times]) if job.paused else job.cursor
            closed = [at for at in job.calendar.moved if since < at <= self.now]
            job.gaps |= {at: ("excluded", self.now, job.closed_before.get(at, old)) for at in closed}
            job.gaps |= dict.fromkeys(times, (reason, self.now, None))
            job.cursor = self.now
        elif new is not old:
            job.cursor = due[0][0][0] - 1
            closed = {at // DAY for at, gap in job.gaps.items() if gap[2] is old}  # recorded as whole days
            job.closed_before |= {at: old for at, is_time in due[0] if not is_time and at // DAY in closed}
        before = (job.overlap != "allow", job.is_limited), (job.pool, job.kind)
        vars(job).update(fields, updated=self.now)
        if fields.keys() & {"paused", "deleted"}:
            self.stop_or_resume(job)
        for run in (run for run in job.runs.values() if run.state not in ENDED):
            is_stricter = before[0] != (job.overlap != "allow", job.is_limited) != (False, False)
            loses_limit = before[0][1] and not job.is_limited
            is_admitted = run.state in ("queued", "permitted", "recalled")
            if (is_stricter or loses_limit) and is_admitted and run.last.started == NEVER and not run.last.is_cancelled:
                run.counted = job.overlap != "allow"
                run.withdraw("overlap" if run.counted else "due", self.now)
                continue
            if before[1] != (job.pool, job.kind) and run.state == "queued":
                run.last.state, run.recalled = "recalled", self.now
            if before[0] != (job.overlap != "allow", job.is_limited):
                run.counted = job.overlap != "allow"
                if run.state in ("overlap", "permit"):
                    until = self.now if run.released is None else run.released
                    run.last.waits.append(("overlap" if run.state == "overlap" else "limit", until))
                    run.last.state, run.released = "due", None
        if before[0] != (job.overlap != "allow", job.is_limited):
            job.release_next(self.now)
        for run in job.runs.values() if fields.keys() & {"after", "paused"} else ():
            run.looked = self.now
            run.wait_until = (NEVER if job.paused else self.now + WAIT) if "paused" in fields else run.wait_until

    def stop_or_resume(self, job):
        for run in filter(Run.is_stoppable, job.in_order()):
            if job.deleted:
                self.end(run, "cancelled", "cancelled")
            elif job.paused and run.state != "upstream":
                self.hold(run)
            elif run.state == "held":
                run.last.waits.append(("paused", self.now))
                run.last.state = "overlap" if run.counted else "due"
            run.released = None
        job.holds_backfill = job.paused
        job.release_next(self.now)

    def hold(self, run):
        cause = {"queued": "late_worker", "permit": "limit", "overlap": "overlap"}.get(run.state, "late_node")
        run.last.waits.append((cause, self.now))
        run.last.state, run.last.sent, run.last.held = "held", NEVER, min(run.last.held, self.now)

    def start_now(self, run):
        run.retry_at = self.now
        if run.state == "upstream":
            run.last.waits.append(("upstream", self.now))
            run.last.state, run.inputs = "due", {name: self.upstream(run, name) for name in run.job.after}

    def shift_warnings(self, job, old):
        """Return the warnings of an edit of only the exclusions: for a day that would run twice, or no longer."""
        new, codes = job.calendar, set()
        for at in (at for at in old.named if at % DAY == old.hours[0] * HOUR and not job.paused):
            before, after = old.moved.get(at, at), new.moved.get(at, at)
            merged = {None, *old.named} - {at}  # at these times, no run is made for this day alone
            if before in merged:
                continue
            if before in job.runs and after not in merged and before <= self.now < after:
                codes.add("shifted_day_repeats")
            elif before != at and at // DAY <= self.now // DAY and (-NEVER if after is None else after) <= self.now < before:
                codes.add("shifted_day_lost")
        return codes

    def set_maintenance(self, on):
        self.windows.append((self.now, NEVER) if on else (self.windows.pop()[0], self.now))
        self.halted = on

    def halts(self, start, end):  # seconds of maintenance
        return sum(max(min(end, last) - max(start, first), 0) for first, last in self.windows)

    def request(self, job, at, by):
        """Run a time: the one operation behind `manual`, `backfill`, `redrive`, and the `repair` of a workflow."""
        if (run := job.runs.get(at)) is None:
            run = job.runs[at] = Run(job, at, self.now, fired=False)
        else:
            if by != "redrive" and run.kind == "workflow" and run.state != "skipped":  # a new run has no permit
                run.end_by_earlier_key[run.key] = run.last.ended
                run.key, run.origin = self.now, by
                self.permit = None if self.permit is run else self.permit
            run.first = None if run.key == run.at else run.first
            run.all.append(Execution(self.now))
        run.counted, run.is_replaced, run.is_requested = job.overlap != "allow", False, True
        run.request = self.requests = self.now, self.requests[1] + 1
        run.continues = by == "repair"
        if by == "backfill":
            run.origin, run.is_backfill = by, True
        if by != "repair":
            run.period = job.period(at)
            run.inputs = {name: self.upstream(run, name) for name in job.after}
        return run

    def cancel(self, run):
        run.last.is_cancelled, run.released = True, None
        if run.state != "running" or run.kind == "workflow":
            self.end(run, "cancelled", "cancelled")

    def end(self, run, state, reason=None):
        if run.state == "queued":
            run.last.left_queue = min(run.last.left_queue, self.now)
        run.last.state, run.last.reason, run.last.ended = state, reason, self.now
        run.job.release_next(self.now)

    def report_end(self, run, cause):
        run.key_by_cause[cause] = run.key
        self.report(run.job, f"backfill {cause}" if run.is_backfill else cause, run.at, self.now)

    def report(self, job, cause, at, since):
        if job.notifies:
            self.incidents[job, cause] = max(at, self.incidents.get((job, cause), (at,))[0]), since

    def upstream(self, run, name):
        """Return whether an upstream job suffices for a run, the time of its output, and when its runs ended."""
        job, (since, until), any_outcome = self.jobs[name], run.period, run.job.when == "ended"
        named = [at for at in job.calendar.named if since < at <= until][-1:]
        until = max([until, *(moved for at in named if (moved := job.calendar.moved.get(at)) is not None)])
        needed = max(at for at in job.calendar.times if at <= until)
        before = [other for at, other in sorted((job.kept | job.runs).items()) if at <= until
                  and (other.fired or other.is_backfill or at in job.calendar.times)]
        counted = [other for other in before if other.at > since] or before[-1:]
        last_at, ended = counted[-1].at if counted else -NEVER, max([since, *(other.last.ended for other in counted)])
        if job.deleted and (job.updated <= since or last_at <= since):
            return any_outcome, None, since
        is_filling = job.backfill and job.backfill[0] <= needed and job.backfill[-1] >= min(since + 1, needed)
        closed = {at // DAY for at, gap in job.gaps.items() if gap[2] is job.calendar}  # recorded as whole days
        if any(at // DAY not in closed for at in job.pending(until)) or is_filling or ended == NEVER:
            return False, None, NEVER
        fired = max([-NEVER, *(other.at for other in counted if other.fired)])
        is_replaced = needed <= job.updated and (fired > since or (needed <= since and fired > -NEVER))
        is_recorded = job.gap(needed) or last_at >= needed or is_replaced
        has_output = counted and counted[-1].state == "succeeded" and (is_recorded or last_at > since)
        missed = max([-NEVER, *(at for at, gap in job.gaps.items() if at <= until and gap[0] != "excluded")])
        has_failed = any(other.state == "failed" or other.last.reason == "cancelled" for other in counted)
        is_good = is_recorded and has_output and not has_failed and missed <= last_at
        suffices = (is_recorded or job.paused or job.deleted) if any_outcome else is_good
        return bool(suffices), last_at if suffices and has_output else None, ended

    def settle(self):
        self.node()
        while self.work():
            self.node()
        # Runs that a backfill has repeated before the notifier looked are not reported.
        for run in (run for run in self.runs("skipped", "failed") if run.last.ended == self.now):
            if run.state == "failed":
                target = f"{run.job.name}.example.com" if run.job.kind == "http" else "flows.simulated"
                self.report_end(run, f"{'permanent' if run.kind == 'workflow' else run.last.reason} {target}")
            elif run.last.is_notified or run.last.reason in ("upstream", "missed"):
                self.report_end(run, run.last.reason)
        self.looks.append(self.now)
        for job in (job for job in self.jobs.values() if job.has_levels and not job.deleted):
            for at in {*job.gaps, *(at for at, run in job.runs.items() if run.fired)}:
                due = [level for level, span in LEVELS.items() if at + span + job.jitter <= self.now]
                job.verdicts = {(at, level): self.verdict(job, at, level) for level in due} | job.verdicts
        self.incidents = {key: event for key, event in self.incidents.items() if self.is_affected(*key, *event)}

    def is_affected(self, job, cause, at, since):
        runs = [] if job.deleted else job.runs.values()
        if cause.startswith("backfill"):
            repeats = [run for run in runs if len(run.all) > 1 and run.state not in ENDED]
            return any(run.is_backfill and (run in self.failures() or run in repeats) for run in runs)
        is_over = any(run.at >= at and run.state == "succeeded" and run.last.ended >= since for run in runs)
        failed = job.runs.get(at)
        is_expired = failed is None or failed.key_by_cause.get(cause) in failed.expired_keys
        is_gone = is_expired or failed.last.is_dismissed or failed.state == "cancelled"
        return not (is_over or job.paused or job.deleted or (cause not in LOST_TIMES and is_gone))

    def node(self):
        before = None
        while before != (before := [([run.state for run in job.runs.values()], job.filling, len(job.backfill),
                                     job.cursor) for job in self.jobs.values()]):
            jobs = [] if self.halted else self.jobs.values()
            while any([self.fire(job) for job in jobs]):  # noqa: C419
                pass
            waits = [] if self.halted else self.runs("upstream")
            for run, inputs in [(run, {name: self.upstream(run, name) for name in run.job.after}) for run in waits]:
                if all(suffices for suffices, *_ in inputs.values()):
                    run.last.waits.append(("upstream", max([run.looked, *(ended for *_, ended in inputs.values())])))
                    run.last.state, run.inputs = "due", inputs
                    if run.job.paused:
                        self.hold(run)
                elif self.now >= run.wait_until:
                    self.end(run, "skipped", "upstream")
                run.looked = self.now
            for job in sorted(jobs, key=lambda job: job.backfill_began):
                self.step(job)
            is_contested = any(run.origin != "backfill" for run in self.runs("permit"))
            if is_contested and self.permit and self.permit.state == "queued" and self.permit.is_unbegun_backfill():
                self.permit.withdraw("permit", self.now)
            free_in = (*ENDED, "permit", "held", "overlap")
            if (queue := self.runs("permit")) and (self.permit is None or self.permit.state in free_in):
                self.permit = min(queue, key=Run.turn)
                self.permit.last.state = "permitted"
                self.permit.last.waits.append(("limit", self.now))

    def step(self, job):  # of a backfill, which has one run at a time
        job.backfill = [] if job.deleted else job.backfill
        job.filling = None if job.filling and job.filling.state in ENDED else job.filling
        while job.backfill and not job.filling and not job.holds_backfill:
            run = job.runs.get(at := job.backfill.pop(0))
            if run.state in job.repeats if run else job.gap(at) != "excluded":
                job.filling = self.request(job, at, "backfill")

    def fire(self, job):
        """Fire the job's next time and its due runs; return whether there was anything."""
        due = [run for run in job.in_order() if run.state in ("due", "permitted", "recalled")
               or run.released is not None or (run.state == "retry" and run.retry_at <= self.now)]
        for run in (run for run in due if run.last.started == NEVER and vars(run).pop("recalled", None) != self.now):
            run.last.waits += [("overlap", run.released)] * (run.released is not None) + [("late_node", self.now)]
        fresh = []
        for at in (pending := job.next_due(self.now)):
            job.cursor = at
            if at not in job.calendar.times:
                job.gaps[at] = "excluded", self.now, job.closed_before.get(at, job.calendar)
                pending += [later for later in job.next_due(self.now) if job.is_decided_with(at, later, self.now)]
            elif missed := job.missed(at, self.now):
                job.gaps |= dict.fromkeys(missed, ("missed", self.now, None))
                job.cursor = missed[-1]
                self.report(job, "missed", missed[-1], missed[-1])
                pending += job.next_due(self.now)  # a gap and the time after it are one decision
            else:
                job.runs[at] = run = Run(job, at, self.now, fired=True)
                run.last.state = "upstream" if job.after else "due"
                due += (fresh := [] if job.after else [run])
        arriving = [run for run in due if run.counted and run.state in ("due", "overlap")]
        for run in due:
            run.released = None
            if run not in arriving and run.state not in ENDED:
                self.send(run, "permit" if job.is_limited and run.state == "due" else "queued")
        self.admit(job, arriving, fresh)
        return bool(due or pending)

    def send(self, run, state):
        if self.permit is run and not run.job.is_limited and run.last.started == NEVER:
            self.permit = None
        run.last.state, run.last.sent = state, self.now if state == "queued" else NEVER
        run.kind, run.pool = run.kind if run.continues else run.job.kind, run.job.pool

    def admit(self, job, arriving, fresh):
        requested, arriving = ([run for run in arriving if run.is_requested == value] for value in (True, False))
        skipped = job.skip_overlapped([run for run in arriving if run.state == "overlap"], self.now)
        if job.overlap == "cancel_running" and arriving:
            for run in job.counted(*ACTIVE, "overlap") + arriving:
                if run.at < arriving[-1].at and not run.is_requested:
                    run.is_replaced = True
                    if run.state not in ("running", *ENDED):
                        self.end(run, "cancelled" if run.state in ACTIVE else "skipped", "replaced")
        higher = [run for run in arriving + requested if run.origin != "backfill" and run not in skipped]
        displaced = [run for run in job.counted(*ACTIVE) if run.is_unbegun_backfill()][::-1][: len(higher)]
        for run in displaced:
            run.withdraw("overlap", self.now)
        for run in (run for run in arriving if run.state == "overlap" and not job.counted(*ACTIVE)):
            self.send(run, "queued")
        waiting = [run for run in job.counted("overlap") if not run.is_requested]
        new, is_free = [run for run in arriving if run.state == "due"], not (job.counted(*ACTIVE) or waiting)
        room = is_free + max({"skip": 0, "queue": QUEUE_LIMIT}.get(job.overlap, 1) - len(waiting), 0)
        new = new[room:] + new[:room] if job.overlap == "queue" else new  # otherwise the oldest ones find no room
        regular = [run for run in job.counted(*ACTIVE) if not run.is_requested]
        is_behind_request = job.counted(*ACTIVE) and not regular
        for number, run in enumerate(new, start=min(room - len(new), 0)):
            overlaps = any(other.last.started <= run.at + job.jitter for other in regular) or job.is_in_backlog(run.at, fresh)
            if number < 0 and not is_behind_request and (job.overlap != "skip" or overlaps or run not in fresh):
                is_hanging = any(other.last.started < self.now - HOUR for other in regular)
                run.last.is_notified = job.overlap == "queue" or (is_hanging and job.overlap != "cancel_running")
                self.end(run, "skipped", {"skip": "overlap", "cancel_running": "replaced"}.get(job.overlap, "queue_full"))
            else:
                self.send(run, "queued" if is_free and number == 0 else "overlap")
        for run in sorted(requested, key=lambda run: (
                run.origin == "backfill", job.overlap != "cancel_running" and run.state != "overlap")):
            self.send(run, "overlap" if job.counted(*ACTIVE) else "queued")
        if skipped or displaced:
            job.release_next(self.now)

    def work(self):
        exhausted = []
        for run in (run for run in self.runs("queued") if self.has_worker and run.pool == "default"):
            if run.last.attempts >= run.job.max_attempts:
                exhausted.append(self.end(run, "failed", "http_status"))
                continue
            run.last.waits += [("late_worker", self.now)] if run.last.started == NEVER else []
            run.last.state, run.last.started = "running", min(run.last.started, self.now)
            run.last.left_queue = run.last.started
            run.last.attempts += 1
            run.last.may_retry = run.last.attempts < run.job.max_attempts
            self.calls.append((run.job.name, run.at, {name: output for name, (_, output, _) in run.inputs.items()}))
        stopped = [run for run in self.runs("running") if run.is_replaced or run.last.is_cancelled]
        for run in (ending := [run for run in self.runs("running") if run in stopped or run.job.behaviour != "hang"]):
            if run in stopped:
                self.end(run, "cancelled", "replaced" if run.is_replaced else "cancelled")
            elif run.job.behaviour == "fail":
                self.end(run, "failed", "http_status")
            elif run.job.behaviour == "flaky" and run.last.attempts == 1 and run.kind == "http":
                if run.last.may_retry:
                    run.last.state, run.retry_at = "retry", self.now + RETRY
                else:
                    self.end(run, "failed", "http_status")
            else:
                self.end(run, "succeeded")
        return bool(ending or exhausted)

    def verdict(self, job, at, level):
        """Return whether a time has kept a service level; None if it is excused."""
        deadline, starts = job.due(at) + LEVELS[level], job.runs[at].all if at in job.runs else []
        reason, recorded, calendar = job.gaps.get(at, (None, at, None))
        is_lost = calendar and self.is_lost(job, at) and calendar.moved[at] not in job.gaps
        if reason in ("paused", "excluded") and not is_lost:
            return None
        if is_lost and not any(at + LEVELS[level] + job.jitter <= look < recorded for look in self.looks):
            return False  # maintenance excuses a lost day only if the check finds its time still pending
        successes = [start.ended for start in starts if start.state == "succeeded"]
        if min([NEVER, *(successes if level == "succeed" else (start.started for start in starts))]) <= deadline:
            return True
        if starts and starts[0].held < deadline:
            return None
        held = [(start.begin, NEVER if start.state in ("retry", "recalled") else min(start.sent, start.ended)) for start in starts]
        return None if any(self.halts(first, min(last, deadline)) for first, last in [(job.due(at), recorded), *held]) else False

    def is_lost(self, job, at):
        moved = job.gaps[at][2].moved[at]
        is_past = moved is not None and self.now - RETENTION <= moved < at
        if not is_past or moved in job.gaps[at][2].named or moved in job.runs:
            return False
        same_day = [run.at for run in job.runs.values() if run.fired and run.at // DAY == moved // DAY]
        return all(time in job.gaps[at][2].times for time in same_day)

    def why(self, job, at):
        """Return the codes that may explain a time with a record."""
        reason, _, calendar = job.gaps.get(at, (None, None, None))
        if (run := job.runs.get(at)) is None and calendar:
            return {"missed" if self.is_lost(job, at) else "excluded" if calendar.moved[at] is None else "shifted"}
        if run is None:
            return {"maintenance" if reason == "missed" and self.halts(job.due(at), job.due(at) + 2) else reason}
        if run.state != "succeeded":
            codes = {"held": "paused", "permit": "limit", "queued": "no_worker", "recalled": "limit", "retry": "retrying", "http_status": "failed"}
            code = run.last.reason or run.state
            return {codes.get(code, code), *["maintenance"] * (self.halted and run.state not in ENDED)}
        totals, start = {"maintenance": 0}, run.last.begin
        for cause, until in (wait for wait in run.last.waits if wait[1] > start):
            halted = self.halts(start, until) if cause == "late_node" else 0
            totals[cause] = totals.get(cause, 0) + until - start - halted
            totals["maintenance"], start = totals["maintenance"] + halted, until
        longest = {cause for cause, total in totals.items() if total >= max(totals.values()) - 60}
        delay = run.last.started - run.last.begin
        if len(run.all) > 1 or delay < 2:
            return {"on_time"}
        return longest | {"on_time"} if delay == 2 else longest  # tocsin's clock also counts microseconds

    def retain(self):
        oldest = (self.now - RETENTION - HOUR) // DAY * DAY

        def is_expired(at, ended):
            return at < oldest and ended <= max(oldest, at + HOUR)

        for job in self.jobs.values():
            old = [run for at, run in sorted(job.runs.items()) if at <= self.now - RETENTION / 2]
            is_upstream = any(job.name in other.after and not other.deleted for other in self.jobs.values())
            failures = {run.at: run for run in [*job.kept.values(), *old * is_upstream]
                        if run.state == "failed" or run.last.reason == "cancelled"}
            job.kept = {old[-1].at: old[-1]} if old and old[-1].state in ENDED and is_upstream else job.kept
            job.kept |= failures
            old = [run for run in old if job.deleted or run.at != max(job.runs)]  # the last run stays
            for run in (run for run in old if is_expired(run.at, run.last.ended)):
                del job.runs[run.at]
            for run in job.runs.values():
                run.expired_keys = {key for key, ended in run.end_by_earlier_key.items() if is_expired(key, ended)}
