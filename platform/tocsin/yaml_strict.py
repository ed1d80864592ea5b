"""Strict YAML parser that keeps the position of every value.

Only the scalars of JSON are converted: `true`, `false`, decimal numbers without leading zeros, and `null`, `~` or an
empty value. Everything else is text, including `yes`, `on`, `010`, `2:30` and `2026-03-08`. Duplicate keys, tags and
merge keys are errors, but the rest of the document is still parsed. Anchors and aliases are supported. The module
uses PyYAML's parser, but not its resolver and constructor. JSON has a parser of its own, because PyYAML rejects or
changes valid JSON: tabs, long keys, and characters such as U+007F and U+0085.

Limits: DEPTH levels, and VALUES values per file after expanding aliases, so that a small file cannot expand into a
large one.
"""

from __future__ import annotations

import codecs
import json
import math
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import StrEnum

import yaml
from yaml.events import (
    AliasEvent,
    DocumentStartEvent,
    Event,
    MappingEndEvent,
    MappingStartEvent,
    ScalarEvent,
    SequenceEndEvent,
    SequenceStartEvent,
    StreamEndEvent,
)

DEPTH = 63  # below the first level; the API accepts bodies with 64 levels
VALUES = 100_000
_LIBYAML_LENGTH = 20_000  # characters, from which the faster libyaml is tried first
_QUOTED_LENGTH = 200  # characters of a line that a fix repeats; the search in it is not linear
Scalar = str | int | float | bool | None
Value = Scalar | list["Value"] | dict[str, "Value"]
_INTEGER = re.compile(r"[-+]?(?:0|[1-9][0-9]{0,299})")  # as many digits as the API accepts
_FLOAT = re.compile(r"[-+]?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]{1,3})?")
_DOCUMENT = re.compile(r"^(?=---(?:\s|$))", re.MULTILINE)  # never inside a value (YAML 1.2, 9.1.2)
_JSON_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"|[\w.+-]++|[][{}\n]')
_JSON_STRING = r'"(?:[^"\\]++|\\.)*+"?'
_JSON_COMMENT = re.compile(rf"({_JSON_STRING})|//[^\n]*+|/\*.*?(?:\*/|\Z)", re.DOTALL)
_TRAILING_COMMA = re.compile(rf"({_JSON_STRING})|,(?=\s*+[]}}])")
_SURROGATE = re.compile("[\ud800-\udfff]")
# A key with a value that starts with a special character of YAML, up to a comment or the next key in braces.
_UNQUOTED = re.compile(r"""([\w.-]+): +([*@%`][^"\\]*?) *(?:$| #|\}|, *[\w.-]+:)""")
_KEYWORDS: dict[str, Scalar] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}


@dataclass(frozen=True, slots=True, order=True)
class Place:
    """Position in a file; lines and columns start at 1."""

    line: int
    column: int


class YamlError(Exception):
    """Error in a YAML text, with its position and fix."""

    def __init__(self, place: Place, problem: str, fix: str) -> None:
        super().__init__(f"{place.line}:{place.column} {problem}. {fix}")
        self.place = place
        self.problem = problem
        self.fix = fix


@dataclass(slots=True)
class Node:
    """Value with its position; a mapping also has the positions of its keys."""

    place: Place
    scalar: Scalar = None
    text: str = ""  # of a scalar
    items: list[Node] | None = None
    entries: dict[str, tuple[Place, Node]] | None = None
    size: int = 1


@dataclass(slots=True)
class Document:
    """YAML document: its value, the position of each JSON pointer, and the errors that did not stop the parser."""

    value: Value
    places: dict[str, Place] = field(default_factory=dict)
    faults: list[YamlError] = field(default_factory=list)
    floats: dict[str, str] = field(default_factory=dict)  # as they are written, by JSON pointer

    def split(self) -> list[Document]:
        """Return a document for each item of a list, otherwise this document. The items share its errors."""
        if not isinstance(self.value, list):
            return [self]
        items = [Document(item, faults=self.faults) for item in self.value]
        for pointer, place in self.places.items():
            if pointer != "#":
                index, slash, inner_pointer = pointer.removeprefix("#/").partition("/")
                item = items[int(index)]
                item_pointer = f"#{slash}{inner_pointer}"
                item.places[item_pointer] = place
                if pointer in self.floats:
                    item.floats[item_pointer] = self.floats[pointer]
        return items


