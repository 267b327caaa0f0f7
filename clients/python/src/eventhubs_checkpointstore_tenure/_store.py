"""The store for azure.eventhub, and the base class that it shares with the store for azure.eventhub.aio."""

import os
import ssl
import threading
import time
from typing import Any, Callable, Coroutine, Dict, Iterable, List, Optional, Sequence, TypeVar, Union

from azure.eventhub import CheckpointStore

from ._errors import TenureError
from ._session import Connection, Options, Record, Session, find_command, wait

_T = TypeVar("_T")

_RELEASE_TIMEOUT = 3.0
_CLAIM_FIELDS = ("fully_qualified_namespace", "eventhub_name", "consumer_group", "partition_id", "owner_id", "etag")
_CHECKPOINT_FIELDS = (*_CLAIM_FIELDS[:4], "sequence_number", "offset")


def _to_claims(ownerships: Iterable[Record]) -> List[Record]:
    """Converts ownerships to the parameters of a claim."""
    return [{field: o[field] for field in _CLAIM_FIELDS if o.get(field) is not None} for o in ownerships]


def _from_ownerships(result: Record) -> List[Record]:
    """Converts ownerships for the SDK.

    The SDK compares last_modified_time with time.time(), although its documentation describes another format.
    """
    now = time.time()
    listed = []
    for ownership in result["ownerships"]:
        age = ownership.pop("age_ms") / 1000
        listed.append({**ownership, "last_modified_time": now - age})
    return listed


def _keep_alive(connection: Connection, session_timeout: float) -> None:
    """Sends pings until the connection ends.

    An idle client calls the store only once per round, which may be longer than the session timeout. If the client
    hangs instead, its ownerships age, and the other clients take them over.
    """
    try:
        while not connection.ended.wait(session_timeout / 4):
            wait(connection, "ping", {}, session_timeout)
    except TenureError:
        pass  # The next call opens a new connection.


class Store:
    """The base class of both stores. Subclasses implement _connect and _request, the only methods that wait."""

    _language: str
    _session_timeout: float

    def __init__(
        self,
        *,
        endpoints: Sequence[str] = (),
        command: Optional[str] = None,
        args: Sequence[str] = (),
        address: Optional[str] = None,
        ssl_context: Optional[ssl.SSLContext] = None,
        token: Union[str, Callable[[], str], None] = None,
        namespace: Optional[str] = None,
        timeout: float = 10,
        session_timeout: Optional[float] = None,
    ) -> None:
        command = (command or os.environ.get("TENURE_COMMAND") or "tenure").strip()
        if not address:
            command = find_command(command)
        flags = ["--log-level", "warn", *args]
        if endpoints:
            flags[:0] = ["--endpoints", endpoints if isinstance(endpoints, str) else ",".join(endpoints)]
        options = Options(
            command=command,
            args=flags,
            address=address and address.strip(),
            ssl_context=ssl_context,
            token=token,
            namespace=namespace,
            timeout=timeout,
            session_timeout=session_timeout or self._session_timeout,
        )
        self._session = Session(options, self._language)

    async def _connect(self, deadline: float) -> Connection:
        raise NotImplementedError

    async def _request(self, connection: Connection, method: str, params: Record, timeout: float) -> Any:
        raise NotImplementedError

    async def _call(self, method: str, params: Record, *, retry: bool = True, timeout: Optional[float] = None) -> Any:
        """Calls a method. With retry, retries if the connection breaks."""
        deadline = time.monotonic() + (timeout or self._session.options.timeout)
        while True:
            connection = await self._connect(deadline)
            remaining = max(deadline - time.monotonic(), 0.001)
            try:
                limited = {**params, "timeout_ms": max(int(remaining * 1000), 1)}
                return await self._request(connection, method, limited, remaining)
            except TenureError as error:
                if not retry or error is not connection.error or not error.transient or time.monotonic() >= deadline:
                    raise

    async def _list(self, method: str, names: Sequence[str]) -> Any:
        return await self._call(method, dict(zip(_CLAIM_FIELDS, names)))

    async def _list_ownership(
        self, fully_qualified_namespace: str, eventhub_name: str, consumer_group: str, **kwargs: Any
    ) -> Iterable[Dict[str, Any]]:
        try:
            listed = await self._list("list_ownership", (fully_qualified_namespace, eventhub_name, consumer_group))
        except TenureError as error:
            if error.code == "lease_lost":
                return []  # The partitions may have other owners. An empty list makes the SDK close them.
            raise
        return _from_ownerships(listed)

    async def _claim_ownership(
        self, ownership_list: Iterable[Dict[str, Any]], **kwargs: Any
    ) -> Iterable[Dict[str, Any]]:
        claims = _to_claims(ownership_list)
        if not claims:
            return []
        # The SDK releases partitions while it closes, which must not fail or hang.
        is_release = all(not claim["owner_id"] for claim in claims)
        timeout = _RELEASE_TIMEOUT if is_release else None
        try:
            claimed = await self._call("claim_ownership", {"ownerships": claims}, retry=False, timeout=timeout)
        except TenureError as error:
            if is_release or error.code == "lease_lost":
                return []
            raise
        ownerships = _from_ownerships(claimed)
        self._session.remember_claims(claims, _to_claims(ownerships))
        return ownerships

    async def _list_checkpoints(
        self, fully_qualified_namespace: str, eventhub_name: str, consumer_group: str, **kwargs: Any
    ) -> Iterable[Dict[str, Any]]:
        listed = await self._list("list_checkpoints", (fully_qualified_namespace, eventhub_name, consumer_group))
        for checkpoint in listed["checkpoints"]:
            if "sequence_number" in checkpoint:
                checkpoint["sequence_number"] = int(checkpoint["sequence_number"])
        return list(listed["checkpoints"])

    async def _update_checkpoint(self, checkpoint: Dict[str, Optional[Union[str, int]]], **kwargs: Any) -> None:
        fields = {field: checkpoint[field] for field in _CHECKPOINT_FIELDS if checkpoint.get(field) is not None}
        await self._call("update_checkpoint", {"checkpoint": fields})


