"""Detail view of one item: a title, labelled fields, sections, and the link to its page in the console."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from tocsin_cli.views.colors import Style, paint, paint_status
from tocsin_cli.views.emit import Cells
from tocsin_cli.views.tables import clean, format_table

_INDENT = "  "
_MAX_VALUE_LINES = 40
_MAX_VALUE_LENGTH = 4000


@dataclass(frozen=True, kw_only=True)
class Details:
    """Content of a detail view. Fields and sections without a value are left out."""

    title: str
    fields: Mapping[str, object]
    sections: Mapping[str, str | Cells | None] = field(default_factory=dict)  # a text or a table, by heading
    commands: Sequence[str] = ()  # that the user is likely to run next
    link: str


def print_details(details: Details) -> None:
    """Print a detail view on stdout, without the control characters of its data."""
    fields = {
        label: clean(str(value)) for label, value in details.fields.items() if value not in (None, "", "-")
    }
    label_width = max(map(len, fields), default=0) + 1
    lines = [paint(clean(details.title), Style.BOLD)]
    for label, value in fields.items():
        shown = paint_status(value) if label == "Status" else value
        lines.append(f"{_INDENT}{label + ':':<{label_width}}  {shown}")
    for heading, content in {**details.sections, "Next steps": "\n".join(details.commands)}.items():
        if body := _section_lines(content):
            lines += ["", paint(clean(heading), Style.BOLD), *((_INDENT + line).rstrip() for line in body)]
    print("\n".join([*lines, "", f"Console: {details.link}"]))


def _section_lines(content: str | Cells | None) -> list[str]:
    if isinstance(content, str):
        return [clean(line.expandtabs()) for line in content.splitlines()]
    return format_table(*content, indent=len(_INDENT)).splitlines() if content and content[1] else []


def value_text(value: object, source: str = "-o json") -> str:
    """Return a text, or another value as indented JSON, limited to what fits a screen. `source` shows all."""
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, indent=2)
    lines = text.splitlines()
    if len(lines) <= _MAX_VALUE_LINES and len(text) <= _MAX_VALUE_LENGTH:
        return text
    return "\n".join(lines[:_MAX_VALUE_LINES])[:_MAX_VALUE_LENGTH] + f"\n… {source} shows the complete value"