def decode(raw: bytes, name: str) -> str:
    """Decode UTF-8 or UTF-16. Raises YamlError with the probable encoding of the file `name`."""
    encoding = "utf-8-sig"
    if raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        encoding = "utf-16"
    elif b"\0" in raw[:2]:  # each ASCII character has a zero byte, before or after it
        encoding = "utf-16-be" if raw.startswith(b"\0") else "utf-16-le"
    try:
        text = raw.decode(encoding)
    except UnicodeDecodeError as error:
        probable = "WINDOWS-1252" if re.search(rb"[\x80-\x9f]", raw) else "ISO-8859-1"
        raise YamlError(
            Place(raw.count(b"\n", 0, error.start) + 1, 1),
            f"is not UTF-8, but probably {probable}",
            f"convert it: iconv -f {probable} -t UTF-8 {shlex.quote(name)}",
        ) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read(text: str) -> list[Document]:
    """Parse a text and return its documents without empty ones. Raises YamlError for the first error."""
    documents, faults = read_all(text)
    if faults := [*(fault for document in documents for fault in document.faults), *faults]:
        raise min(faults, key=lambda fault: (fault.place.line, fault.place.column))
    return documents


def read_all(text: str) -> tuple[list[Document], list[YamlError]]:
    """Parse a text, and return the readable documents and the errors of the unreadable ones."""
    documents, fault = _read(text, 0)
    if fault is None:
        return documents, []
    documents = []
    faults = []
    line_offset = 0
    for part in _DOCUMENT.split(text):
        parsed, fault = _read(part, line_offset)
        documents += parsed
        faults += [fault] if fault else []
        line_offset += part.count("\n")
    return documents, faults


def _read(text: str, line_offset: int) -> tuple[list[Document], YamlError | None]:
    """Parse the documents up to the first fatal error. `line_offset` is the number of lines before the text."""
    if _is_json(text):
        events = _json_events(text, line_offset)
    elif comment := _json_comment(text):
        line = text.count("\n", 0, comment.start())
        line_start = text.rfind("\n", 0, comment.start())
        place = Place(line_offset + line + 1, comment.start() - line_start)
        return [], YamlError(
            place, "JSON does not allow comments", "remove the comment, or begin it with # as in YAML"
        )
    elif len(text) > _LIBYAML_LENGTH and (parsed := _read_with_libyaml(text, line_offset)) is not None:
        return parsed, None
    else:
        events = iter(yaml.parse(text, Loader=yaml.SafeLoader))
    documents: list[Document] = []
    builder = _Builder(events, line_offset)
    try:
        for root in builder.documents():
            document = _finish(root, builder.faults)
            if document.value is not None or document.faults:
                documents.append(document)
    except YamlError as error:
        return documents, error
    except yaml.MarkedYAMLError as error:
        return documents, _explain(error, text, line_offset)
    except yaml.reader.ReaderError as error:
        line = line_offset + text.count("\n", 0, error.position) + 1
        fix = "remove the character, or write it as an escape in double quotes"
        return documents, YamlError(Place(line, 1), "YAML does not allow this character", fix)
    return documents, None


def _is_json(text: str) -> bool:
    """Return whether every document of a text is JSON."""
    try:
        for part in filter(None, _DOCUMENT.split(text)):
            json.loads(part.removeprefix("---"))
    except ValueError, RecursionError:
        return False
    return bool(text)


def _json_comment(text: str) -> re.Match[str] | None:
    """Return the first comment of a text that is otherwise JSON. YAML would read it as part of a key or value."""
    if not text.lstrip().startswith(("{", "[", "/")):
        return None
    comment = next((match for match in _JSON_COMMENT.finditer(text) if match[1] is None), None)
    return (
        comment if comment and _is_json(_TRAILING_COMMA.sub(r"\1", _JSON_COMMENT.sub(r"\1", text))) else None
    )


def _json_events(text: str, line_offset: int) -> Iterator[Event]:
    """Yield the parser events of valid JSON documents. Raises YamlError for NaN and Infinity."""
    line = line_start = 0
    if not text.startswith("---"):
        yield DocumentStartEvent()
    for match in _JSON_TOKEN.finditer(text):
        token = match[0]
        mark = yaml.Mark("", match.start(), line, match.start() - line_start, None, 0)
        match token:
            case "\n":
                line = line + 1
                line_start = match.end()
            case "---":
                yield DocumentStartEvent()
            case "{":
                yield MappingStartEvent(None, None, True, mark)
            case "[":
                yield SequenceStartEvent(None, None, True, mark)
            case "}":
                yield MappingEndEvent()
            case "]":
                yield SequenceEndEvent()
            case "NaN" | "Infinity" | "-Infinity":
                place = Place(line_offset + line + 1, mark.column + 1)
                raise YamlError(place, f"{token} is not valid JSON", "write null, or put it in quotes")
            case _ if token.startswith('"'):
                yield ScalarEvent(None, None, (False, True), json.loads(token), mark)
            case _:
                yield ScalarEvent(None, None, (True, False), token, mark)


