"""Checks of workers, queues, maintenance and tokens. Each function is one check of the whole cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta

from tocsin import __version__
from tocsin.config import topology
from tocsin.config.queues import DEAD, QUEUES, is_amqp
from tocsin.diagnosis import teams, waiting_work
from tocsin.diagnosis.cluster import Cluster
from tocsin.diagnosis.findings import Finding, finding
from tocsin.model.access import EXPIRES_SOON
from tocsin.model.status import Tier
from tocsin.store.cluster import brokers, releases
from tocsin.store.cluster.state import REMEMBERED
from tocsin.store.runs import backlog
from tocsin.store.runs.backlog import QueueGroup
from tocsin.store.workflows import release_needs

OLDEST_RABBITMQ = (3, 10)
_HALTED = "SELECT halted_at, coalesce(halt_reason, '') FROM shard_identity WHERE halted_at IS NOT NULL"
_CORDONED = """
SELECT worker_id, duty FROM workers WHERE duty <> 'serving' AND expires_at > clock_timestamp() ORDER BY worker_id
"""
_HAS_DELAYED = "SELECT true FROM delayed_tasks LIMIT 1"  # they need no worker of tocsin
_LOST = """
SELECT worker_id FROM workers WHERE expires_at <= now() AND expires_at > now() - %s ORDER BY worker_id
"""
_OTHERS = """
SELECT worker_id, coalesce(version, 'an older version') FROM workers
WHERE version IS DISTINCT FROM %s AND expires_at > clock_timestamp() ORDER BY worker_id
"""
# The table has a row for each token: some hundreds.
_EXPIRING = """
SELECT namespace, name, token_id, expires_at FROM tokens
WHERE revoked_at IS NULL AND expires_at BETWEEN clock_timestamp() AND clock_timestamp() + %s
  AND last_used_at > clock_timestamp() - %s ORDER BY expires_at
"""
_WITHOUT_GRANT = """
SELECT name, token_id FROM tokens WHERE namespace = %s AND role <> 'admin' AND all_teams IS NULL
  AND revoked_at IS NULL AND coalesce(expires_at > clock_timestamp(), true) ORDER BY name
