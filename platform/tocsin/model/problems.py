"""Convert pydantic's errors to problems: a pointer to the user's input, a description, and a fix for each.

pydantic names fields by their canonical path, including the tags of unions; a document may contain `timeout` for
`timeoutSec` or `concurrency: skip` for an object. So the path is followed through the raw input and ends where the
input does.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from typing import Any, get_args

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from tocsin.errors import InvalidError, Problem
from tocsin.model.duration import Document
from tocsin.model.job import NAME_PATTERN, JobDocument
from tocsin.model.status import SERVER_FIELDS
from tocsin.model.tasks.task import KINDS, Task
from tocsin.model.validation_messages import FIXES, detail, json_instead
from tocsin.schedules.keys import KEYS as SCHEDULE_KEYS
from tocsin.schedules.values import duration_text

LIMIT = 50  # maximum problems in one response
# Fields that users often write at the wrong level or under another name, with the right place.
_HOMES = (
    {key.lower(): f"`schedule`, as `{key}`" for key in SCHEDULE_KEYS}
    | dict.fromkeys(KINDS, "`task`")
    | {
        "tz": "`schedule`, as `timeZone`",
        "url": "`task`, as `http: {url: …}`",
        "image": "`task`, as `docker: {image: …}`",
        "tags": "`labels`, as `key: value`",
    }
)
# Names of other schedulers for fields that have another name here.
_SYNONYMS = {
    **dict.fromkeys(("retries", "maxretries", "attempts", "tries"), "maxattempts"),
    "environment": "env",
    **dict.fromkeys(("concurrencypolicy", "overlappolicy"), "overlap"),
    "verb": "method",
    "payload": "body",
    "finishwithin": "succeedwithin",
    **dict.fromkeys(("dependson", "needs", "requires", "upstream"), "after"),
    **dict.fromkeys(("sla", "slo"), "servicelevel"),
}
_BOUNDS = ("gt", "ge", "lt", "le")
_PATTERNS = {
    "name": "use letters, digits, `.`, `_` and `-`, a letter or digit first and last, and at most 128 characters",
    "id": "use letters, digits, `.`, `_`, `:` and `-`, a letter or digit first, and at most 128 characters",
    "key": "use 1 to 200 ASCII characters without spaces",
    "pool": "use lower-case letters, digits and `-`, a letter first, no `-` last, and at most 32 characters",
    **dict.fromkeys(("from", "to"), "write a time of day with two digits each, such as `07:00`"),
}


def parse_job(raw: Any) -> JobDocument:
    """Return the job document in decoded JSON. Raises InvalidError with every problem."""
    return parse(JobDocument, raw)


def parse[M: BaseModel](model: type[M], raw: Any) -> M:
    """Return a document of this model. Raises InvalidError with every problem."""
    try:
        return model.model_validate(raw)
    except ValidationError as error:
        raise InvalidError(problems_of(error, model, raw)) from None


@contextmanager
def problems_under(prefix: str) -> Iterator[None]:
    """Move the pointers of an InvalidError below `prefix`, the place of a document in a larger request."""
    try:
        yield
    except InvalidError as error:
        moved = [replace(item, pointer=prefix + item.pointer.removeprefix("#")) for item in error.problems]
        raise InvalidError(moved) from None


def problems_of(error: ValidationError, model: type[BaseModel], raw: Any) -> list[Problem]:
    """Return at most LIMIT problems, in pydantic's order."""
    return [_problem(details, model, raw) for details in error.errors(include_url=False)[:LIMIT]]


def _problem(error: ErrorDetails, model: type[BaseModel], raw: Any) -> Problem:
    context = error.get("ctx", {})
    parts = [*error["loc"], *_deeper(error)]
    path = _written(parts, raw)
    kind = error["type"]
    return Problem(
        pointer=pointer(path),
        code={"extra_forbidden": "unknown_field", "missing": "missing"}.get(kind, kind),
        detail=detail(kind, error["msg"], _name(path), _value_at(path, raw)),
        fix=str(context["fix"]) if "fix" in context else _fix(kind, context, path, model, raw),
    )


def _deeper(error: ErrorDetails) -> Sequence[str]:
    """Return the field inside the value, if one of our own validators has set it."""
    context = error.get("ctx", {})
    if "at" in context:
        return (str(context["at"]),)
    field = context.get("field")
    if field in (None, "schedule") or not isinstance(error["input"], dict):
        return ()
    if field in SCHEDULE_KEYS or error["type"] == "unknown_field":
        return (str(field),)
    # A part of the cron expression, such as its hour.
    return next(((key,) for key in ("cron", "any") if key in error["input"]), ())


def _written(parts: Sequence[str | int], raw: Any) -> list[str | int]:
    """Return the path through the raw input, with the user's spelling and without names that are missing there."""
    path: list[str | int] = []
    for index, part in enumerate(parts):
        if isinstance(raw, dict):
            key = next((k for k in _spellings(part) if k in raw), None)
            if key is None:
                if index == len(parts) - 1:
                    path.append(part)  # a field that is missing
                continue  # the tag of a union
            path.append(key)
            raw = raw[key]
        elif isinstance(raw, list) and isinstance(part, int) and part < len(raw):
            path.append(part)
            raw = raw[part]
        elif isinstance(raw, list):
            continue
        else:
            break  # a shorthand: the value stands for a whole object
    return path


def _spellings(part: str | int) -> tuple[str, ...]:
    text = str(part)
    return (text, text.removesuffix("Sec"))


