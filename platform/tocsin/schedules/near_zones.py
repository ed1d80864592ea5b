"""Suggest an IANA time zone for an unknown name: an offset, an abbreviation, or a typing error."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable

_OFFSET = re.compile(r"(?:utc|gmt|z)? *([+-]) *([0-9]{1,2})(?::?([0-5][0-9]))?", re.I)
# Zones without clock changes, by minutes east of UTC.
_PLACES = {
    210: "Asia/Tehran",
    270: "Asia/Kabul",
    330: "Asia/Kolkata",
    345: "Asia/Kathmandu",
    390: "Asia/Yangon",
    525: "Australia/Eucla",
    570: "Australia/Darwin",
    -570: "Pacific/Marquesas",
}
_ABBREVIATIONS = {
    "z": ("UTC",),
    "zulu time": ("UTC",),
    "pst": ("America/Los_Angeles",),
    "pdt": ("America/Los_Angeles",),
    "pt": ("America/Los_Angeles",),
    "mdt": ("America/Denver",),
    "mt": ("America/Denver",),
    "cst": ("America/Chicago", "Asia/Shanghai"),
    "cdt": ("America/Chicago",),
    "ct": ("America/Chicago",),
    "edt": ("America/New_York",),
    "et": ("America/New_York",),
    "akst": ("America/Anchorage",),
    "brt": ("America/Sao_Paulo",),
    "bst": ("Europe/London",),
    "west": ("Europe/Lisbon",),
    "cest": ("Europe/Berlin", "Europe/Paris"),
    "mez": ("Europe/Berlin",),
    "mesz": ("Europe/Berlin",),
    "eest": ("Europe/Athens", "Europe/Helsinki"),
    "msk": ("Europe/Moscow",),
    "ist": ("Asia/Kolkata", "Europe/Dublin", "Asia/Jerusalem"),
    "jst": ("Asia/Tokyo",),
    "kst": ("Asia/Seoul",),
    "hkt": ("Asia/Hong_Kong",),
    "sgt": ("Asia/Singapore",),
    "aest": ("Australia/Sydney",),
    "aedt": ("Australia/Sydney",),
    "nzst": ("Pacific/Auckland",),
    "nzdt": ("Pacific/Auckland",),
}
_SHORT = 4  # shorter texts resemble many names by chance


def near_zone(name: object, valid_names: Iterable[str]) -> str:
    """Return the fix for a name that is not among the known ones."""
    text = re.sub(r"[^a-z0-9_/+:. -]", "", str(name)[:60].lower()).strip()
    if offset := _OFFSET.fullmatch(text):
        minutes = (60 * int(offset[2]) + int(offset[3] or 0)) * (1 if offset[1] == "+" else -1)
        return _at_offset(minutes)
    if text.startswith("etc/gmt"):
        return "write a name from `Etc/GMT-14`, 14 hours ahead of UTC, to `Etc/GMT+12`, 12 hours behind it"
    if text in _ABBREVIATIONS:
        return f"write {_choices(_ABBREVIATIONS[text])}"
    by_lower = {zone.lower(): zone for zone in sorted(valid_names)}
    city = text.rsplit("/", 1)[-1].replace(" ", "_")
    similar = (
        [zone for zone in by_lower if city and zone.endswith("/" + city)][:3]
        if city not in by_lower
        else [city]
    )
    if not similar:
        similar = difflib.get_close_matches(text, by_lower, n=3, cutoff=0.75 if len(text) > _SHORT else 1.0)
    if similar:
        return f"did you mean {_choices(by_lower[zone] for zone in similar)}"
    return "write a name such as `Europe/Berlin` or `UTC`"


def _at_offset(minutes: int) -> str:
    hours, remainder = divmod(abs(minutes), 60)
    if not minutes:
        return "write `UTC`"
    if minutes in _PLACES:
        return f"write `{_PLACES[minutes]}`"
    if remainder or not -12 <= minutes / 60 <= 14:
        return "write the zone of a place with this offset, such as `Asia/Kolkata`"
    way, sign = ("ahead of", "-") if minutes > 0 else ("behind", "+")
    return (
        f"write `Etc/GMT{sign}{hours}`, which is {hours} hour{'' if hours == 1 else 's'} {way} UTC (the sign of "
        "these names is reversed), or the zone of a place"
    )


def _choices(zones: Iterable[str]) -> str:
    return " or ".join(f"`{zone}`" for zone in zones)
