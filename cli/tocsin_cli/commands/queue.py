"""`tocsin cluster queue`: list queues."""

from __future__ import annotations

from tocsin_cli.client import Client
from tocsin_cli.options import Format, Output, Server, command_group
from tocsin_cli.views.emit import Columns, Table, emit, table_of
from tocsin_cli.views.times import span

app = command_group("List queues with their backlog and workers.")


@app.command("list")
def list_queues(output: Output = Format.TABLE, server: Server = None) -> None:
    """List queues with their backlog and workers, by tier and pool."""
    with Client(server) as client:
        queues = [{"name": item["names"][0], **item} for item in client.get("/queues")["items"]]
    emit(queues, output, name="name", table=_table())


def _table() -> Table:
    columns: Columns = {
        "TIER": lambda queue: f"{queue['tier']} {queue['kind']}".strip(),
        "POOL": "pool",
        # The API of 0.6.0 returns only the two parts.
        "WAITING": lambda queue: queue.get("waiting", queue["messages"] + queue["unacknowledged"]),
        "OLDEST": lambda queue: None if queue["oldestSec"] is None else span(queue["oldestSec"]),
        "WORKERS": "workers",
        "MESSAGES": "messages",
        "UNACKNOWLEDGED": "unacknowledged",
        "QUEUES": lambda queue: ",".join(queue["names"]),
    }
    return table_of(columns, wide=("MESSAGES", "UNACKNOWLEDGED", "QUEUES"))
