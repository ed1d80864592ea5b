"""Map from partitions to databases: the ranges in the settings, and the moves made since.

A shard is a Postgres database that holds ranges of partitions. Every row of a job is in the shard of its partition,
so every transaction is local. The map covers each of the 1,024 partitions exactly once. A database written as
`spare=URL` holds none yet; partitions can be moved to it (`tocsin cluster shard move`). The first shard
(`first_shard.py`) is the one with partition 0 in the settings, or the one written as `first=URL`.

The databases record what was moved (`shard_moves`, see `store/moves`): for each partition the highest generation read
from any database counts, and without one the settings apply. `learn` adds the report of one database; it is called at
start, every few seconds, and immediately when a database refuses a partition as moved.

Thread-safe: the data that readers use is replaced as a whole. A partition that was moved to a database unknown to
this process keeps its old location in the map, where it is refused.
"""

from __future__ import annotations

import re
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from uuid import UUID

from tocsin.ids import PARTITIONS

_SCHEME = re.compile(r"^postgres(ql)?(\+psycopg)?://")

_PART = re.compile(r"(?:(\d{1,4})-(\d{1,4})|spare|first)=(.+)", re.DOTALL)
_COMMA = re.compile(r",(?=\s*(?:\d{1,4}-\d{1,4}|spare|first)=)")
_URL = re.compile(r"postgres(ql)?(\+psycopg)?://")


@dataclass(frozen=True, slots=True, kw_only=True)
class Shard:
    """Database with the ranges of partitions (both ends included) that the settings assign to it."""

    name: str
    url: str
    ranges: tuple[tuple[int, int], ...] = ()
    direct_url: str = ""  # the same database without a pooler, or through one that keeps sessions

    @property
    def dsn(self) -> str:
        """Return the address in libpq's form."""
        return libpq_url(self.url)

    @property
    def direct(self) -> str:
        """Return the address for operations that a pooler does not support: LISTEN, session locks, migrations."""
        return self.direct_url or self.url

    @property
    def is_spare(self) -> bool:
        """Return whether the settings give it neither partitions nor the data of the first shard."""
        return self.name.startswith("spare")

    def partitions(self) -> frozenset[int]:
        """Return the partitions that the settings assign."""
        return frozenset(p for first, last in self.ranges for p in range(first, last + 1))


@dataclass(frozen=True, slots=True)
class Place:
    """Location of a partition as a database reports it.

    `moved_to` is the identity of the database that has the partition instead.
    """

    generation: int
    moved_to: UUID | None
    moving: bool  # still in this database, but refuses writes because it is being copied


@dataclass(frozen=True, slots=True)
class Report:
    """Locations of partitions as a database reports them, and whether firing is halted."""

    identity: UUID
    places: Mapping[int, Place]
    halted: bool = False  # for maintenance; see `halt`

    @property
    def stamp(self) -> int:
        """Return a number that rises when a move from or to this database begins, and when it completes."""
        return sum(place.generation + 1 for place in self.places.values())


@dataclass(frozen=True, slots=True)
class _View:
    places: tuple[Shard, ...]
    generations: tuple[int, ...]
    held: Mapping[Shard, frozenset[int]]
    moving: frozenset[int]
    lost: frozenset[int]


