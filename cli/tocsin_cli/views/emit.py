"""Output of data on stdout in the requested format.

JSON output has the complete objects of the API. YAML output of a job is its job file, which can be edited and
applied.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Sequence
from typing import Any

from tocsin_cli.options import Format
from tocsin_cli.views.tables import format_table

Item = dict[str, Any]
Cells = tuple[Sequence[str], Sequence[Sequence[str]]]  # header and rows
Table = Callable[[Sequence[Item], bool], Cells]  # from the items, and whether the output is `wide`
# By heading: a key of the items, or a function of an item.
Columns = dict[str, str | Callable[[Item], object]]


def table_of(columns: Columns, *, wide: Collection[str] = ()) -> Table:
    """Return a table that shows `-` for missing values. The columns in `wide` appear only with `-o wide`."""

    def cell(item: Item, heading: str) -> str:
        column = columns[heading]
        value = item.get(column) if isinstance(column, str) else column(item)
        return "-" if value in (None, "") else str(value)

    def build(items: Sequence[Item], is_wide: bool) -> Cells:
        header = [heading for heading in columns if is_wide or heading not in wide]
        return header, [[cell(item, heading) for heading in header] for item in items]

    return build


def emit(
    items: Sequence[Item],
    output: Format,
    *,
    name: str,
    table: Table = table_of({}),
    single: bool = False,
    document: Callable[[Item], Item] = lambda item: item,
) -> None:
    """Print items. `name` is the key that `-o name` prints, and `document` converts an item for YAML output."""
    match output:
        case Format.JSON:
            print(json.dumps(items[0] if single else list(items), ensure_ascii=False, indent=2))
        case Format.JSONL:
            for item in items:
                print(json.dumps(item, ensure_ascii=False, separators=(",", ":")))
        case Format.YAML:
            print(yaml_documents([document(item) for item in items]), end="")
        case Format.NAME:
            for item in items:
                print(item[name])
        case Format.TABLE | Format.WIDE:
            print(format_table(*table(items, output is Format.WIDE), fit=output is Format.TABLE))


def emit_result(result: Item | Sequence[Item], output: Format | None, *, name: str) -> None:
    """Print the result of a change if an output format was requested; a table has its simple values."""
    if output is None:
        return
    items = [result] if isinstance(result, dict) else result
    keys = (key for item in items for key, value in item.items() if not isinstance(value, dict | list))
    table = table_of({key.upper(): key for key in keys})
    emit(items, output, name=name, table=table, single=isinstance(result, dict))


def yaml_documents(documents: Sequence[Item]) -> str:
    """Return the items as YAML documents."""
    from tocsin.yaml_strict import dump

    dumped = [dump(item) for item in documents]
    return "---\n".join(dumped)