def _read_with_libyaml(text: str, line_offset: int) -> list[Document] | None:
    """Parse with libyaml, which is much faster. Returns None if it is missing or finds an error, which only the
    Python parser can explain.
    """
    if not yaml.__with_libyaml__:
        return None
    builder = _Builder(iter(yaml.parse(text, Loader=yaml.CSafeLoader)), line_offset)
    try:
        documents = [_finish(root, builder.faults) for root in builder.documents()]
    except YamlError, yaml.YAMLError:
        return None
    return [document for document in documents if document.value is not None or document.faults]


class _Builder:
    """Builder of nodes from parser events. `faults` has the non-fatal errors of the latest document."""

    def __init__(self, events: Iterator[Event], line_offset: int) -> None:
        self._events = events
        self._line_offset = line_offset
        self._anchors: dict[str, Node] = {}
        self.faults: list[YamlError] = []

    def documents(self) -> Iterator[Node]:
        for event in self._events:
            if isinstance(event, DocumentStartEvent):
                self._anchors.clear()
                self.faults = []
                yield self._node(next(self._events), 0)
            elif isinstance(event, StreamEndEvent):
                return

    def _place(self, event: Event) -> Place:
        mark = event.start_mark
        return (
            Place(self._line_offset + mark.line + 1, mark.column + 1)
            if mark
            else Place(self._line_offset + 1, 1)
        )

    def _fault(self, place: Place, problem: str, fix: str) -> None:
        self.faults.append(YamlError(place, problem, fix))

    def _node(self, event: Event, depth: int) -> Node:
        place = self._place(event)
        if depth > DEPTH:
            raise YamlError(place, f"more than {DEPTH} levels", "reduce the nesting")
        if isinstance(event, AliasEvent):
            return self._aliased(event, place)
        assert isinstance(event, ScalarEvent | SequenceStartEvent | MappingStartEvent)
        if event.tag not in {None, "!"}:
            self._fault(place, f"the tag {event.tag} is not supported", "remove the tag")
        node = Node(place)
        if isinstance(event, ScalarEvent):
            node.text = self._text(event)
            node.scalar = plain(node.text) if event.implicit[0] else node.text
            if isinstance(node.scalar, float) and math.isinf(node.scalar):
                self._fault(place, "the number is too large", "put it in quotes if you mean text")
        elif isinstance(event, SequenceStartEvent):
            self._sequence(node, depth)
        else:
            self._mapping(node, depth)
        if node.size > VALUES:
            raise YamlError(place, f"more than {VALUES} values", "split the file")
        if event.anchor is not None:
            self._anchors[event.anchor] = node
        return node

    def _text(self, event: ScalarEvent) -> str:
        """Return the text with its surrogate pairs joined, and report characters that the server never accepts."""
        text: str = event.value
        if "\0" in text:
            self._fault(self._place(event), "a text contains the character U+0000", "remove it from the text")
        if not _SURROGATE.search(text):
            return text
        code_units = text.encode("utf-16-le", "surrogatepass")
        if half := _SURROGATE.search(code_units.decode("utf-16-le", "surrogatepass")):
            problem = f"a text contains U+{ord(half[0]):X}, half of a surrogate pair"
            self._fault(self._place(event), problem, "remove it from the text")
        return code_units.decode("utf-16-le", "replace")

    def _aliased(self, event: AliasEvent, place: Place) -> Node:
        if event.anchor not in self._anchors:
            raise YamlError(
                place, f"undefined alias *{event.anchor}", "put the text in quotes if you mean a literal star"
            )
        return self._anchors[event.anchor]

    def _sequence(self, node: Node, depth: int) -> None:
        node.items = []
        while not isinstance(event := next(self._events), SequenceEndEvent):
            node.items.append(self._node(event, depth + 1))
            node.size += node.items[-1].size

    def _mapping(self, node: Node, depth: int) -> None:
        node.entries = {}
        while not isinstance(event := next(self._events), MappingEndEvent):
            place = self._place(event)
            if not isinstance(event, ScalarEvent):
                raise YamlError(place, "a key is not text", "write the key as plain text")
            key = self._text(event)
            value = self._node(next(self._events), depth + 1)
            node.size += value.size
            if key == "<<" and event.implicit[0]:
                self._fault(place, "merge keys (<<) are not YAML 1.2", "move common values to `defaults:`")
            elif first := node.entries.get(key):
                line = first[0].line
                self._fault(place, f"duplicate key {key} (first on line {line})", "remove one of them")
            else:
                node.entries[key] = (place, value)


