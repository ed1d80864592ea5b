"""Output of data on stdout in the requested format.

JSON output has the complete objects of the API. YAML output of a job is its job file, which can be edited and
applied.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from tocsin_cli.options import Format
from tocsin_cli.views.tables import format_table

Item = dict[str, Any]
Table = tuple[Sequence[str], Sequence[Sequence[str]]]


def emit(
    items: Sequence[Item],
    output: Format,
    *,
    name: str,
    table: Callable[[Sequence[Item], bool], Table],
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
            print(format_table(*table(items, output is Format.WIDE)))


def yaml_documents(documents: Sequence[Item]) -> str:
    """Return the items as YAML documents."""
    from tocsin.yaml_strict import dump

    dumped = [dump(item) for item in documents]
    return "---\n".join(dumped)
