"""Text of a `datetime` or a `time` with the name of its zone, as in RFC 9557: `10:00:00+01:00[Europe/Berlin]`."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime, time
from zoneinfo import ZoneInfo

from tocsin.workflows.history.rules import chapter_rules

# dateutil shows the name of a zone only in this text.
_DATEUTIL_ZONE = re.compile(r"tzfile\('(?:.*/zoneinfo/)?([^/].*)'\)")


def is_time(value: object) -> bool:
    """Return whether the value is of a class whose zone is sent."""
    return isinstance(value, datetime) or (isinstance(value, time) and chapter_rules.get().keeps_all_zones)


def to_text(value: datetime | time, is_public: bool) -> str:
    """Return the text of a time; that of a public result has no zone."""
    zone = None if is_public else _zone_name(value)
    return f"{value.isoformat()}[{zone}]" if zone else value.isoformat()


def from_text(cls: type[datetime | time], text: str) -> datetime | time:
    """Return the time of a text with a zone. Raises ValueError, and LookupError for an unknown zone."""
    stamp, _, zone = text[:-1].partition("[")
    value = cls.fromisoformat(stamp)
    local = value.replace(tzinfo=ZoneInfo(zone))
    return local if local.utcoffset() == value.utcoffset() else local.replace(fold=1)


def _zone_name(value: datetime | time) -> str | None:
    """Return the name of the zone; None if the offset is sent instead.

    A `datetime` of pytz keeps its offset in calculations, so that offset describes it fully.
    """
    zone = value.tzinfo
    if isinstance(zone, ZoneInfo) and zone.key:
        return zone.key
    if zone is None or not chapter_rules.get().keeps_all_zones:
        return None
    if match := _DATEUTIL_ZONE.fullmatch(repr(zone)):
        with suppress(LookupError, ValueError):
            if value.replace(tzinfo=ZoneInfo(match[1])).utcoffset() == value.utcoffset():
                return match[1]
    # A `time` has no offset to send instead. A name that is not a zone gets the value refused.
    return getattr(zone, "zone", type(zone).__name__) if value.utcoffset() is None else None
