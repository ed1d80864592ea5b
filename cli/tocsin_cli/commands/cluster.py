"""`tocsin cluster`: the commands for queues, partitions and shards."""

from __future__ import annotations

from tocsin_cli.commands import partition, queue, shard
from tocsin_cli.options import command_group

app = command_group("List queues, partitions and shards, and move partitions.")
app.add_typer(queue.app, name="queue")
app.add_typer(partition.app, name="partition")
app.add_typer(shard.app, name="shard")
