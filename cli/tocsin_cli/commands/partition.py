"""`tocsin cluster partition`: list the owners of partitions. Queries the databases and the coordinator."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note
from tocsin_cli.options import Format, Output, command_group
from tocsin_cli.services import settings_or_fail
from tocsin_cli.views.emit import Cells, Item, emit
from tocsin_cli.views.tables import spans

_MAX_LENGTH = 40  # characters of a list of partitions, except with `-o wide`
app = command_group("List partitions and the nodes that own them.")


@app.command("list")
def list_partitions(output: Output = Format.TABLE) -> int:
    """List the partitions of each shard by node. Exit code 1 if a partition has no owner, or two."""
    settings = settings_or_fail()
    from beatshard.coordination.coordinator import CoordinationError
    from tocsin.diagnosis.cluster import Cluster, open_databases
    from tocsin_cli.partition_owners import State, partition_owners

    cluster = Cluster(settings=settings)
    with ExitStack() as stack:
        findings = list(open_databases(cluster, stack))
        try:
            _, owners = partition_owners(settings, cluster.databases)
        except CoordinationError as error:
            raise Failure(
                str(error),
                exit_code=ExitCode.UNREACHABLE,
                code="coordinator_unreachable",
                fix="check TOCSIN_COORDINATOR, or TOCSIN_DATABASE_URL if the coordinator is `postgres`",
            ) from None
    groups: dict[tuple[str, str, tuple[str, ...]], list[int]] = defaultdict(list)
    for owner in owners:
        groups[owner.shard.name, owner.state, owner.nodes].append(owner.partition)
    items = [
        {
            "shard": shard,
            "state": state,
            "nodes": list(nodes),
            "count": len(partitions),
            "partitions": spans(partitions),
        }
        for (shard, state, nodes), partitions in groups.items()
    ]
    emit(items, output, name="partitions", table=_table)
    for finding in findings:
        note("\n  ".join(finding.lines))
    all_owned = all(owner.state is State.OWNED for owner in owners)
    return ExitCode.OK if all_owned and not findings else ExitCode.NO


def _table(groups: Sequence[Item], wide: bool) -> Cells:
    """Return the table; long lists of partitions are truncated unless `wide`."""
    header = ["SHARD", "STATE", "NODE", "COUNT", "PARTITIONS"]
    return header, [
        [g["shard"], g["state"], ", ".join(g["nodes"]) or "-", str(g["count"]), _cut(g["partitions"], wide)]
        for g in groups
    ]


def _cut(text: str, wide: bool) -> str:
    return text if wide or len(text) <= _MAX_LENGTH else f"{text[: text.rindex(',', 0, _MAX_LENGTH)]},…"
