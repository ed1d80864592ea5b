"""Operations of the API, and requests as their handlers receive them, with access to the store.

Routes, validation and the OpenAPI document are generated from the table of operations.

A handler is a plain function from a Call to an ApiResponse, and runs in a thread. Changes are made by `idempotent`,
in one transaction in the shard of one partition. With an `Idempotency-Key` the stored response is replayed, or the
new one is stored in the same transaction.

The most frequent handlers are coroutines instead: they try a statement that concurrent requests share, and use a
thread only if that has no result.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable, Hashable, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from datetime import timedelta
from typing import Any, Protocol, cast

from pydantic import BaseModel
from sqlalchemy import Connection

from tocsin.config.settings import Settings
from tocsin.errors import NotFoundError, ShardUnavailableError
from tocsin.ids import RunKey, parse_job_id, parse_run_id, partition_of_name
from tocsin.model.access import Principal, Scope
from tocsin.model.job import JobDocument
from tocsin.store.access import audit
from tocsin.store.edits.job_edits import Expected
from tocsin.store.group_commit import writes
from tocsin.store.jobs import Job, JobRef, idempotency, parse_ref
from tocsin.store.jobs.idempotency import Key, StoredResponse
from tocsin.store.runs import reading
from tocsin.store.shards import Shard, transactions
from tocsin_api.http.batching import ShardBatches
from tocsin_api.http.responses import ApiError, ApiResponse

log = logging.getLogger("tocsin.api")
REPLAYED = "idempotency-replayed"  # header of a stored response
_TAG = re.compile(r'(W/)?"([\x21\x23-\x7e]*)"')
_TAGS = re.compile(r'\s*(?:W/)?"[\x21\x23-\x7e]*"\s*(?:,\s*(?:W/)?"[\x21\x23-\x7e]*"\s*)*')
KEY_PROBLEMS = ("key_in_flight", "key_reused", "bad_header")  # of requests with an Idempotency-Key
_VALUES = ("args", "kwargs", "signal", "update")
PATCH = "merge-patch"  # a body that is validated after merging


class Runtime(Protocol):
    """Event loop, threads and shared statements, as the coroutine of one request uses them."""

    async def compute[T](self, work: Callable[[], T]) -> T:
        """Run work without effects: on the loop if it is short and needs no transaction, otherwise in a thread."""

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        """Run work in a thread. Raises ApiError `overloaded`."""

    async def wait(
        self, response: ApiResponse, read: Callable[[], Awaitable[ApiResponse]], seconds: float
    ) -> ApiResponse:
        """Call `read` whenever there is news, until the response is final or the time is up."""

    def batches(self, partition: int) -> ShardBatches | None:
        """Return the shared statements for a partition; None for a request that is too large for the loop."""

    def for_item(self, size: int) -> Runtime:
        """Return the runtime for one item of this request, which has `size` bytes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """Request that was decoded and validated for its operation."""

    settings: Settings
    runtime: Runtime
    principal: Principal
    operation: str = ""  # operation name, for the audit log; empty for operations that change nothing
    request_id: str = ""
    raw_body: Any = None  # decoded body before validation, for the audit log; None if it holds secrets
    path: Mapping[str, str]
    query: BaseModel | None
    body: Any
    headers: Mapping[str, str]
    key: Key | None
    url_path: str  # without /v1
    version_path: str = ""  # `/v1` if the request has it
    url_query: tuple[tuple[str, str], ...] = ()
    is_large: bool = False  # the body exceeds `body_limit`, so the audit log gets none of its values
    is_brief: bool = False  # of an overview in the console, which needs no large values
    position: str = ""  # position from which a stream continues; empty at its start
    results: dict[Hashable, Any] = field(default_factory=dict)  # see `once`

    @property
    def namespace(self) -> str:
        """Namespace of the caller's team."""
        return self.principal.namespace

    def record(self, conn: Connection, partition: int, target: str = "") -> None:
        """Record the change in the audit log, in the transaction that makes it."""
        if self.operation:
            audit.note(conn, [(partition, self.audit_entry(target))])

    def audit_entry(self, target: str = "") -> audit.Change:
        """Return the audit entry of this request. The default target is the request's path."""
        body = self.raw_body if isinstance(self.raw_body, dict) else {}
        name = f"/name:{body['name']}" if self.operation == "createJob" else ""
        return audit.Change(
            namespace=self.namespace,
            actor=self.principal.name,
            operation=self.operation,
            target=target or self.url_path + name,
            request_id=self.request_id,
            reason=body.get("reason"),
            change=(
                {key: body[key] for key in body if key not in _VALUES} if self.is_large else self.raw_body
            )
            or None,
        )

    def record_change(self) -> None:
        """Record a change in a transaction of its own, for changes made in several transactions or outside of any."""
        self.transaction(0, lambda conn: self.record(conn, 0))

    def audited[T](self, partition: int, work: Callable[[Connection], T]) -> T:
        """Make a change and record it in the audit log, in one transaction of the partition's shard."""

        def work_and_record(conn: Connection) -> T:
            result = work(conn)
            self.record(conn, partition)
            return result

        return self.transaction(partition, work_and_record)

    def query_as[M: BaseModel](self, model: type[M]) -> M:
        """Return the query parameters, typed as `model`."""
        return cast(M, self.query)

    @property
    def job(self) -> JobRef:
        """Job that the path names."""
        return parse_ref(self.path["job_id"], self.namespace)

    def job_named(self, text: str | None) -> JobRef | None:
        """Return the job that a filter names by ID or by name, with or without `name:`."""
        if text is None:
            return None
        return parse_ref(text if parse_job_id(text) else f"name:{text.removeprefix('name:')}", self.namespace)

    @property
    def run(self) -> RunKey:
        """Run that the path names. Raises NotFoundError."""
        key = parse_run_id(self.path["run_id"])
        if key is None:
            raise NotFoundError(f"{self.path['run_id'][:80]!r} is not a valid run ID")
        return key

    @property
    def retention(self) -> timedelta:
        """Time for which runs are kept."""
        return timedelta(days=self.settings.retention_days)

    def once[T](self, question: Hashable, work: Callable[[], T]) -> T:
        """Return the result of a lookup that the items of one request share."""
        if question not in self.results:
            self.results[question] = work()
        return cast(T, self.results[question])

    async def find_run(self, key: RunKey) -> reading.Run | None:
        """Return a run of the caller's team from a shared statement; `read_run` explains a None."""
        batches = self.runtime.batches(key.partition)
        return await batches.read_run(key, self.namespace) if batches else None

    async def commit(self, partition: int, write: writes.Write) -> ApiResponse | None:
        """Make a change in a shared commit, or replay its stored response; None if neither was possible."""
        batches = self.runtime.batches(partition)
        if batches and (stored := await batches.write(write)):
            return ApiResponse(status=stored.status, body=stored.body, headers=stored.headers)
        return await self._replay(partition)

    async def _replay(self, partition: int) -> ApiResponse | None:
        batches = self.runtime.batches(partition)
        stored = await batches.read_response(partition, self.key) if batches and self.key else None
        return _replayed(stored) if stored else None

    async def create(
        self,
        doc: JobDocument,
        respond: Callable[[Job], ApiResponse],
        *,
        starts: bool = False,
        delay: timedelta = timedelta(0),
        start_key: str | None = None,
    ) -> ApiResponse | None:
        """Create a job in a shared commit, as `idempotent` does with a `bound` key; None if it was not created."""
        key = self.key
        shards = self.settings.shards
        partition = partition_of_name(self.namespace, doc.name)
        in_one_shard = key is None or shards.shard_of(key.partition) == shards.shard_of(partition)
        if key is not None and not in_one_shard:
            try:
                if not await self._bind_shared(key):
                    return await self._replay(partition)
            except ShardUnavailableError:
                return None  # `idempotent` continues without a binding
        creation = writes.Creation(
            key=key,
            binds_key=in_one_shard,
            change=self.audit_entry(),
            doc=doc,
            starts=starts,
            delay=delay,
            start_key=start_key,
            respond=lambda job: stored_form(respond(job)),
        )
        return await self.commit(partition, creation)

    async def _bind_shared(self, key: Key) -> bool:
        batches = self.runtime.batches(key.partition)
        return batches is not None and await batches.write(writes.Binding(key=key)) is not None

    def read_run(self, conn: Connection, key: RunKey) -> reading.Run:
        """Return a run of the caller's team. Raises NotFoundError and GoneError."""
        return reading.get(conn, key, self.namespace, self.retention, is_brief=self.is_brief)

    def transaction[T](self, partition: int, work: Callable[[Connection], T]) -> T:
        """Run `work` in a transaction of the partition's shard."""
        return transactions.at(self.settings.shards, partition, lambda conn, _: work(conn))

    def first_shard[T](self, work: Callable[[Connection], T]) -> T:
        """Run `work` in a transaction of the first shard, which stores the data that belongs to no partition."""
        return transactions.run(self.settings.shards.shards[0], work)

    def idempotent(
        self, partition: int, work: Callable[[Connection], ApiResponse], *, bound: bool = False
    ) -> ApiResponse:
        """Make a change, only once for each idempotency key.

        `bound`: the partition depends on the body, so the key is bound to the body's fingerprint first.
        """
        key = self.key
        if key is None:
            return self.audited(partition, work)
        shards = self.settings.shards
        if bound and shards.shard_of(key.partition) != shards.shard_of(partition):
            self.bind(key)

        def once(conn: Connection, shard: Shard) -> ApiResponse:
            if bound and shards.shard_of(key.partition) == shard:
                idempotency.bind(conn, key)
            stored = idempotency.begin(conn, partition, key)
            if stored is not None:
                return _replayed(stored)
            response = work(conn)
            self.record(conn, partition)
            idempotency.finish(conn, partition, key, stored_form(response))
            return response

        return transactions.at(shards, partition, once)

    def bind(self, key: Key) -> None:
        """Bind the key in its own shard. An unavailable shard must not block a change in another one."""
        try:
            self.transaction(key.partition, lambda conn: idempotency.bind(conn, key))
        except ShardUnavailableError:
            log.warning("idempotency_key_bind_failed partition=%d formerly=key_not_bound", key.partition)

    def if_match(self) -> Expected | None:
        """Return the check of `If-Match`; None if any version matches. Weak tags never match (RFC 9110, 13.1.1)."""
        text = self.headers.get("if-match")
        if text is None or text.strip() == "*":
            return None
        versions = {tag for weak, tag in _tags("If-Match", text) if not weak}
        return lambda version: str(version) in versions

    def if_none_match(self, version: int) -> bool:
        """Return whether `If-None-Match` names this version, so that the client has it already."""
        text = self.headers.get("if-none-match")
        if text is None:
            return False
        return text.strip() == "*" or str(version) in {tag for _, tag in _tags("If-None-Match", text)}


