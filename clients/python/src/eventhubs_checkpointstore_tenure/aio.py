"""The store for azure.eventhub.aio."""

import asyncio
from typing import Any, Optional, Tuple

from azure.eventhub.aio import CheckpointStore

from ._errors import OwnershipLostError, TenureError
from ._session import RESPONSE_MARGIN, RESUME_MARGIN, Connection, Record, abort_call
from ._store import Store

__all__ = ["OwnershipLostError", "TenureCheckpointStore", "TenureError"]

_MAX_MISSED_PINGS = 3  # after which the connection is closed


class TenureCheckpointStore(Store, CheckpointStore):
    """Stores ownerships and checkpoints in etcd, through `tenure serve`.

    Takes the same keywords as eventhubs_checkpointstore_tenure.TenureCheckpointStore, with one difference:

    :keyword session_timeout: If the event loop is blocked for this many seconds, the process loses its partitions.
        Defaults to 30.
    """

    _language = "Python (asyncio)"
    _session_timeout = 30
    _pinging: Optional[Tuple[Connection, asyncio.AbstractEventLoop]] = None

    async def __aenter__(self) -> "TenureCheckpointStore":
        return self

    async def __aexit__(self, *_: Any) -> None:
        await self.close()

    async def close(self) -> None:
        """Releases all partitions and ends the session."""
        await asyncio.get_running_loop().run_in_executor(None, self._session.close)

    def _keep_alive(self, connection: Connection) -> None:
        """Sends pings from the running event loop. If it is blocked, the process loses its partitions."""
        loop = asyncio.get_running_loop()
        self._pinging = pinging = (connection, loop)

        def ping(missed: int) -> None:
            if self._pinging is not pinging:
                return  # Another event loop sends them now.
            if missed >= _MAX_MISSED_PINGS:
                connection.kill()
                return
            try:
                response = connection.request("ping", {})
            except TenureError:
                return  # The next call opens a new connection.
            loop.call_later(self._session.granted_timeout / 4, lambda: ping(0 if response.done() else missed + 1))

        ping(0)

    async def _connect(self, deadline: float) -> Connection:
        connection = self._session.connection()
        if not connection:
            connection = await asyncio.get_running_loop().run_in_executor(None, self._session.connect, deadline)
        pinged, loop = self._pinging or (None, None)
        if connection is not pinged or not loop or not loop.is_running():  # Each asyncio.run has its own event loop.
            self._keep_alive(connection)
        return connection

    async def _request(self, connection: Connection, method: str, params: Record, timeout: float) -> Any:
        response = asyncio.wrap_future(connection.request(method, params))
        try:
            for limit in (timeout + RESPONSE_MARGIN, RESUME_MARGIN):
                done, _ = await asyncio.wait([response], timeout=limit)
                if done:
                    return response.result()
        finally:
            response.cancel()  # If the caller was cancelled, the event loop may close before the response arrives.
        raise abort_call(connection, method, timeout)

    list_ownership = Store._list_ownership
    claim_ownership = Store._claim_ownership
    list_checkpoints = Store._list_checkpoints
    update_checkpoint = Store._update_checkpoint