"""
_IN_USE = timedelta(days=30)
_MAX_LISTED = 10  # tokens


def out_of_service(cluster: Cluster) -> Iterator[Finding]:
    """Report maintenance mode and cordoned or draining workers, which operators may have forgotten."""
    halted = [row for conn in cluster.databases.values() for row in conn.execute(_HALTED)]
    if halted:
        since, reason = min(halted)
        yield finding(
            "maintenance",
            f"scheduling has been paused since {since:%Y-%m-%d %H:%M} UTC: {reason or 'no reason given'}",
        )
    if cluster.first is not None and (workers := cluster.first.execute(_CORDONED).fetchall()):
        yield finding(
            "workers_cordoned",
            f"workers that accept no new runs: {', '.join(f'{name} ({duty})' for name, duty in workers)}",
        )


def versions(cluster: Cluster) -> Iterator[Finding]:
    """Check for workers with a different version than this one, such as after an incomplete upgrade."""
    if cluster.first is not None and (workers := cluster.first.execute(_OTHERS, (__version__,)).fetchall()):
        names = ", ".join(f"{name} ({version})" for name, version in workers)
        yield finding(
            "workers_differ", f"this is tocsin {__version__}, but some workers have other versions: {names}"
        )


def broker(cluster: Cluster) -> Iterator[Finding]:
    """Check the version of the broker, the rights of the user, and whether it accepts messages."""
    if cluster.broker is None or not is_amqp(cluster.settings.broker_urls[0]):
        return
    version = str(cluster.broker.connection.server_properties.get("version", ""))
    if tuple(int(part) for part in version.split(".")[:2] if part.isdigit()) < OLDEST_RABBITMQ:
        minimum = ".".join(map(str, OLDEST_RABBITMQ))
        yield finding(
            "broker_old", f"the broker is RabbitMQ {version or 'of an unknown version'}", wanted=minimum
        )
    if missing := topology.missing_rights(cluster.broker):
        user = cluster.broker.userid or "guest"
        vhost = cluster.broker.virtual_host or "/"
        cluster.broker = None  # the checks of the queues would only repeat this
        detail = f"RabbitMQ refuses user {user} in virtual host {vhost}: {missing}"
        yield finding("broker_rights_missing", detail, user=user, vhost=vhost)
        return
    if reason := topology.refusal(cluster.broker):
        yield finding("broker_blocked", f"the broker accepts no messages: {reason}")


def worker_brokers(cluster: Cluster) -> Iterator[Finding]:
    """Check that each worker can read the messages of all nodes."""
    nodes = cluster.node_brokers().items()
    workers = cluster.first.execute(brokers.OF_WORKERS.encode()).fetchall() if cluster.first else []
    for kind, worker in {kind: worker for worker, kind in workers}.items():
        if mismatch := brokers.mismatch(kind, nodes):
            yield finding("broker_differs", f"worker {worker} {mismatch}")


def broker_certificate(cluster: Cluster) -> Iterator[Finding]:
    """Check that the certificate of Redis is verified, unless the user has chosen otherwise."""
    brokers = {"TOCSIN_BROKER_URL": cluster.settings}
    if url := cluster.settings.delayed_broker_url:
        brokers["TOCSIN_DELAYED_BROKER_URL"] = cluster.settings.with_broker(url)
    for name, settings in brokers.items():
        if topology.is_unverified(settings):
            detail = f"{name} accepts any certificate of Redis"
            yield finding("broker_unverified", detail, remedy=topology.VERIFY_FIX)


def queues(cluster: Cluster) -> Iterator[Finding]:
    """Check that the default queues exist with the arguments that nodes and workers declare."""
    url = cluster.settings.broker_urls[0]
    if cluster.broker is None or not is_amqp(url):
        return
    expected = (*QUEUES.values(), DEAD)
    missing = [name for name in expected if topology.depth(cluster.broker, name) is None]
    if missing:
        yield finding("queues_missing", f"missing queues: {', '.join(missing)}")
    existing = [name for name in expected if name not in missing]
    if changed := [name for name in existing if not topology.is_as_declared(cluster.broker, url, name)]:
        yield finding("queues_changed", f"queues declared with other arguments: {', '.join(changed)}")


def lost(cluster: Cluster) -> Iterator[Finding]:
    """Check for workers that stopped sending heartbeats without shutting down."""
    if cluster.first is not None and (workers := cluster.first.execute(_LOST, (REMEMBERED,)).fetchall()):
        yield finding(
            "workers_lost", f"workers without recent heartbeats: {', '.join(name for (name,) in workers)}"
        )


def served(cluster: Cluster) -> Iterator[Finding]:
    """Check that workers consume the queues of all jobs, or the default queue if nothing is used yet."""
    if cluster.first is None:
        return
    uses = {use for conn in cluster.databases.values() for use in backlog.used(conn)}
    if not uses and not any(conn.execute(_HAS_DELAYED).fetchone() for conn in cluster.databases.values()):
        uses = {QueueGroup(Tier.DEFAULT)}
    names = {use.queues(1)[0]: use for use in sorted(uses)}
    workers = backlog.served(cluster.first, names)
    if unserved := [name for name in names if not workers[name]]:
        detail = f"queues without workers: {', '.join(unserved)}"
        commands = "`, `".join(dict.fromkeys(names[name].worker_command for name in unserved))
        yield finding("queues_unserved", detail, command=commands)


def unserved_releases(cluster: Cluster) -> Iterator[Finding]:
    """Check for releases without a worker that are needed, or that get the starts of running releases."""
    if cluster.first is None or not (registered := releases.read(cluster.first)).ranked:
        return
    workers = releases.workers(cluster.first)
    needs = [
        need
        for conn in cluster.databases.values()
        for need in release_needs.of_shard(conn, registered, workers)
    ]
    for need in release_needs.total(needs):
        if need.kind != "activities" and not ((release := registered.get(need.release)) and release.workers):
            yield finding(
                "release_unserved",
                f"release {need.release} has no worker for its {need}",
                release=need.release,
            )
    for release in filter(registered.is_current, registered.ranked):
        if not release.workers and any(other.workers for other in registered.related(release)):
            detail = f"release {release.name} is current and has no worker, so new workflows wait"
            yield finding("release_unserved", detail, release=release.name)


def tokens(cluster: Cluster) -> Iterator[Finding]:
    """Check for active tokens that expire soon, and for those that read all teams without a grant."""
    if cluster.first is None:
        return
    if rows := cluster.first.execute(_WITHOUT_GRANT, (cluster.settings.operators,)).fetchall():
        names = ", ".join(f"{name} ({token_id})" for name, token_id in rows)
        detail = f"these tokens of team {cluster.settings.operators} are not admins, but can read all teams: {names}"
        yield finding("tokens_read_all_teams", detail)
    if rows := cluster.first.execute(_EXPIRING, (EXPIRES_SOON, _IN_USE)).fetchall():
        names = ", ".join(f"{name} of {team} ({token_id})" for team, name, token_id, _ in rows[:_MAX_LISTED])
        more = f" and {len(rows) - _MAX_LISTED} more" if len(rows) > _MAX_LISTED else ""
        yield finding("tokens_expire", f"active tokens expire from {rows[0][3]:%Y-%m-%d}: {names}{more}")


CHECKS: tuple[Callable[[Cluster], Iterator[Finding]], ...] = (
    out_of_service,
    lost,
    versions,
    broker,
    worker_brokers,
    broker_certificate,
    queues,
    served,
    unserved_releases,
    teams.shared_code,
    teams.unserved_teams,
    waiting_work.slow_targets,
    waiting_work.stuck_workflows,
    waiting_work.upstream_jobs,
    tokens,
)