def _run(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Runs a coroutine that blocks instead of suspending, and so needs no event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: _T = stop.value
        return result
    raise AssertionError("a coroutine of the synchronous store was suspended")


class TenureCheckpointStore(Store, CheckpointStore):
    """Stores ownerships and checkpoints in etcd, through `tenure serve`.

    :keyword endpoints: etcd's client URLs, as a list or comma-separated. Defaults to the environment variable
        TENURE_ENDPOINTS.
    :keyword command: The tenure command. Defaults to the environment variable TENURE_COMMAND, or to "tenure" in PATH.
    :keyword args: Additional arguments for `tenure serve`, such as ["--prefix", "/orders/v1"]. Defaults to none.
    :keyword address: The address of a running service, as HOST:PORT or unix:PATH. By default, the store starts a
        service.
    :keyword ssl_context: The TLS context for address, with a client certificate if the service requires one. Defaults
        to no TLS.
    :keyword token: The token, if the service requires one. A function is called for each connection, so the token can
        change.
    :keyword namespace: The namespace to use in etcd. Defaults to the host that the client connects to.
    :keyword timeout: The timeout of a call in seconds. Defaults to 10.
    :keyword session_timeout: If the process is paused or cut off from the service for this many seconds, it loses its
        partitions. Defaults to 60.
    """

    _language = "Python"
    _session_timeout = 60
    _pinged: Optional[Connection] = None

    def __enter__(self) -> "TenureCheckpointStore":
        return self

    def __exit__(self, *_: Any) -> None:
        self.close()

    def close(self) -> None:
        """Releases all partitions and ends the session."""
        self._session.close()

    async def _connect(self, deadline: float) -> Connection:
        connection = self._session.connection() or self._session.connect(deadline)

        # If two threads get here together, the connection is pinged twice as often, which does no harm.
        if connection is not self._pinged:
            self._pinged = connection
            arguments = (connection, self._session.granted_timeout)
            threading.Thread(target=_keep_alive, args=arguments, name="tenure-ping", daemon=True).start()

        return connection

    async def _request(self, connection: Connection, method: str, params: Record, timeout: float) -> Any:
        return wait(connection, method, params, timeout)

    def list_ownership(
        self, fully_qualified_namespace: str, eventhub_name: str, consumer_group: str, **kwargs: Any
    ) -> Iterable[Dict[str, Any]]:
        return _run(self._list_ownership(fully_qualified_namespace, eventhub_name, consumer_group))

    def claim_ownership(self, ownership_list: Iterable[Dict[str, Any]], **kwargs: Any) -> Iterable[Dict[str, Any]]:
        return _run(self._claim_ownership(ownership_list))

    def list_checkpoints(
        self, fully_qualified_namespace: str, eventhub_name: str, consumer_group: str, **kwargs: Any
    ) -> Iterable[Dict[str, Any]]:
        return _run(self._list_checkpoints(fully_qualified_namespace, eventhub_name, consumer_group))

    def update_checkpoint(self, checkpoint: Dict[str, Optional[Union[str, int]]], **kwargs: Any) -> None:
        _run(self._update_checkpoint(checkpoint))
