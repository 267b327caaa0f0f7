"""TLS for connections that one thread reads while another one writes."""

import io
import socket
import ssl
import threading
from typing import Any

_CHUNK = 1 << 16


class TLS(io.RawIOBase):
    """A TLS connection over a connected socket.

    An SSLSocket must not be read and written concurrently, but the thread that waits for responses is always
    reading. This class holds its lock only to encrypt and decrypt data, never while it waits for the network.
    """

    def __init__(self, connected: socket.socket, context: ssl.SSLContext, host: str) -> None:
        super().__init__()
        self._socket = connected
        self._lock = threading.Lock()
        self._received, self._encrypted = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._received, self._encrypted, server_hostname=host)
        while True:
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                connected.sendall(self._encrypted.read())
                self._receive()
        connected.sendall(self._encrypted.read())

    def _receive(self) -> None:
        data = self._socket.recv(_CHUNK)
        with self._lock:
            if data:
                self._received.write(data)
            else:
                self._received.write_eof()

    def readable(self) -> bool:
        return True

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        with self._lock:
            written = self._tls.write(data)
            encrypted = self._encrypted.read()
        self._socket.sendall(encrypted)
        return written

    def readinto(self, buffer: Any) -> int:
        while True:
            with self._lock:
                try:
                    data = self._tls.read(len(buffer))
                    buffer[: len(data)] = data
                    return len(data)
                except ssl.SSLWantReadError:
                    pass
                except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
                    return 0
            self._receive()