def pointer(path: Sequence[str | int]) -> str:
    """Return a JSON pointer (RFC 6901) as a URI fragment."""
    return "#" + "".join("/" + str(part).replace("~", "~0").replace("/", "~1")[:80] for part in path)


def _name(path: Sequence[str | int]) -> str:
    return str(path[-1])[:80] if path else "the document"


def _value_at(path: Sequence[str | int], raw: Any) -> Any:
    """Return the input at the path; None when it is missing."""
    for part in path:
        try:
            raw = raw[part]
        except KeyError, IndexError, TypeError:
            return None
    return raw


def _fix(
    kind: str, context: dict[str, Any], path: Sequence[str | int], model: type[BaseModel], raw: Any
) -> str:
    name = _name(path)
    if kind == "extra_forbidden" and len(path) == 1 and name in SERVER_FIELDS:
        return f"remove {name}; it is set by the server"
    if kind == "extra_forbidden" and "\N{NO-BREAK SPACE}" in name:
        return "remove the no-break space (U+00A0) in it"
    if kind == "extra_forbidden":
        return _instead(path, model, raw)
    if kind == "invalid-json-value":
        return json_instead(_value_at(path, raw))
    if kind == "string_pattern_mismatch" and context.get("pattern") == NAME_PATTERN:
        return _PATTERNS["name"]
    if kind == "string_pattern_mismatch" and name in _PATTERNS:
        return _PATTERNS[name]
    template = FIXES.get(kind)
    if template is None:
        return f"change {name} to a value that `tocsin help api` describes"
    return template.format(**{"name": name, **context, **_bounds(context, path, model)})


def _instead(path: Sequence[str | int], model: type[BaseModel], raw: Any) -> str:
    """Return a fix for an unknown field: a similar one at the same level, or the level where it belongs."""
    name = _name(path)
    parent = tuple(path[:-1])
    if not parent and issubclass(model, JobDocument) and (home := _HOMES.get(name.lower())):
        return f"move it to {home}"
    normalized = re.sub(r"[-_ ]", "", name.lower())
    normalized = _SYNONYMS.get(normalized, normalized)
    paths_by_name: dict[str, dict[tuple[str | int, ...], str]] = {}
    for path_to_field, field_names in _places(model, raw):
        paths_by_name.setdefault(field_names.lower(), {})[path_to_field] = field_names
    similar = [normalized] if normalized in paths_by_name else []
    similar += difflib.get_close_matches(
        normalized, [field_name for field_name in paths_by_name if parent in paths_by_name[field_name]], n=1
    )
    elsewhere = paths_by_name.keys() - {str(part).lower() for part in parent}  # `taskId` does not mean `task`
    similar += difflib.get_close_matches(normalized, elsewhere, n=1, cutoff=0.75)
    if not similar:
        return f"remove {name}"
    locations = paths_by_name[similar[0]]
    field_names = next(iter(locations.values()))
    note = ""
    if "retries" in name.lower() and field_names == "maxAttempts":
        value = _value_at(path, raw)
        field_names += f": {min(max(value, 0) + 1, 100)}" if type(value) is int else ""
        note = ", which counts the first attempt"
    if field_names == "serviceLevel":
        note = ", such as `{succeedWithin: 1h}`"
    if parent in locations:
        return f"write {field_names} instead{note}"
    homes = " or ".join(
        f"`{'.'.join(map(str, path_to_field))}`" if path_to_field else "the job itself"
        for path_to_field in locations
    )
    return f"move it to {homes}, as `{field_names}`{note}"


def _places(
    model: type[BaseModel], raw: Any, above: tuple[str | int, ...] = ()
) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Yield the path and name of every field; below `task` only of the kind that the input contains, if any."""
    yield from ((above, name) for name in _fields(model, ()))
    for name, field in model.model_fields.items():
        inner = _model_in(field.annotation)
        key = field.alias or name
        value = raw.get(key) if isinstance(raw, dict) else None
        if inner and (value is not None or model is not Task or not raw):
            yield from _places(inner, value, (*above, key))


def _model_in(annotation: Any) -> type[BaseModel] | None:
    """Return the model that a field contains, even if it is optional."""
    kinds = (annotation, *get_args(annotation))
    return next((kind for kind in kinds if isinstance(kind, type) and issubclass(kind, BaseModel)), None)


def _bounds(context: dict[str, Any], path: Sequence[str | int], model: type[BaseModel]) -> dict[str, str]:
    """Return the limits in the form of the field: `24h` for `timeout`, 86400 for `timeoutSec`."""
    field_names = _fields(model, path[:-1])
    span = bool(path) and f"{path[-1]}Sec" in field_names
    return {
        key: duration_text(timedelta(seconds=context[key])) if span else f"{context[key]:.15g}"
        for key in _BOUNDS
        if isinstance(context.get(key), int | float)
    }


def _fields(model: type[BaseModel], path: Sequence[str | int]) -> list[str]:
    """Return the field names that are allowed at this path of a document."""
    for part in path:
        field = next((f for f in model.model_fields.values() if part in (f.alias, f.title)), None)
        inner = _model_in(field.annotation) if field else None
        if inner is None:
            return []
        model = inner
    names = [field.alias or name for name, field in model.model_fields.items()]
    if not issubclass(model, Document):  # only documents have short forms of durations
        return names
    return names + [name.removesuffix("Sec") for name in names if name.endswith("Sec")]
