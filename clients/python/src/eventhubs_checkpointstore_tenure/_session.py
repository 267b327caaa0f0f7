"""A session with `tenure serve`, for both stores. docs/serve-protocol.md specifies the protocol."""

import io
import json
import logging
import os
import queue
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time
import weakref
from collections import deque
from concurrent import futures
from concurrent.futures import Future
from typing import IO, Any, Callable, Deque, Dict, List, NamedTuple, Optional, Sequence, Tuple, Union

from ._errors import TenureError, to_error
from ._tls import TLS
from ._version import VERSION

_LOGGER = logging.getLogger("eventhubs_checkpointstore_tenure")

PROTOCOL = 1
RESPONSE_MARGIN = 2.0  # seconds to wait past a deadline, which only a hung service misses
RESUME_MARGIN = 0.5  # seconds to read responses that arrived while this process was suspended
_MIN_DELAY, _MAX_DELAY = 0.1, 2.0  # seconds between attempts to connect
_MAX_LINE = 1 << 20
_USAGE_ERROR = 2  # exit status for a wrong flag, or a version of tenure without this command

_INSTALL = (
    'Run "make build" in a clone of Tenure and add its bin directory to PATH, '
    'or set the "command" argument or the TENURE_COMMAND environment variable.'
)

Record = Dict[str, Any]


class Options(NamedTuple):
    """The options of a session. TenureCheckpointStore documents them."""

    command: str
    args: Sequence[str]
    address: Optional[str]
    ssl_context: Optional[ssl.SSLContext]
    token: Union[str, Callable[[], str], None]
    namespace: Optional[str]
    timeout: float
    session_timeout: float


def find_command(command: str) -> str:
    """Returns the absolute path of the command: the working directory may change before a restart of the service.

    Raises if the command is not found: the SDK would otherwise retry failing calls forever.
    """
    path = shutil.which(command)
    if not path:
        raise TenureError("no_service", f"command {command} not found. {_INSTALL}", False)
    return os.path.abspath(path)


def _invalid_address() -> TenureError:
    """Returns an error that omits the address, which may be a misplaced secret.

    Abstract sockets are invalid: they have no permissions, so any local user could listen on them.
    """
    return TenureError("invalid_params", "the address must be HOST:PORT, or unix:PATH with the path of a file", False)


def partition_key(record: Record) -> Tuple[str, ...]:
    """Returns a key that identifies a partition among all groups."""
    names = ("fully_qualified_namespace", "eventhub_name", "consumer_group", "partition_id")
    return tuple(record[name] for name in names)


