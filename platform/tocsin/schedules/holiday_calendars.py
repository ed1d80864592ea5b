"""Public holidays by the codes of the `holidays` package: `DE`, `DE-BY`, `US-CA`, or a market such as `XNYS`.

The package is large, so it is imported only when a schedule names a calendar. Its data changes with its releases: all
processes of an installation should have the same one, as with `tzdata`.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import date
from functools import lru_cache
from types import ModuleType

from tocsin.errors import ScheduleError

_LANGUAGE = "en_US"  # otherwise the names depend on the locale of the process
_CODE = re.compile(r"[A-Z]{2,5}(-[A-Za-z0-9 -]{1,40})?")


def _package() -> ModuleType:
    try:
        import holidays
    except ImportError:
        raise ScheduleError(
            code="holidays_missing",
            field="except",
            detail="holiday calendars need the Python package `holidays`",
            fix="run `pip install holidays` for all nodes, workers and APIs",
        ) from None
    return holidays


@lru_cache(maxsize=1000)
def holidays_of(code: str, year: int) -> Mapping[date, str]:
    """Return the public holidays of a year with their names. Raises ScheduleError for an unknown code."""
    package = _package()
    country, _, subdivision = code.partition("-")
    if _CODE.fullmatch(code):
        with suppress(NotImplementedError):
            return dict(
                package.country_holidays(country, subdiv=subdivision or None, years=year, language=_LANGUAGE)
            )
        with suppress(NotImplementedError):
            return dict(package.financial_holidays(code, years=year, language=_LANGUAGE))
    raise ScheduleError(
        code="holidays_unknown",
        field="except",
        detail=f"there is no holiday calendar {code[:40]}",
        fix=_similar(code.upper().replace("_", "-")),
    )


def _similar(code: str) -> str:
    """Return the fix for an unknown code. Loads the list of all calendars, which takes about a second."""
    regions: dict[str, list[str]] = _package().list_supported_countries(include_aliases=False)
    country = code.partition("-")[0]
    if code in regions:
        return f"write {code}"
    if country in regions and "-" in code:
        if code.partition("-")[2] in regions[country]:
            return f"write {code}"
        names = ", ".join(f"{country}-{name}" for name in regions[country][:20])
        return f"write {country}, or a region of it: {names}"
    matches = [f"{known}-{name}" for known, names in regions.items() for name in names if name == code]
    matches = matches or difflib.get_close_matches(code, regions, n=3, cutoff=0.6)
    if matches:
        return f"write {' or '.join(matches[:3])}"
    return "write a country such as DE, or one of its regions such as DE-BY"
