"""Entries of the operator's policy that imported jobs need. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence

from tocsin.model.job import JobDocument


def needed_policy(jobs: Sequence[JobDocument]) -> str:
    """Return a comment and the entries as YAML, or an empty text if the jobs need none."""
    accounts = sorted({(job.pool, job.task.command.user) for job in jobs if job.task.command})
    namespaces = sorted({job.task.kubernetes.namespace for job in jobs if job.task.kubernetes})
    # Names are quoted, because YAML would read `no` or `123` as another type.
    grants = [
        f'{{pool: "{pool}", users: [{json.dumps(user)}]{", trusted: true" * (user == "root")}}}'
        for pool, user in accounts
    ]
    grants += [f'{{namespace: "{namespace}"}}' for namespace in namespaces]
    if not grants:
        return ""
    lines = ["# Needed in TOCSIN_POLICY_FILE, with your team instead of `default`:"]
    if any(job.task.kubernetes and job.task.kubernetes.template for job in jobs):
        lines.append("# A namespace that does not enforce Pod Security also needs `trusted: true`.")
    lines += ["commands:" if accounts else "kubernetes:", "  teams:", "    default:"]
    return "\n".join([*lines, *(f"      - {grant}" for grant in grants)])
