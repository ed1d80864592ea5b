"""Evidence for a violation: a timeline of all known events of the job around that time."""

from __future__ import annotations

from collections import Counter

from chaos.history import History, instant
from chaos.judge import Finding

_SHOWN = 12
_AROUND = 12.0  # seconds


def explain(history: History, findings: list[Finding]) -> str:
    """Format the first violations, each with its timeline."""
    parts = []
    for finding in findings[:_SHOWN]:
        parts.append(f"{finding.verdict}: {finding.job} {_time(finding.scheduled_us / 1e6)} {finding.detail}")
        parts += [f"    {line}" for line in _timeline(history, finding)]
    if len(findings) > _SHOWN:
        omitted = Counter(f"{finding.verdict} {finding.job}" for finding in findings[_SHOWN:])
        jobs = ", ".join(f"{name} {count}" for name, count in omitted.most_common())
        parts.append(f"and {len(findings) - _SHOWN} more: {jobs}")
    return "\n".join(parts)


def _timeline(history: History, finding: Finding) -> list[str]:
    job = next((job for job in history.jobs if job.name == finding.job), None)
    if job is None:
        return []
    centre = finding.scheduled_us / 1e6
    job_id = job.job_id
    upstream = {other.job_id: other.name for other in history.jobs if other.name in job.after}

    def near(scheduled_us: int) -> bool:
        return abs(scheduled_us / 1e6 - centre) < _AROUND

    lines = [(c.start, f"{c.what} {c.schedule} answered {_time(c.end)}") for c in job.changes]
    lines += [
        (a.at, f"arrival of {_time(a.scheduled_us / 1e6)} attempt {a.attempt}")
        for a in history.arrivals
        if a.job_id == job_id and near(a.scheduled_us)
    ]
    lines += [
        (r.created_at, f"run {_time(r.scheduled_us / 1e6)} {r.status} {r.reason}")
        for r in history.runs
        if r.job_id == job_id and near(r.scheduled_us)
    ]
    lines += [
        (a.at, f"{upstream[a.job_id]}: arrival of {_time(a.scheduled_us / 1e6)} attempt {a.attempt}")
        for a in history.arrivals
        if a.job_id in upstream and near(a.scheduled_us)
    ]
    lines += [(g.first / 1e6, f"gap until {_time(g.last / 1e6)}") for g in history.gaps if g.job_id == job_id]
    lines += [
        (f.start, f"fault {f.kind} {f.target} until {_time(f.end)}")
        for f in history.faults
        if f.start - _AROUND < centre < f.end + _AROUND
    ]
    head = [
        f"job {job.job_id} partition {int(job.job_id[-3:], 16) & 1023}" if job.job_id else "never created"
    ]
    return head + [f"{_time(timestamp)} {description}" for timestamp, description in sorted(lines)]


def _time(seconds: float) -> str:
    return f"{instant(seconds):%H:%M:%S.%f}"[:-3] if 0 < seconds < 1e11 else "-"
