"""Kinds of findings, each with its stable code, its level and its fix.

docs/operation/doctor.md lists the codes; a test compares the page with this table.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any, NamedTuple

from tocsin.store.shards import first_shard
from tocsin.store.shards.connections import DIRECT_URL_FIX
from tocsin.store.shards.faults import DISK_FULL_FIX


class Level(StrEnum):
    """Severity of a finding."""

    ERROR = "error"  # something does not work, or will soon stop working
    WARNING = "warning"  # everything works, but an operator should act
    NOTE = "note"  # intentional state, such as maintenance mode


class Kind(NamedTuple):
    """Level and fix of all findings with the same code. `fix` may have placeholders in braces."""

    level: Level
    fix: str


E = Level.ERROR
W = Level.WARNING
N = Level.NOTE
KINDS: dict[str, Kind] = {
    "setting_unknown": Kind(W, "{remedy}"),
    "packages_overlap": Kind(W, "run `pip uninstall tocsin-client tocsin`, then install only tocsin"),
    "entry_refused": Kind(W, "{remedy}"),
    "database_unreachable": Kind(E, "{remedy}"),
    "database_foreign": Kind(E, "{remedy}"),
    "database_old": Kind(E, "upgrade the server to PostgreSQL {wanted} or newer"),
    "database_read_only": Kind(
        E, "set TOCSIN_DATABASE_URL to the primary, or turn off default_transaction_read_only"
    ),
    "first_shard_differs": Kind(E, first_shard.FIX),
    "schema_behind": Kind(E, "run `tocsin db upgrade`"),
    "schema_newer": Kind(N, "none during an upgrade or after a rollback; otherwise upgrade tocsin here"),
    "direct_url_missing": Kind(W, DIRECT_URL_FIX),
    "connections_full": Kind(
        W, "increase max_connections or the database's CONNECTION LIMIT, or use PgBouncer"
    ),
    "connections_few": Kind(
        W, "raise the limit to {needed} or more for tocsin, run fewer processes, or use PgBouncer"
    ),
    "clock_skew": Kind(W, "synchronize the clocks of this machine and the database server (chrony, NTP)"),
    "role_not_owner": Kind(
        E,
        "connect as {owner}, which owns the tables, or a member of it, in TOCSIN_DATABASE_URL and TOCSIN_DIRECT_URL",
    ),
    "grants_missing": Kind(
        E,
        "as their owner: GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {role}; "
        "GRANT USAGE ON SCHEMA {schema} TO {role}",
    ),
    "days_missing": Kind(
        E,
        "run `tocsin db upgrade` to create them, and search the logs of the nodes for maintenance_failed",
    ),
    "days_kept": Kind(
        W,
        "search the logs of the nodes for maintenance_failed and retention_postponed",
    ),
    "snapshot_old": Kind(W, "end it if it is forgotten; run long reports and dumps on a standby"),
    "bloat": Kind(
        W, "run VACUUM on {table}, then check whether autovacuum is disabled or blocked by an old transaction"
    ),
    "slot_unread": Kind(
        W, "start its consumer, or drop the slot with SELECT pg_drop_replication_slot('{slot}')"
    ),
    "archive_failing": Kind(
        E,
        "search the server's log for `archive command`, and fix it; until then nothing newer can be restored, and"
        " the log fills the disk",
    ),
    "disk_full": Kind(E, DISK_FULL_FIX),
    "locks_held": Kind(E, "wait until it finishes, or end it with SELECT pg_terminate_backend({pid})"),
    "triggers_overdue": Kind(
        E, "search the logs of the nodes for shard_failed or publisher_blocked, and check pg_locks"
    ),
    "triggers_set_aside": Kind(E, "upgrade all nodes; if that does not help, pause and resume the job"),
    "service_stalled": Kind(E, "search the log of node {node} for the item; the line has the error"),
    "runs_waiting": Kind(
        W,
        "start more workers (`{command}`), unless `tocsin why JOB` names a slow target",
    ),
    "release_unserved": Kind(
        E,
        "start a worker with TOCSIN_RELEASE={release}, or see `tocsin release list` and move to another release",
    ),
    "runs_held": Kind(
        N,
        "if this is not intended, cancel stuck runs or increase the limit (`concurrency`, or TOCSIN_POLICY_FILE)",
    ),
    "slots_awaited": Kind(W, "check why these targets are slow; if they are healthy, add workers or slots"),
    "workflows_stuck": Kind(
        W, "see what they wait for with `tocsin workflow list --stuck`, with a token of that team"
    ),
    "upstream_missing": Kind(W, "create these jobs, or remove them from `after`"),
    "dead_runs": Kind(W, "review them with `tocsin failure list`, then retry or dismiss them"),
    "notices_undelivered": Kind(
        W,
        "read the error with `tocsin run list CHANNEL`, fix it, and run `tocsin job run CHANNEL`:"
        " after that test the messages are sent again",
    ),
    "dead_messages": Kind(W, "review them with `tocsin failure list --messages`, then retry or dismiss them"),
    "coordinator_unreachable": Kind(
        E, "check TOCSIN_COORDINATOR, and that a majority of the ensemble is running"
    ),
    "coordinator_refused": Kind(
        E, "set TOCSIN_ZOOKEEPER_AUTH to the user:password that the nodes use, here and for every node"
    ),
    "secret_keys_differ": Kind(
        E,
        "set TOCSIN_SECRET_KEY on this machine and for every worker to the keys of the API;"
        " `tocsin secret list -o wide` shows the key of each secret",
    ),
    "nodes_missing": Kind(
        E,
        "start a node with `tocsin beat`; if there are running nodes, set TOCSIN_COORDINATOR here to their value",
    ),
    "coordinators_differ": Kind(E, "start every node with the same TOCSIN_COORDINATOR"),
    "partitions_unowned": Kind(
        E,
        "check `tocsin cluster partition list`, and search the logs of the nodes for partitions_refused and "
        "shard_failed",
    ),
    "shard_unknown": Kind(E, "name all databases in TOCSIN_DATABASE_URL, for every process"),
    "partitions_lost": Kind(
        E, "restore shard {shard} to a moment after that move; see `tocsin help restore`"
    ),
    "partitions_duplicated": Kind(
        E, "delete the outdated copies: run `tocsin cluster shard move RANGE --to {shard}` for each range"
    ),
    "partitions_disputed": Kind(
        E, "restart {node}; until then, the partition's epoch prevents duplicate runs"
    ),
    "broker_unreachable": Kind(
        E, "check TOCSIN_BROKER_URL with its user and path, and that the server is running"
    ),
    "broker_rights_missing": Kind(
        E,
        "run rabbitmqctl set_permissions -p '{vhost}' '{user}'"
        " '^(tocsin[.@]|celery).*' '.*' '^(tocsin[.@]|celery).*'",
    ),
    "broker_differs": Kind(W, "give all nodes and workers the same TOCSIN_BROKER_URL"),
    "broker_unverified": Kind(W, "{remedy}"),
    "broker_old": Kind(E, "upgrade the server to RabbitMQ {wanted} or newer"),
    "broker_blocked": Kind(
        E, "free disk space or memory on the broker's machines; `rabbitmq-diagnostics alarms` shows the cause"
    ),
    "queues_missing": Kind(E, "restart a node, which declares them"),
    "queues_changed": Kind(
        W,
        "delete each queue once it is empty (`rabbitmqctl delete_queue NAME --if-empty`), and restart a node,"
        " which declares them again",
    ),
    "queues_unserved": Kind(
        E, "start a worker (`{command}`), or run `tocsin worker uncordon` for a cordoned one"
    ),
    "team_unserved": Kind(
        E, "let team {team} choose another `pool`; if it may use this one, add it to TOCSIN_TEAMS"
    ),
    "code_shared": Kind(
        W, "set TOCSIN_TEAMS of these workers to the teams that own their code, or to * for all"
    ),
    "workers_lost": Kind(
        W, "find the cause in its log or in the kernel's log, and restart it; other workers retry its runs"
    ),
    "workers_differ": Kind(W, "install the same version on all machines, and restart these workers"),
    "provider_unreachable": Kind(
        E, "check TOCSIN_OIDC_ISSUER, and that the provider is running; until then its users cannot log in"
    ),
    "tokens_expire": Kind(W, "create new tokens with `tocsin token create`, and deploy them to the programs"),
    "tokens_read_all_teams": Kind(
        W, "replace them with `tocsin token create`, with --all-teams where that is needed, and revoke them"
    ),
    "maintenance": Kind(N, "run `tocsin maintenance off` to resume scheduling"),
    "workers_cordoned": Kind(N, "run `tocsin worker uncordon ID` to return them to service"),
    "check_failed": Kind(E, "fix the reported error, then run `tocsin doctor` again"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """Finding with a description and a fix."""

    level: Level
    code: str
    seen: str
    fix: str

    @property
    def lines(self) -> tuple[str, str]:
        """Lines to print, in the format of the CLI's errors."""
        return f"{self.level}: {self.seen}  [{self.code}]", f"fix: {self.fix}"

    def item(self) -> dict[str, Any]:
        """Return the finding as a JSON object."""
        return asdict(self)


def finding(code: str, seen: str, **details: object) -> Finding:
    """Return a finding; `details` fill the placeholders of its fix."""
    kind = KINDS[code]
    line = "".join(char if char.isprintable() else "?" for char in " ".join(seen.split()))
    return Finding(level=kind.level, code=code, seen=line, fix=kind.fix.format(**details))


def counted(count: int, noun: str) -> str:
    """Return a count with its noun, such as `1 run` or `2 runs`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