class ShardMap:
    """All shards: the first one, the others in the order of their partitions, spare ones last."""

    def __init__(self, shards: Iterable[Shard]) -> None:
        self.shards = tuple(shards)
        self._lock = threading.Lock()
        self._reports: dict[Shard, Report] = {}
        self._watchers: list[Callable[[], None]] = []
        self._configured = {p: shard for shard in self.shards for p in shard.partitions()}
        self._view = self._build_view()

    def shard_of(self, partition: int) -> Shard:
        """Return the shard that holds this partition."""
        if not 0 <= partition < PARTITIONS:
            raise ValueError(f"partition {partition} is not between 0 and {PARTITIONS - 1}")
        return self._view.places[partition]

    def partitions_of(self, shard: Shard) -> frozenset[int]:
        """Return the partitions that this shard holds."""
        return self._view.held[shard]

    def moving(self, partition: int) -> bool:
        """Return whether the partition refused writes when its database was last read."""
        return partition in self._view.moving

    def any_moving(self, partitions: Iterable[int]) -> bool:
        """Return whether one of these is moving. They are only iterated during a move, because they can be many."""
        moving = self._view.moving
        return bool(moving) and not moving.isdisjoint(partitions)

    @property
    def lost(self) -> frozenset[int]:
        """Return partitions that were moved to a database that this process does not know or has not read."""
        return self._view.lost

    def group(self, partitions: Iterable[int]) -> dict[Shard, list[int]]:
        """Group partitions by shard; shards without any are left out."""
        groups: dict[Shard, list[int]] = {}
        for partition in partitions:
            groups.setdefault(self.shard_of(partition), []).append(partition)
        return groups

    def report_of(self, shard: Shard) -> Report | None:
        """Return the shard's last report; None when there is none."""
        return self._reports.get(shard)

    def generation_of(self, partition: int) -> int:
        """Return how often the partition was moved."""
        return self._view.generations[partition]

    def learn(self, shard: Shard, report: Report) -> dict[int, int]:
        """Add the report of a shard.

        Returns the partitions, with their generations, that the shard holds according to another database but has not
        recorded itself: see `partition_locations.opening`.
        """
        with self._lock:
            before = self._view
            if self._reports.get(shard) != report:
                self._reports[shard] = report
                self._view = self._build_view()
            view = self._view
        if view.places != before.places:
            for changed in self._watchers:
                changed()
        return {
            p: view.generations[p]
            for p in view.held[shard]
            if view.generations[p] > (report.places[p].generation if p in report.places else 0)
        }

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed`, in the thread that adds the report, when the location of a partition has changed."""
        self._watchers.append(changed)

    def _build_view(self) -> _View:
        best = {p: (0, shard) for p, shard in self._configured.items()}
        identity_counts = Counter(report.identity for report in self._reports.values())
        by_identity = {r.identity: s for s, r in self._reports.items() if identity_counts[r.identity] == 1}
        unknown: dict[int, int] = {}
        for shard, report in self._reports.items():
            for p, place in report.places.items():
                where = shard if place.moved_to is None else by_identity.get(place.moved_to)
                if where is None:
                    unknown[p] = max(place.generation, unknown.get(p, 0))
                elif place.generation > best[p][0]:
                    best[p] = (place.generation, where)
        held: dict[Shard, set[int]] = {shard: set() for shard in self.shards}
        for p, (_, shard) in best.items():
            held[shard].add(p)
        return _View(
            places=tuple(best[p][1] for p in range(PARTITIONS)),
            generations=tuple(best[p][0] for p in range(PARTITIONS)),
            held={shard: frozenset(partitions) for shard, partitions in held.items()},
            moving=frozenset(
                p
                for shard, report in self._reports.items()
                for p, place in report.places.items()
                if place.moving and best[p][1] == shard
            ),
            lost=frozenset(p for p, generation in unknown.items() if generation > best[p][0]),
        )


def parse_shards(text: str, direct: str | None = None, schema: str = "") -> ShardMap:
    """Parse one URL for all partitions, or `0-511=URL,512-1023=URL,spare=URL`; a URL may have several ranges.

    `direct` lists the same databases in the same form, without a pooler. A `schema` is added to all URLs.
    Raises ValueError when the ranges leave a partition out, contain one twice, or a URL is not for Postgres.
    """
    shards = [replace(shard, url=with_schema(shard.url, schema)) for shard in _parse(text)]
    if not direct:
        return ShardMap(shards)
    direct_shards = _parse(direct)
    if [(s.name, s.ranges) for s in direct_shards] != [(s.name, s.ranges) for s in shards]:
        raise ValueError("the direct URLs must have the same ranges and spares as TOCSIN_DATABASE_URL")
    return ShardMap(
        replace(shard, direct_url=with_schema(other.url, schema))
        for shard, other in zip(shards, direct_shards, strict=True)
    )


def _parse(text: str) -> list[Shard]:
    if not text.strip():
        raise ValueError("it is empty; set a database URL, such as postgresql://user@host/tocsin")
    ranges: dict[str, list[tuple[int, int]]] = {}
    parts = [part.strip() for part in _COMMA.split(text) if part.strip()]
    first = [part.removeprefix("first=") for part in parts if part.startswith("first=")]
    if len(first) > 1:
        raise ValueError("only one database can be the first")
    for part in parts:
        match = _PART.fullmatch(part)
        url = match[3] if match else part
        if not _URL.match(url):
            raise ValueError("a shard's URL must begin with postgresql://")
        spans_of_url = ranges.setdefault(url, [])
        if match is None:
            spans_of_url.append((0, PARTITIONS - 1))
        elif match[1] is not None:
            spans_of_url.append((int(match[1]), int(match[2])))
        elif spans_of_url and part.startswith("spare="):
            raise ValueError("a database with a range of partitions cannot also be a spare")
    _check([span for spans in ranges.values() for span in spans])
    shards = [_shard(url, spans) for url, spans in ranges.items() if spans]
    shards.sort(key=lambda shard: shard.ranges)
    shards += [Shard(name="first", url=url) for url in first if not ranges[url]]
    spares = [url for url, spans in ranges.items() if not spans and url not in first]
    shards += [
        Shard(name=f"spare-{number}" if number > 1 else "spare", url=url)
        for number, url in enumerate(spares, start=1)
    ]
    return sorted(shards, key=lambda shard: shard.url not in first)


def _shard(url: str, spans: list[tuple[int, int]]) -> Shard:
    ranges = tuple(sorted(spans))
    return Shard(name=",".join(f"{first}-{last}" for first, last in ranges), url=url, ranges=ranges)


def _check(spans: list[tuple[int, int]]) -> None:
    expected = 0
    for first, last in sorted(spans):
        if first != expected or last < first:
            raise ValueError(
                f"the shard ranges must cover 0-{PARTITIONS - 1} exactly once; check {first}-{last}"
            )
        expected = last + 1
    if expected != PARTITIONS:
        raise ValueError(
            f"the shard ranges end at {expected - 1}; they must cover 0-{PARTITIONS - 1} exactly once"
        )


def with_schema(url: str, schema: str) -> str:
    """Return the address with the schema as the `search_path` of its `options`."""
    if not schema:
        return url
    option = f"-csearch_path%3D{schema}"
    extended, count = re.subn(r"[?&]options=[^&]*", rf"\g<0>%20{option}", url)
    return extended if count else f"{url}{'&' if '?' in url.rpartition('@')[2] else '?'}options={option}"


def libpq_url(url: str) -> str:
    """Return the address in the form that psycopg accepts."""
    return _SCHEME.sub("postgresql://", url)
