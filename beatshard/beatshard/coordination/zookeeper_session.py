"""One ZooKeeper session on kazoo, with the operations that the coordinator needs. Every wait is bounded.

Protocol: below the chroot are `members`, with one ephemeral node per member, named `node@zone`, and `owners`, with
one ephemeral node per partition, containing the owner's name. Every write checks that the member's node still exists,
so nothing is written under a lost identity. There is one watch on each of the two parents and none on single nodes.
`lost` is final: a new member needs a new session.

A heartbeat is a `sync`: it goes through the leader, needs no disk write, and is not answered for a session that has
ended; a plain read would be answered by a server that has lost its leader. A leader that is cut off may answer until
`syncLimit` ticks have passed; the epoch in the database stops its node's writes. When a heartbeat returns, all watch
events of earlier changes have been processed.

Limitations of kazoo that are handled here: it notices a dead connection late, and never while requests keep going
out, so an unanswered heartbeat closes the connection. Connecting, and the handshake of a server that accepts and then
does not answer, may each take a whole session timeout, so there is a shorter limit. It does not report the timeout
that the server granted. Requests are answered with ConnectionLoss whether or not they were carried out, so a `Write`
can have an unknown outcome.

Weakness: the handshake is a private method of kazoo; tests cover what is changed there.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Any

from kazoo.client import KazooClient, TransactionRequest
from kazoo.exceptions import KazooException, NoAuthError, NoNodeError
from kazoo.handlers.threading import KazooTimeoutError, SequentialThreadingHandler
from kazoo.protocol.serialization import Connect
from kazoo.protocol.states import Callback, KazooState
from kazoo.retry import KazooRetry
from kazoo.security import ACL, make_acl

from tocsin.clock import monotonic
from tocsin.config.coordinator_address import ZooKeeperAddress

ERRORS = (KazooException, KazooTimeoutError)
_CONNECT_TIMEOUT = 3.0  # seconds for the first connection
_SERVER_TIMEOUT = 2.0  # maximum seconds for one server to accept the connection, and to answer the handshake
# Share of the session timeout after which an unanswered heartbeat closes the connection.
_HEARTBEAT_LIMIT = 1 / 3
_BATCH = 128  # nodes created or deleted in one transaction
# Access for each user of the session. The server hashes the passwords: their algorithm is a setting of the server.
_OWN_ACCESS = [make_acl("auth", "", all=True)]


def has_private_handshake() -> bool:
    """Return whether this version of kazoo has the method that sessions replace."""
    return hasattr(getattr(KazooClient(), "_connection", None), "_invoke")


class _Handler(SequentialThreadingHandler):  # type: ignore[misc]
    """kazoo's thread handler, with a connect timeout and a way to close the connection."""

    def __init__(self, limit: float) -> None:
        super().__init__()
        self._limit = limit
        self._socket: socket.socket | None = None

    def create_connection(self, *args: Any, **kwargs: Any) -> Any:
        kwargs["timeout"] = min(kwargs["timeout"], self._limit)
        self._socket = super().create_connection(*args, **kwargs)
        return self._socket

    def close_connection(self) -> None:
        """Close the connection but keep the session: kazoo connects to the next server."""
        if self._socket is not None:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)


class Write:
    """Sent transaction on owner nodes."""

    def __init__(self, partitions: list[int], response: Any, *, is_take: bool) -> None:
        self.partitions = partitions
        self.is_take = is_take
        self._response = response

    @property
    def settled(self) -> bool:
        """Return whether the outcome is final: it cannot be carried out later any more."""
        return bool(self._response.ready())

    def done(self, deadline: float) -> bool:
        """Return whether it was carried out; False also when that is unknown.

        Raises NoAuthError, and NoNodeError when the member's node no longer exists.
        """
        try:
            results = self._response.get(timeout=max(0.0, deadline - monotonic()))
        except ERRORS:
            return False
        if isinstance(results[0], NoNodeError):
            raise results[0]
        for result in results:
            if isinstance(result, NoAuthError):
                raise result
        return not any(isinstance(result, Exception) for result in results)


