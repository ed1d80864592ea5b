"""Servers of a chaos cluster that can be killed and restarted: a RabbitMQ cluster and PostgreSQL."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import psycopg

from tests.support.postgres import StockPostgres, simplify_login
from tests.support.rabbitmq import RabbitCluster, RabbitNode

_POSTGRES = {"max_connections": 120}
_BACKUP = Path(__file__).parents[1] / "backup/base.py"


class Rabbits(RabbitCluster):
    """Cluster of `count` RabbitMQ nodes; a single node is allowed."""

    def leader(self, queue: str) -> RabbitNode:
        """Return the leader of a quorum queue, or the first running node if the leader is unknown."""
        running = [node for node in self.nodes if node.process.running]
        with contextlib.suppress(AssertionError):
            for line in running[0].ctl("list_queues", "name", "pid").splitlines():
                name, _, pid = line.partition("\t")
                if name == queue:
                    return next((node for node in running if node.name in pid), running[0])
        return running[0]


class Postgres:
    """PostgreSQL server that keeps its directory and port across restarts."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.server = StockPostgres(directory, settings=_POSTGRES).start()
        simplify_login(self.server)
        self.port, self.url = self.server.port, self.server.libpq_url

    def kill(self) -> None:
        """Send SIGKILL to the postmaster. Its children exit by themselves; `restart` recovers from the log."""
        postmaster = int((self._directory / "postgres" / "postmaster.pid").read_text().split()[0])
        os.kill(postmaster, signal.SIGKILL)

    def stop(self) -> None:
        self.server.stop()

    def restart(self) -> None:
        """Restart the server on the same port."""
        self.server.stop()
        self.server = StockPostgres(self._directory, settings=_POSTGRES, port=self.port).start()

    def add_standby(self) -> StockPostgres:
        """Start a synchronous standby: from then on each commit waits until the standby has it as well."""
        home = self._directory.with_name(f"{self._directory.name}-standby")
        home.mkdir(mode=0o700)
        password = (self._directory / "postgres.password").read_text()
        (home / "postgres.password").write_text(password)
        command: list[str | Path] = [
            sys.executable,
            _BACKUP,
            self.url,
            self._directory / "postgres",
            home / "postgres",
        ]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        (home / "postgres/standby.signal").touch()
        source = f"host=127.0.0.1 port={self.port} user=tocsin password={password}"
        standby = StockPostgres(home, settings={**_POSTGRES, "primary_conninfo": source}).start()
        with psycopg.connect(self.url, autocommit=True) as conn:
            conn.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
            conn.execute("SELECT pg_reload_conf()")
            while (
                conn.execute("SELECT FROM pg_stat_replication WHERE sync_state = 'sync'").fetchone() is None
            ):
                time.sleep(0.1)
        return standby

    def promote(self, standby: StockPostgres) -> None:
        """Let the standby take over from the primary server, which was killed."""
        with psycopg.connect(standby.libpq_url, autocommit=True) as conn:
            conn.execute("SELECT pg_promote()")
        self.server.stop()
        self.server, self.port, self.url = standby, standby.port, standby.libpq_url


# A node must own a partition when it inserts runs: the firing transaction locks the partition's row. This trigger
# records every violation in the database, independently of the node's own state.
AUDIT = """
CREATE TABLE IF NOT EXISTS chaos_usurped (partition_id int2, node text, owner text, at timestamptz DEFAULT clock_timestamp());
CREATE OR REPLACE FUNCTION chaos_audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF current_setting('application_name') LIKE 'tocsin beat %' THEN
        INSERT INTO chaos_usurped (partition_id, node, owner)
        SELECT DISTINCT p.partition_id, current_setting('application_name'), p.owner
        FROM made m JOIN partitions p ON p.partition_id = m.partition_id
        WHERE 'tocsin beat ' || coalesce(p.owner, '') <> current_setting('application_name');
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER chaos_audit AFTER INSERT ON runs REFERENCING NEW TABLE AS made
FOR EACH STATEMENT EXECUTE FUNCTION chaos_audit();
"""
