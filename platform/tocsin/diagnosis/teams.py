"""Checks of the teams that workers serve."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from tocsin.config.queues import own_kind, release_of
from tocsin.diagnosis.cluster import Cluster
from tocsin.diagnosis.findings import Finding, finding
from tocsin.model.served_teams import ServedTeams
from tocsin.model.tasks.task_kinds import FUNCTION, WORKFLOW
from tocsin.store.runs import backlog

_MAX_NAMED = 5  # workers
# The table is small.
_WORKERS = """
SELECT worker_id, coalesce(queues, '{}'), teams FROM workers
WHERE expires_at > clock_timestamp() AND duty = 'serving' ORDER BY worker_id
"""
_TEAMS_OF_TOKENS = """
SELECT DISTINCT namespace FROM tokens WHERE revoked_at IS NULL AND coalesce(expires_at > clock_timestamp(), true)
"""
# Index: jobs_team.
_TEAMS_OF_JOBS = "SELECT min(namespace), max(namespace) FROM jobs WHERE deleted_at IS NULL"


def shared_code(cluster: Cluster) -> Iterator[Finding]:
    """Check for workers with workflows, functions or a Celery app that name no team, if there are several teams."""
    if cluster.first is None:
        return
    names = [
        worker
        for worker, queues, teams in cluster.first.execute(_WORKERS)
        if not teams and any(own_kind(queue) in (WORKFLOW, FUNCTION) or release_of(queue) for queue in queues)
    ]
    teams = {team for (team,) in cluster.first.execute(_TEAMS_OF_TOKENS)}
    teams |= {team for team, _ in cluster.settings.group_roles.values()}
    teams |= {
        team for conn in cluster.databases.values() for row in conn.execute(_TEAMS_OF_JOBS) for team in row
    }
    if names and len(teams - {None}) > 1:
        more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
        detail = f"every team can execute the code of these workers: {', '.join(names[:_MAX_NAMED])}{more}"
        yield finding("code_shared", detail)


def unserved_teams(cluster: Cluster) -> Iterator[Finding]:
    """Check for jobs in queues whose workers all serve other teams."""
    if cluster.first is None:
        return
    served: dict[str, list[ServedTeams]] = defaultdict(list)
    for _, queues, teams in cluster.first.execute(_WORKERS):
        for queue in queues:
            served[queue].append(ServedTeams.of(teams))
    uses = {use for conn in cluster.databases.values() for use in backlog.used_by_teams(conn)}
    for team, group in sorted(uses):
        if (workers := served[queue := group.queues(1)[0]]) and not any(team in teams for teams in workers):
            yield finding(
                "team_unserved", f"no worker of the queue {queue} serves the team {team}", team=team
            )