class ZooKeeperSession:
    """Session with its member and owner nodes.

    `auth` has the user and password of the nodes, and the next one while they are changed. Each of them alone gives
    access to what this session creates. `on_event` is called from kazoo's threads, with True when the membership is
    in doubt.
    """

    def __init__(
        self,
        address: ZooKeeperAddress,
        *,
        auth: Sequence[tuple[str, str]],
        timeout: float,
        on_event: Callable[[bool], None],
    ) -> None:
        self.timeout = timeout  # seconds, as granted once started
        self.lost = False
        self._chroot = address.chroot
        self._members = address.chroot + "/members"
        self._owners = address.chroot + "/owners"
        self._member_path = ""
        self._on_event = on_event
        self._stopped = False
        self._changed = threading.Event()
        self._server_timeout = min(_SERVER_TIMEOUT, timeout / max(3, len(address.hosts)))
        self._handler = _Handler(self._server_timeout)
        self._client = KazooClient(
            ",".join(address.hosts),
            timeout=timeout,
            handler=self._handler,
            connection_retry=KazooRetry(max_tries=-1, delay=0.05, max_delay=0.5),
            auth_data=[("digest", ":".join(pair)) for pair in auth],
            default_acl=_OWN_ACCESS if auth else None,
        )
        self._client.add_listener(self._on_state)
        self._patch_handshake()

    @property
    def connected(self) -> bool:
        return bool(self._client.connected)

    def start(self, node_id: str, zone: str) -> None:
        """Connect, create the paths and become a member. After an error, call `stop`."""
        self._client.start(timeout=_CONNECT_TIMEOUT)
        for path in (self._members, self._owners):
            self._client.ensure_path_async(path).get(timeout=self.timeout)
        self._replace_passwords()
        self._member_path = f"{self._members}/{node_id}@{zone}"
        self._client.create_async(self._member_path, ephemeral=True).get(timeout=self.timeout)
        self._changed.set()

    def _replace_passwords(self) -> None:
        """Restrict the permanent paths to the passwords of this session, if a password protects them already."""
        access = self._access(self._members)
        if any(entry.id.scheme == "digest" for entry in access):
            for path in (self._chroot, self._owners, self._members):
                if self._access(path) == access:  # the chroot may belong to another user
                    self._client.set_acls_async(path, _OWN_ACCESS).get(timeout=self.timeout)

    def _access(self, path: str) -> list[ACL]:
        try:
            return list(self._client.get_acls_async(path).get(timeout=self.timeout)[0])
        except NoAuthError:
            return []

    def connect(self) -> None:
        """Connect without becoming a member, to call `members` or `claims`."""
        self._client.start(timeout=_CONNECT_TIMEOUT)

    def members(self) -> list[str]:
        """Return the names of the members."""
        return [name.partition("@")[0] for name in self._children(self._members)]

    def claims(self) -> dict[str, frozenset[int]]:
        """Return the partitions of each member."""
        held: dict[str, set[int]] = {member: set() for member in self.members()}
        responses = {
            name: self._client.get_async(f"{self._owners}/{name}") for name in self._children(self._owners)
        }
        for name, response in responses.items():
            with suppress(NoNodeError):  # released meanwhile
                holder = response.get(timeout=self.timeout)[0].decode()
                if holder in held:
                    held[holder].add(int(name))
        return {member: frozenset(partitions) for member, partitions in held.items()}

    def _children(self, path: str) -> list[str]:
        try:
            return list(self._client.get_children_async(path).get(timeout=self.timeout))
        except NoNodeError:
            return []

    def stop(self) -> None:
        """End the session, and with it the membership if the service can be reached. May be repeated."""
        self._stopped = True
        with suppress(*ERRORS):
            self._client.stop()
            self._client.close()

    def heartbeat(self) -> float:
        """Send a heartbeat to the leader; return the deadline of the round, in monotonic seconds."""
        deadline = monotonic() + self.timeout * _HEARTBEAT_LIMIT
        response = self._client.sync_async(self._members)
        events_processed = threading.Event()
        try:
            response.get(timeout=deadline - monotonic())
        except KazooTimeoutError:
            self._handler.close_connection()
            raise
        self._handler.dispatch_callback(Callback("watch", events_processed.set, ()))
        events_processed.wait(deadline - monotonic())
        return deadline

    def changed(self) -> bool:
        """Return whether members or owners may have changed since they were read."""
        return self._changed.is_set()

    def read(self, deadline: float) -> tuple[dict[str, str], set[int]]:
        """Return the zones of the members by name, and the partitions that have an owner."""
        self._changed.clear()
        try:
            responses = [
                self._client.get_children_async(path, watch=self._on_watch)
                for path in (self._members, self._owners)
            ]
            members, owners = (
                response.get(timeout=max(0.0, deadline - monotonic())) for response in responses
            )
        except BaseException:
            self._changed.set()
            raise
        pairs = (name.partition("@") for name in members)
        return {node: zone for node, _, zone in pairs}, {int(name) for name in owners if name.isdecimal()}

    def take(self, node_id: str, partitions: Collection[int]) -> list[Write]:
        """Become the owner of these partitions; a whole batch fails when one of them has an owner."""
        value = node_id.encode()
        return self._write(
            partitions, lambda batch, path: batch.create(path, value, ephemeral=True), is_take=True
        )

    def give_back(self, partitions: Collection[int]) -> list[Write]:
        """Delete the owner nodes of these partitions, which must belong to this session."""
        return self._write(partitions, lambda batch, path: batch.delete(path), is_take=False)

    def owned_by(self, node_id: str, partitions: Iterable[int], deadline: float) -> dict[int, bool]:
        """Return for each partition whether this node owns it; needed after a write with unknown outcome."""
        responses = {p: self._client.get_async(self._path(p)) for p in partitions}
        owned: dict[int, bool] = {}
        for partition, response in responses.items():
            try:
                value, _ = response.get(timeout=max(0.0, deadline - monotonic()))
                owned[partition] = value == node_id.encode()
            except NoNodeError:
                owned[partition] = False
        return owned

    def _write(
        self, partitions: Collection[int], add: Callable[[TransactionRequest, str], None], *, is_take: bool
    ) -> list[Write]:
        ordered = sorted(partitions)
        writes = []
        for start in range(0, len(ordered), _BATCH):
            part = ordered[start : start + _BATCH]
            batch = self._client.transaction()
            batch.check(self._member_path, -1)
            for partition in part:
                add(batch, self._path(partition))
            writes.append(Write(part, batch.commit_async(), is_take=is_take))
        return writes

    def _path(self, partition: int) -> str:
        return f"{self._owners}/{partition:04d}"

    def _on_watch(self, event: object) -> None:
        self._changed.set()
        self._on_event(False)

    def _on_state(self, state: str) -> None:
        if self._stopped:
            return
        self.lost = self.lost or state == KazooState.LOST
        self._changed.set()
        self._on_event(state != KazooState.CONNECTED)

    def _patch_handshake(self) -> None:
        """Limit the duration of the handshake, and store the timeout that the server grants."""
        connection = self._client._connection
        original_invoke = connection._invoke

        def invoke(timeout: float, request: Any, xid: int | None = None) -> Any:
            response = original_invoke(min(timeout, self._server_timeout), request, xid)
            if isinstance(request, Connect) and response[0].time_out > 0:
                self.timeout = response[0].time_out / 1000
            return response

        connection._invoke = invoke