def _replayed(stored: StoredResponse) -> ApiResponse:
    return ApiResponse(status=stored.status, body=stored.body, headers={**stored.headers, REPLAYED: "true"})


def stored_form(response: ApiResponse) -> StoredResponse:
    """Return a response as it is stored with its idempotency key."""
    return StoredResponse(status=response.status, headers=dict(response.headers), body=response.body)


def _tags(header: str, text: str) -> list[tuple[str, str]]:
    if re.fullmatch(r"\s*\d{1,18}\s*", text):
        return [("", text.strip())]  # accept a version without quotes
    if len(text) > 2000 or not _TAGS.fullmatch(text):
        raise ApiError("bad_header", f"{header} is not a valid entity tag", fix=f'write {header}: "7"')
    return _TAG.findall(text)


def idempotency_key(call: Call, method: str, fingerprint: bytes) -> Call:
    """Return the call with its `Idempotency-Key`, which may be quoted. Raises ApiError `bad_header`."""
    text = call.headers.get("idempotency-key")
    if text is None:
        return call
    quoted = re.fullmatch(r'"((?:[\x20\x21\x23-\x5b\x5d-\x7e]|\\["\\])*)"', text)
    key = re.sub(r"\\(.)", r"\1", quoted[1]) if quoted else text
    if not 1 <= len(key) <= idempotency.MAX_KEY or not re.fullmatch(r"[\x20-\x7e]+", key):
        raise ApiError(
            "bad_header",
            "Idempotency-Key must have 1 to 255 printable ASCII characters",
            fix="send a UUID as Idempotency-Key",
        )
    scoped_key = idempotency.key_for(
        namespace=call.namespace,
        principal=call.principal.name,
        method=method,
        path=call.url_path,
        key=key,
        body=fingerprint,
    )
    return replace(call, key=scoped_key)