_NO_BREAK = re.compile(r"[\s-]*+[\w.-]+:\N{NO-BREAK SPACE}")


def plain(text: str) -> Scalar:
    """Return the value of text without quotes."""
    if text in _KEYWORDS:
        return _KEYWORDS[text]
    if _INTEGER.fullmatch(text):
        return int(text)
    return float(text) if _FLOAT.fullmatch(text) else text


def _finish(root: Node, faults: list[YamlError]) -> Document:
    document = Document(None, {"#": root.place}, faults)
    document.value = _value(root, "#", document)
    return document


def _value(node: Node, pointer: str, document: Document) -> Value:
    if node.items is not None:
        for index, item in enumerate(node.items):
            document.places[f"{pointer}/{index}"] = item.place
        return [_value(item, f"{pointer}/{index}", document) for index, item in enumerate(node.items)]
    if node.entries is None:
        if isinstance(node.scalar, float):
            document.floats[pointer] = node.text
        return node.scalar
    result: dict[str, Value] = {}
    for key, (place, child) in node.entries.items():
        child_pointer = f"{pointer}/{escape(key)}"
        document.places[child_pointer] = place
        result[key] = _value(child, child_pointer, document)
    return result


def escape(key: str) -> str:
    """Escape a key for use in a JSON pointer."""
    return key.replace("~", "~0").replace("/", "~1")


def _explain(error: yaml.MarkedYAMLError, text: str, line_offset: int) -> YamlError:
    mark = error.problem_mark or error.context_mark
    place = Place(line_offset + mark.line + 1, mark.column + 1) if mark else Place(line_offset + 1, 1)
    problem = (error.problem or "this is not valid YAML").replace("\n", " ")
    lines = text.splitlines()
    for number, line in enumerate(lines):
        if line.startswith(("```", "~~~")):
            fix = f"remove the lines with {line[:3]}, and any text around them"
            return YamlError(
                Place(line_offset + number + 1, 1), "the text is inside a Markdown code fence", fix
            )
    for number, line in enumerate(lines[: mark.line + 1 if mark else None]):
        if match := _NO_BREAK.match(line):
            place = Place(line_offset + number + 1, match.end())
            return YamlError(place, "no-break space (U+00A0) after the key", "use a normal space")
    line = lines[mark.line] if mark and mark.line < len(lines) else ""
    if "alias" in (error.context or ""):
        return YamlError(place, "an unquoted * starts an alias", _quoted(line))
    if "\t" in line[: place.column]:
        return YamlError(place, "tab in the indentation", "indent with spaces")
    if "cannot start any token" in problem:
        return YamlError(place, f"unquoted text cannot start with this character ({problem})", _quoted(line))
    fix = "check the indentation, and put text that contains `: ` or ` #` in quotes"
    return YamlError(place, problem, fix)


def _quoted(line: str) -> str:
    """Return the fix for a value that starts with a special character: the line with the value in quotes."""
    match = _UNQUOTED.search(line) if len(line) <= _QUOTED_LENGTH else None
    return f'put it in quotes: {match[1]}: "{match[2]}"' if match else "put the value in double quotes"


class _Dumper(yaml.SafeDumper):
    """Dumper that also quotes text with Unicode line separators, which PyYAML would replace with spaces, and text
    that is a number only in YAML 1.2, such as 1e100.
    """

    def represent_text(self, value: str) -> yaml.ScalarNode:
        quoted = plain(value) != value or any(char in value for char in "\x85\u2028\u2029")
        return self.represent_scalar("tag:yaml.org,2002:str", str(value), style='"' if quoted else None)


_Dumper.add_representer(str, _Dumper.represent_text)
_Dumper.add_multi_representer(StrEnum, _Dumper.represent_text)


def dump(value: object) -> str:
    """Return a value as a YAML document. Text that YAML 1.1 or 1.2 could misinterpret is quoted."""
    return yaml.dump(
        value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=110, default_flow_style=False
    )
