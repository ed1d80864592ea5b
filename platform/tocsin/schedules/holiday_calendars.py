"""Public holidays by the codes of the `holidays` package: `DE`, `DE-BY`, `US-CA`, or a market such as `XNYS`.

The package is large, so it is imported only when a schedule names a calendar. Its data changes with its releases: all
processes of an installation should have the same one, as with `tzdata`.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from contextlib import suppress
from datetime import date
from functools import cache, lru_cache
from types import ModuleType
from typing import Any

from tocsin.errors import ScheduleError
from tocsin.library_versions import LibraryError, check_library
from tocsin.schedules.budget import spend

_LANGUAGE = "en_US"  # otherwise the names depend on the locale of the process
_YEAR_STEPS = 500  # computing the holidays of a year takes about as long as this many searches
_COMPLETE_YEARS = {"IN": range(2001, 2036)}  # in other years the package lacks the Hindu holidays


@cache
def _package() -> ModuleType:
    try:
        check_library("holidays")
    except LibraryError as error:
        fix = f"{error.fix} for all nodes, workers, APIs and clients"
        raise ScheduleError(code="holidays_missing", field="except", detail=error.detail, fix=fix) from None
    import holidays

    return holidays


@cache
def _codes() -> frozenset[str]:
    """Return the codes of all countries and markets; the package has other names in upper case as well."""
    registry = _package().registry
    return frozenset(name for names in (registry.COUNTRIES | registry.FINANCIAL).values() for name in names)


@cache  # bounded by _codes()
def _calendar(country: str) -> Any:
    """Return the package's calendar of a country or market, without any year."""
    return getattr(_package(), country)()


def calendar_code(text: str) -> str:
    """Return the code of a calendar as the package spells it: `DE-BY` for `de-by`. Raises ScheduleError."""
    country, separator, region = text.strip().partition("-")
    country = country.upper()
    if country in _codes():
        if not separator:
            return country
        calendar = _calendar(country)
        names = (*calendar.subdivisions, *calendar.subdivisions_aliases)
        if spellings := [name for name in names if name.lower() == region.lower()]:
            return f"{country}-{region if region in spellings else spellings[0]}"
        for spelling in (region.upper(), region.title()) if region and names else ():
            with suppress(NotImplementedError):  # the package accepts former codes that it does not list
                type(calendar)(subdiv=spelling)
                return f"{country}-{spelling}"
    raise ScheduleError(
        code="holidays_unknown",
        field="except",
        detail=f"there is no holiday calendar {text[:40]}",
        fix=_similar(text[:40].upper().replace("_", "-")),
    )


@lru_cache(maxsize=1000)
def holidays_of(code: str, year: int) -> Mapping[date, str]:
    """Return the public holidays of a year with their names; `code` is a result of `calendar_code`."""
    spend(_YEAR_STEPS)
    country, _, region = code.partition("-")
    return dict(getattr(_package(), country)(subdiv=region or None, years=year, language=_LANGUAGE))


def country_of(code: str) -> str | None:
    """Return the two-letter code of a calendar's country; None for a market."""
    return getattr(_calendar(code.partition("-")[0]), "country", None)


def years_of(code: str) -> range:
    """Return the years for which the package has all holidays of a calendar."""
    calendar = _calendar(code.partition("-")[0])
    return _COMPLETE_YEARS.get(country_of(code) or "", range(calendar.start_year, calendar.end_year + 1))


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
    matches = [
        f"{country_code}-{name}" for country_code, names in regions.items() for name in names if name == code
    ]
    matches = matches or difflib.get_close_matches(code, regions, n=3, cutoff=0.6)
    if matches:
        return f"write {' or '.join(matches[:3])}"
    return "write a country such as DE, or one of its regions such as DE-BY"