class Connection:
    """A connection to the service.

    One thread reads and another one writes, because writing blocks if the service hangs.
    """

    def __init__(self, options: Options) -> None:
        _CONNECTIONS.add(self)
        self.error: Optional[TenureError] = None
        self.ended = threading.Event()  # set together with error
        self._outgoing: "queue.SimpleQueue[Optional[bytes]]" = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._pending: Dict[int, "Future[Any]"] = {}
        self._id = 0
        self._process: Optional["subprocess.Popen[bytes]"] = None
        self._socket: Optional[socket.socket] = None
        self._stderr: Deque[str] = deque(maxlen=10)
        self._threads: List[threading.Thread] = []
        if options.address:
            self._connect(options)
        else:
            self._start_service(options)

    def _start_service(self, options: Options) -> None:
        # Shorter than the call timeout, so that the service can report why etcd is unavailable.
        dial_timeout = ["--dial-timeout", f"{int(options.timeout * 800)}ms"]
        try:
            # A separate process group does not get Ctrl-C from the terminal. This process may still write checkpoints.
            self._process = subprocess.Popen(
                [options.command, "serve", *dial_timeout, *options.args],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                start_new_session=True,
            )
        except OSError as error:
            raise TenureError("no_service", f"cannot start tenure serve: {error}", False) from error
        process = self._process
        assert process.stdin and process.stdout and process.stderr
        self._start_thread(self._log, process.stderr)
        self._start_thread(self._read, process.stdout)
        self._start_thread(self._write, process.stdin)

    def _connect(self, options: Options) -> None:
        assert options.address
        address, tls = options.address, None
        try:
            if address.startswith("unix:"):
                if address[len("unix:") :][:1] in ("", "@", "\0"):
                    raise _invalid_address()
                self._socket = socket.socket(socket.AF_UNIX)
                self._socket.settimeout(options.timeout)
                self._socket.connect(address[len("unix:") :])
            else:
                match = re.fullmatch(r"(?:\[(.+)\]|([^:]+)):(\d+)", address)
                if not match:
                    raise _invalid_address()
                host = match[1] or match[2]
                self._socket = socket.create_connection((host, int(match[3])), options.timeout)
                self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if options.ssl_context:
                    tls = TLS(self._socket, options.ssl_context, host)
            self._socket.settimeout(None)
        except OSError as error:
            raise TenureError("session_ended", f"cannot connect to tenure serve at {address}: {error}", True) from error
        self._start_thread(self._read, io.BufferedReader(tls) if tls else self._socket.makefile("rb"))
        self._start_thread(self._write, tls or self._socket.makefile("wb"))

    def _start_thread(self, target: Any, stream: Any) -> None:
        thread = threading.Thread(target=target, args=(stream,), name="tenure-session", daemon=True)
        self._threads.append(thread)
        thread.start()

    def _log(self, stream: IO[bytes]) -> None:
        with stream:
            for line in stream:
                text = line.decode("utf-8", "replace").rstrip()
                self._stderr.append(text)
                _LOGGER.warning("%s", text)

    def _read(self, stream: IO[bytes]) -> None:
        reason = "closed by the service"
        try:
            with stream:
                for line in stream:
                    reason = self._receive(json.loads(line)) or reason
        except Exception as error:  # the connection failed, or the line is not a message
            reason = repr(error)
        self._fail(self._disconnect_error(reason))

    def _write(self, stream: IO[bytes]) -> None:
        try:
            with stream:
                for line in iter(self._outgoing.get, None):
                    stream.write(line)
                    stream.flush()
        except (OSError, ValueError):
            pass  # The reading thread reports the reason.

    def _receive(self, message: Record) -> Optional[str]:
        """Passes a response to its caller. If the message ends the session, returns the reason."""
        if "id" not in message:
            return str(message["params"]["reason"])
        with self._lock:
            future = self._pending.pop(message["id"], None)
        if future and future.set_running_or_notify_cancel():
            if "error" in message:
                future.set_exception(to_error(message["error"]))
            else:
                future.set_result(message["result"])
        return None

    def _disconnect_error(self, reason: str) -> TenureError:
        if not self._process:
            return TenureError("session_ended", f"the connection to tenure serve has ended: {reason}", True)
        try:
            status = self._process.wait(RESPONSE_MARGIN)
        except subprocess.TimeoutExpired:
            self._process.kill()
            status = self._process.wait()
        self._threads[0].join(RESPONSE_MARGIN)
        reason = "\n".join(self._stderr) or f"{reason}, status {status}"
        code = "no_service" if status == _USAGE_ERROR else "session_ended"
        return TenureError(code, f"tenure serve exited: {reason}", status != _USAGE_ERROR)

    def _fail(self, error: TenureError) -> None:
        with self._lock:
            self.error = self.error or error
            pending, self._pending = self._pending, {}
        self.ended.set()
        self._outgoing.put(None)
        for future in pending.values():
            if future.set_running_or_notify_cancel():
                future.set_exception(self.error)

    def request(self, method: str, params: Record) -> "Future[Any]":
        """Sends a request and returns a future for its result."""
        future: "Future[Any]" = Future()
        with self._lock:
            if self.error:
                raise self.error
            self._id += 1
            request = {"jsonrpc": "2.0", "id": self._id, "method": method, "params": params}
            line = json.dumps(request, separators=(",", ":")).encode() + b"\n"  # The service reads this form fastest.
            if len(line) > _MAX_LINE:
                raise TenureError("invalid_params", f"the {method} request exceeds {_MAX_LINE} bytes", False)
            self._pending[self._id] = future
            self._outgoing.put(line)
        return future

    def close(self) -> None:
        """Closes the connection, which also stops the service if this connection started it."""
        self._outgoing.put(None)
        if self._socket:
            try:
                self._socket.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass  # Already closed.

    def kill(self) -> None:
        """Closes the connection to a hung service, and kills the service if this connection started it."""
        self._fail(TenureError("session_ended", "tenure serve is not responding", True))
        self.close()
        if self._process:
            self._process.kill()  # If the command is a script, the service exits when its standard input is closed.

    def detach(self) -> None:
        """Closes a forked process's copy of the connection. It would otherwise outlive the parent process."""
        stream = self._socket or (self._process.stdin if self._process else None)
        try:
            if stream:
                # stream.close() could block: a thread that does not exist in this process may have held its lock.
                with open(os.devnull, "r+b", buffering=0) as null:
                    os.dup2(null.fileno(), stream.fileno(), inheritable=False)
        except (OSError, ValueError):
            pass  # Already closed.


_CONNECTIONS: "weakref.WeakSet[Connection]" = weakref.WeakSet()