Handler = Callable[[Call], ApiResponse] | Callable[[Call], Awaitable[ApiResponse]]


@dataclass(frozen=True, slots=True)
class Operation:
    """Method of a path. `problems` lists its problem codes in addition to those that every operation can return."""

    name: str
    method: str
    path: str
    handler: Handler
    summary: str
    _: KW_ONLY
    tag: str
    status: int = 200
    alternate_status: int | None = None  # with the same body: the item existed already, or a dry run
    request: type[BaseModel] | str | None = None
    query: type[BaseModel] | None = None
    response: type[BaseModel] | None = None
    problems: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()  # response headers
    idempotent: bool = False  # accepts Idempotency-Key
    conditional: bool = False  # accepts If-Match
    token: bool = False  # requires Tocsin-Callback-Token
    has_values: bool = False  # its body has the limit of values; see `body_limits`
    streams: bool = False  # the handler is called repeatedly until the response is final
    waits: bool = False  # with `waitSec` the handler is called repeatedly until the response is final
    needs: Scope | None = None  # default: READ for GET, WRITE for other methods
    secret: bool = False  # the body is left out of the audit log
    for_teams: bool = False  # operators may make this change on behalf of another team

    @property
    def scope(self) -> Scope:
        """Permission that the caller needs."""
        if self.token:
            return Scope.PUBLIC  # the callback token of the attempt is sufficient
        return self.needs or (Scope.READ if self.method == "GET" else Scope.WRITE)

    @property
    def changes(self) -> bool:
        """Whether calls are recorded in the audit log."""
        return self.method != "GET" and self.scope not in (Scope.PUBLIC, Scope.READ)

    @property
    def parameters(self) -> list[str]:
        """Names of the path parameters."""
        return [part[1:-1] for part in self.path.split("/") if part.startswith("{")]


def without_response_fields(document: Any) -> Any:
    """Return a job document without the fields that only responses have; clients may send them back."""
    if not isinstance(document, dict):
        return document
    return {
        name: value for name, value in document.items() if name not in ("warnings", "lastRun", "namespace")
    }
