"""TLS for the HTTP port: a transport that encrypts writes and delegates everything else to the TCP transport."""

from __future__ import annotations

import asyncio
from typing import Any

from frontend.wire.tls import TlsChannel

CLIENT_CERTIFICATE = "client_certificate"
"""The `get_extra_info` key for the verified client certificate: DER bytes, or None if the client sent none."""
TLS_CHANNEL = "tls_channel"
"""The `get_extra_info` key for the connection's `TlsChannel`."""


class TlsTransport(asyncio.Transport):
    """The transport that the HTTP server writes to on a TLS connection. The underlying transport does flow control.

    Args:
        below: The connection's TCP transport.
        channel: A TLS channel that has completed its handshake.
    """

    def __init__(self, below: asyncio.Transport, channel: TlsChannel) -> None:
        super().__init__({"sslcontext": channel.context, CLIENT_CERTIFICATE: channel.certificate, TLS_CHANNEL: channel})
        self._below = below
        self._channel = channel

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return TLS information if `name` refers to it, or else ask the underlying transport."""
        return super().get_extra_info(name) or self._below.get_extra_info(name, default)

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Encrypt and send `data`. Do nothing if the connection is closing."""
        if not self._below.is_closing():
            self._below.write(self._channel.encrypt(bytes(data)))

    def close(self) -> None:
        """Send the TLS close_notify alert and close the connection."""
        if not self._below.is_closing():
            self._below.write(self._channel.close_notify())
            self._below.close()

    def abort(self) -> None:
        """Close the connection immediately, discarding buffered data."""
        self._below.abort()

    def is_closing(self) -> bool:
        """Check whether the connection is closing or closed."""
        return self._below.is_closing()

    def is_reading(self) -> bool:
        """Check whether the transport is reading from the socket."""
        return self._below.is_reading()

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes waiting to be sent."""
        return self._below.get_write_buffer_size()
