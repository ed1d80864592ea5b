"""Reading of Kubernetes manifests as kubectl reads them: JSON or YAML 1.1, several documents, and lists. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import yaml

from tocsin_cli.importing.conversion import EntryError

_MAX_NODES = 2_000_000  # per document, with aliases expanded


class _Loader(yaml.SafeLoader):
    """Loader that reads dates, `12:30` and `=` as text, and `0o440` as a number."""

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        tag = super().resolve(kind, value, implicit)
        if kind is yaml.ScalarNode and implicit[0]:
            if ":" in value or tag.endswith((":timestamp", ":value")):
                return self.DEFAULT_SCALAR_TAG
            if re.fullmatch("0o[0-7]+", value):
                return "tag:yaml.org,2002:int"
        return tag


def read_manifests(text: str) -> Iterator[tuple[int, Any]]:
    """Yield each object with the first line of its document; an unreadable document is an EntryError."""
    line = 1
    text = text.removesuffix("\n") + "\n"  # otherwise a script in the last lines would lose its line end
    for part in re.split(r"^(?=---(?:\s|$))", text, flags=re.MULTILINE):
        try:
            document = _load(part, line)
        except EntryError as error:
            document = error
        is_list = isinstance(document, dict) and str(document.get("kind")).endswith("List")
        if is_list and isinstance(items := document.get("items"), list):
            # The API server leaves out the kind of the items of a `CronJobList`.
            kind = {"kind": document["kind"].removesuffix("List")}
            yield from ((line, kind | item if isinstance(item, dict) else item) for item in items)
        elif document is not None:
            yield line, document
        line += part.count("\n")


def _load(text: str, first_line: int) -> Any:
    with suppress(ValueError, RecursionError):
        return json.loads(text)
    try:
        document = yaml.load(text, _Loader)
        nodes = [document]
        for node in nodes:
            nodes += node.values() if isinstance(node, dict) else node if isinstance(node, list) else ()
            if len(nodes) > _MAX_NODES:
                raise EntryError(f"the document has more than {_MAX_NODES:,} values: split it")
        return json.loads(json.dumps(document))  # keys become text
    except yaml.MarkedYAMLError as error:
        line = first_line + (error.problem_mark.line if error.problem_mark else 0)
        problem = f"line {line} is not valid YAML: {error.problem}"
        if "'\\t'" in problem:
            problem = f"line {line} has a tab, which YAML does not allow there: use spaces"
        elif (position := text.find(":\xa0")) >= 0:
            line = first_line + text.count("\n", 0, position)
            problem = f"line {line} has a no-break space (U+00A0) after a key: use a plain space"
        elif "{{" in text:
            problem = f"{problem}. If this is a Helm template, import the output of `helm template`"
        raise EntryError(problem) from None
    except (yaml.YAMLError, ValueError, TypeError, RecursionError) as error:
        raise EntryError(f"the document is not valid YAML: {' '.join(str(error).split())[:200]}") from None