def _detach_all() -> None:
    for connection in list(_CONNECTIONS):
        connection.detach()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_detach_all)


class Session:
    """Keeps a connection open, and remembers the claims of this process. It is thread-safe."""

    def __init__(self, options: Options, language: str) -> None:
        self.options = options
        self._language = language
        self._process_id: Optional[int] = None  # the process that used the store first
        self._connect_lock = threading.Lock()
        self._claims_lock = threading.Lock()
        self._connection: Optional[Connection] = None
        self._claims: Dict[Tuple[str, ...], Record] = {}
        self._previous = ""  # the latest session's id, by which the next one recognizes this process's checkpoints
        self._closed = False
        self.granted_timeout = self.options.session_timeout

    def connection(self) -> Optional[Connection]:
        """Returns the current connection, or None."""
        self._process_id = self._process_id or os.getpid()
        if self._process_id != os.getpid():
            raise TenureError(
                "forked",
                f"the store belongs to process {self._process_id}, from which this process was forked. "
                "Create a new store in this process",
                False,
            )
        connection = self._connection
        return connection if connection and not connection.error else None

    def connect(self, deadline: float) -> Connection:
        """Returns a connection, and opens it if necessary. The deadline is a time.monotonic() value."""
        if not self._connect_lock.acquire(timeout=max(deadline - time.monotonic(), 0)):
            raise TenureError("unavailable", "tenure serve is not ready yet", True)
        try:
            delay = _MIN_DELAY
            while True:
                if self._closed:
                    raise TenureError("session_ended", "the store has been closed", False)
                connection = self.connection()
                if connection:
                    return connection
                try:
                    self._connection = self._open(deadline)
                    return self._connection
                except TenureError as error:
                    # With too little time for another attempt, this error is more helpful than a timeout.
                    if not error.transient or time.monotonic() + max(delay, self.options.timeout / 4) >= deadline:
                        raise
                time.sleep(delay)
                delay = min(2 * delay, _MAX_DELAY)
        finally:
            self._connect_lock.release()

    def _open(self, deadline: float) -> Connection:
        options = self.options
        connection = Connection(options)
        try:
            remaining = max(deadline - time.monotonic(), 0.001)
            params = {
                "protocol": PROTOCOL,
                "client": {
                    "language": self._language,
                    "version": VERSION,
                    "host": socket.gethostname(),
                    "process_id": os.getpid(),
                },
                "session_timeout_ms": int(options.session_timeout * 1000),
                "timeout_ms": int(remaining * 1000) + 1,
                "needs_offset": True,  # The SDK ignores sequence numbers when it starts.
            }
            if self._previous:
                params["previous_session"] = self._previous
            if options.namespace:
                params["namespace"] = options.namespace
            if options.token:
                params["token"] = options.token() if callable(options.token) else options.token
            hello = wait(connection, "hello", params, remaining)
            with self._claims_lock:
                claims = list(self._claims.values())
            if claims:
                remaining = max(deadline - time.monotonic(), 0.001)
                params = {"ownerships": claims, "timeout_ms": int(remaining * 1000) + 1}
                self.remember_claims([], wait(connection, "resume_ownership", params, remaining)["ownerships"])
        except BaseException:
            connection.close()
            raise
        self._previous = hello["session"]
        self.granted_timeout = hello["session_timeout_ms"] / 1000
        return connection

    def remember_claims(self, requested: Sequence[Record], claimed: Sequence[Record]) -> None:
        """Remembers the results of claims, for the next session."""
        with self._claims_lock:
            for record in requested:
                self._claims[partition_key(record)] = {**record, "owner_id": ""}
            for record in claimed:
                self._claims[partition_key(record)] = record

    def close(self) -> None:
        """Releases all partitions, and stops the service if this session started it."""
        self._closed = True
        connection = self._connection
        if not connection or connection.error or self._process_id != os.getpid():
            return
        try:
            wait(connection, "goodbye", {}, self.options.timeout)
        except TenureError:
            pass  # The session ends either way.
        connection.close()


def abort_call(connection: Connection, method: str, timeout: float) -> TenureError:
    """Closes the connection to a service that has not responded, and returns the error for the call."""
    connection.kill()
    return TenureError("unavailable", f"tenure serve did not respond to {method} within {timeout:.1f} s", True)


def wait(connection: Connection, method: str, params: Record, timeout: float) -> Any:
    """Calls a method and waits for its result."""
    future = connection.request(method, params)
    for limit in (timeout + RESPONSE_MARGIN, RESUME_MARGIN):
        done, _ = futures.wait([future], limit)
        if done:
            return future.result()
    raise abort_call(connection, method, timeout)
