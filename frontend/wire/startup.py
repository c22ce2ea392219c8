"""Connection startup, from accept to an authenticated session: TLS, cancel requests, startup packet, authentication.

    packet ──SSLRequest──▶ "S", TLS handshake ─▶ packet        first byte 0x16 ─▶ TLS handshake (direct) ─▶ packet
       │ ├─GSSENCRequest─▶ "N" ─▶ packet
       │ └─CancelRequest─▶ registry, close
       ▼
    StartupMessage ─▶ access rule ─▶ roles up to date ─▶ authentication ─▶ PostgresConnection takes over
                                                         (trust | peer | cert | SASL exchange | password, token, iam)

All work that an unauthenticated client can trigger happens here, so all of it is limited: the packet length, the
authentication messages, the time, and the number of such connections (`journal.pending_connections`). As in PostgreSQL,
an invalid first packet gets no response. Later errors are sent as FATAL ErrorResponses.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from struct import Struct
from typing import Protocol, cast

from frontend.access.audit import BUDGET
from frontend.errors import SqlError
from frontend.types.characters import truncate_name
from frontend.wire.auth import scram
from frontend.wire.auth.admission import Authenticator, Credential, note_refusal
from frontend.wire.auth.hba import SECRET_METHODS, AccessRule, Caller
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.codec import messages
from frontend.wire.codec.limits import WireLimits
from frontend.wire.handover import Client
from frontend.wire.handshakes import Handshakes
from frontend.wire.session_contract import Startup
from frontend.wire.tls import ALPN, FIRST_BYTE, ServerTls, TlsChannel
from journal.pending_connections import PendingConnections, network_of
from journal.system import user_of

logger = logging.getLogger(__name__)


CLUSTER_ID_OPTIONS = ("amzn-cluster-id", "amzn_cluster_id")
"""The startup parameter with which DSQL's clients may name their cluster. In `options`, hyphens become underscores."""

_LENGTH = Struct("!I").unpack_from
_CANCEL = Struct("!II").unpack_from
_TRUE = ("on", "true", "yes", "1", "t", "y")
_FALSE = ("off", "false", "no", "0", "f", "n")


class Endpoint(Protocol):
    """The part of `Listener` that an unauthenticated connection uses."""

    admission: Authenticator
    awaits_roles: Callable[[Callable[[], None]], bool]
    tls: ServerTls | None
    registry: CancelRegistry
    limits: WireLimits
    pending_connections: PendingConnections
    handshakes: Handshakes
    draining: bool
    cluster_id: str

    def admit(
        self, transport: asyncio.Transport, channel: TlsChannel | None, startup: Startup, already_received: bytes
    ) -> None:
        """Create the connection and session of an authenticated client."""


class StartupHandler(asyncio.Protocol):
    """The asyncio protocol that handles a connection until its client is authenticated.

    Args:
        client: Describes a connection that another process has handed over. None if the socket itself does.
        on_login: Called when the client has authenticated.
    """

    _peer: tuple[str | None, int]
    _transport: asyncio.Transport  # from `connection_made` on

    def __init__(
        self, listener: Endpoint, client: Client | None = None, on_login: Callable[[], None] = lambda: None
    ) -> None:
        self._listener = listener
        self._on_login = on_login
        self._client = client
        self._is_private = client is not None and client.protocol == "plain"  # see `Caller`
        self._peer_endpoint = client.endpoint if client is not None else None
        self._loop = asyncio.get_running_loop()
        self._channel: TlsChannel | None = None
        self._direct = client is not None and client.protocol == "direct_tls"
        # Each encryption request is answered once. After a refusal the other may be tried; after TLS, neither.
        self._ssl_answered = False
        self._gss_answered = False
        self._buffer = b""
        self._startup: Startup | None = None
        self._caller: Caller | None = None
        self._rule: AccessRule | None = None
        self._waits = False
        self._proof: asyncio.Future[None] | None = None
        self._exchange: scram.ScramExchange | None = None
        self._sasl_begun = False
        self._has_no_token = False
        self._done = False
        self._deadline = self._loop.call_later(listener.limits.authentication_seconds_max, self._authentication_timeout)

    # --- the transport's callbacks --------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the new connection as unauthenticated."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        if (peer := self._find_peer()) is None:
            # After a TCP reset the address is gone, but the data can still be read. No rule applies to such a client.
            self._done = True
            self._transport.abort()
            return
        self._peer = peer
        self._listener.pending_connections.enter(self._transport, self._peer[0])
        if self._client is not None and self._client.received:
            self._ssl_answered = self._gss_answered = True
            if not self._is_private:
                assert self._listener.tls is not None
                self._channel = TlsChannel(self._listener.tls.context)
            self._receive(self._client.received)

    def data_received(self, data: bytes) -> None:
        """Process input, deferring TLS handshake data to the listener's handshake queue."""
        if self._done:
            return
        if data[0] == FIRST_BYTE if self._channel is None else not self._channel.established:
            self._transport.pause_reading()
            self._listener.handshakes.add(partial(self._shake_hands, data))
        else:
            self._receive(data)

    def _shake_hands(self, data: bytes) -> None:
        if not self._done:
            self._transport.resume_reading()
            self._receive(data)

    def _receive(self, data: bytes) -> None:
        try:
            if self._channel is None and not self._buffer and data[0] == FIRST_BYTE and self._nothing_answered():
                self._begin_direct_tls()
            if self._done:
                return
            if self._channel is not None:
                data = self._decrypt(data)
            self._buffer += data
            self._advance()
        except SqlError as error:
            self._refuse(error)

    def connection_lost(self, error: Exception | None) -> None:
        """Cancel the timeout and any pending credential check, and unregister the connection."""
        self._done = True
        self._deadline.cancel()
        if self._proof is not None:
            self._proof.cancel()
        self._listener.pending_connections.leave(self._transport)

    def _nothing_answered(self) -> bool:
        return self._startup is None and not (self._ssl_answered or self._gss_answered)

    # --- internals ------------------------------------------------------------------------------------------------

    def _write(self, data: bytes) -> None:
        if data:
            self._transport.write(data if self._channel is None else self._channel.encrypt(data))

    def _close(self) -> None:
        self._done = True
        if self._channel is not None:
            self._transport.write(self._channel.close_notify())
        self._transport.close()

    def _refuse(self, error: SqlError) -> None:
        caller = self._caller
        if caller is not None:
            note_refusal(
                error,
                role=caller.user,
                database=caller.database,
                address=caller.address or "[local]",
                method=self._rule.method if self._rule is not None else None,
            )
        if self._channel is None or self._channel.established:
            self._write(messages.error_response(error, severity="FATAL"))
        self._close()

    def _authentication_timeout(self) -> None:
        if self._done:
            return
        if self._startup is None:
            self._close()
        else:
            self._refuse(SqlError("57014", "canceling authentication due to timeout", severity="FATAL"))

    def _advance(self) -> None:
        """Process the complete messages in the buffer."""
        while not (self._done or self._waits):
            if self._startup is None:
                packet = self._take_packet()
                if packet is None:
                    return
                self._advanced()
                self._packet(packet)
            else:
                body = self._take_password_message()
                if body is None:
                    return
                self._advanced()
                self._password_message(body)
        if self._waits and self._buffer and not self._done:
            # Reading continues during a wait, so that a disconnect is noticed, until the client sends more input.
            self._transport.pause_reading()

    def _advanced(self) -> None:
        """Record that the connection has made progress, so that it does not count as silent."""
        self._listener.pending_connections.advance(self._transport)

    def _take_packet(self) -> bytes | None:
        if self._channel is not None and not self._channel.established:
            return None
        if len(self._buffer) < 4:
            return None
        (length,) = _LENGTH(self._buffer)
        if length < 8 or length - 4 > messages.STARTUP_BYTES_MAX:
            logger.info("invalid startup packet length %d", length, extra={"address": self._peer[0]})
            self._close()
            return None
        if len(self._buffer) < length:
            return None
        packet, self._buffer = self._buffer[4:length], self._buffer[length:]
        return packet

    def _take_password_message(self) -> bytes | None:
        if len(self._buffer) < 5:
            return None
        (length,) = _LENGTH(self._buffer, 1)
        if self._buffer[0] != ord("p"):
            raise messages.protocol_violation(
                f"expected {'password' if self._sends_secret else 'SASL'} response, got message type {self._buffer[0]}",
                severity="FATAL",
            )
        if length < 4 or length > scram.PASSWORD_MESSAGE_BYTES_MAX:
            raise messages.protocol_violation("invalid message length", severity="FATAL")
        if len(self._buffer) <= length:
            return None
        body, self._buffer = self._buffer[5 : length + 1], self._buffer[length + 1 :]
        return body

    # --- TLS ------------------------------------------------------------------------------------------------------

    @property
    def _encryption(self) -> TlsChannel | None:
        """Return the TLS session that protects the connection, which in a tunnel is not this handler's own."""
        return self._channel

    @property
    def _offered_tls(self) -> ServerTls | None:
        return None if self._peer[0] is None else self._listener.tls

    def _begin_direct_tls(self) -> None:
        tls = self._offered_tls
        if tls is None:
            logger.info("received a direct TLS connection, but TLS is not configured", extra={"address": self._peer[0]})
            self._close()
            return
        self._direct = True
        self._channel = TlsChannel(tls.context)

    def _decrypt(self, data: bytes) -> bytes:
        channel = self._channel
        assert channel is not None
        try:
            plaintext = channel.receive(data)
        except ssl.SSLError as error:
            logger.info("TLS handshake or record refused: %s", error, extra={"address": self._peer[0]})
            self._transport.write(channel.outgoing())
            self._done = True
            self._transport.close()
            return b""
        self._transport.write(channel.outgoing())
        if channel.closed_by_peer:
            self._close()
        if self._direct and channel.established and channel.alpn != ALPN:
            raise messages.protocol_violation(
                "received direct SSL connection request without ALPN protocol negotiation extension",
                severity="FATAL",
            )
        return plaintext

    def _socket(self) -> socket.socket:
        connected: socket.socket = self._transport.get_extra_info("socket")
        return connected

    def _find_peer(self) -> tuple[str | None, int] | None:
        """Return the client's (address, port), which is (None, -1) on a Unix socket, or None if that is unknown."""
        if self._client is not None:
            return self._client.address, self._client.port
        peer = self._transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            return peer[0], peer[1]
        return (None, -1) if peer is not None and self._socket().family == socket.AF_UNIX else None

    # --- the first packets ----------------------------------------------------------------------------------------

    def _packet(self, packet: bytes) -> None:
        code = messages.startup_code(packet)
        if code == messages.CANCEL_REQUEST:
            if len(packet) == 12:
                self._listener.registry.cancel(*_CANCEL(packet, 4))
            self._close()
        elif code == messages.SSL_REQUEST and not self._ssl_answered:
            self._ssl_answered = True
            self._ssl_request()
        elif code == messages.GSSENC_REQUEST and not self._gss_answered:
            self._gss_answered = True
            self._refuse_encryption("GSSAPI encryption request")
        else:
            self._startup_message(code, packet)

    def _ssl_request(self) -> None:
        tls = self._offered_tls
        if tls is None:
            self._refuse_encryption("SSL request")
            return
        self._refuse_early_bytes("SSL request")
        self._gss_answered = True
        self._write(b"S")
        self._channel = TlsChannel(tls.context)

    def _refuse_encryption(self, request: str) -> None:
        self._write(b"N")
        self._refuse_early_bytes(request)

    def _refuse_early_bytes(self, request: str) -> None:
        """Raise FATAL 08P01 if plaintext follows an encryption request.

        Clients wait for the response, so such data may have been injected by an attacker before the handshake
        (CVE-2021-23214).
        """
        if self._buffer:
            raise SqlError(
                "08P01",
                f"received unencrypted data after {request}",
                detail="This could be either a client-software bug or evidence of an attempted "
                "man-in-the-middle attack.",
                severity="FATAL",
            )

    def _startup_message(self, code: int, packet: bytes) -> None:
        # This is not checked at accept, because libpq shows errors only after its SSL request has been answered.
        if self._listener.draining:
            raise SqlError("57P03", "the database system is shutting down", severity="FATAL")
        major, minor = code >> 16, code & 0xFFFF
        if major != 3:
            raise SqlError(
                "0A000",
                f"unsupported frontend protocol {major}.{minor}: server supports 3.0 to 3.0",
                severity="FATAL",
            )
        parameters = messages.parse_startup(packet)
        extensions = [name for name in parameters if name.startswith("_pq_.")]
        if minor > 0 or extensions:
            self._write(messages.negotiate_protocol_version(extensions))
        endpoint = self._peer_endpoint
        cluster_id = self._listener.cluster_id if endpoint is None else endpoint.identifier
        user = parameters.pop("user", "")
        user = truncate_name(user.removesuffix(f".{cluster_id}") if cluster_id else user)
        if not user:
            raise SqlError("28000", "no PostgreSQL user name specified in startup packet", severity="FATAL")
        database = truncate_name(parameters.pop("database", "")) or user
        replication = _replication(parameters.pop("replication", ""))
        settings = dict(messages.parse_options(parameters.pop("options", "")))
        settings.update((name, value) for name, value in parameters.items() if name not in extensions)
        if cluster_id:
            # The cluster's URL has these options for libpq's own socket, and asyncpg passes them on.
            if "keepalives_idle" in settings:  # Without that one, the client means the server's parameter.
                settings.pop("tcp_user_timeout", None)
            for name in ("connect_timeout", "keepalives_idle", "keepalives_interval", "keepalives_count"):
                settings.pop(name, None)
            for name in CLUSTER_ID_OPTIONS:
                if settings.pop(name, cluster_id) != cluster_id:
                    raise messages.protocol_violation(
                        "unable to accept connection, amzn-cluster-id and the host name refer to different clusters",
                        severity="FATAL",
                    )

        address, port = self._peer
        server = self._transport.get_extra_info("sockname") if self._client is None else self._client.server
        server_address, server_port = server[:2] if isinstance(server, tuple) else (None, None)
        tls = self._encryption
        self._caller = Caller(
            user, database, address, tls is not None, replication == "true", self._is_private, endpoint
        )
        self._rule = self._listener.admission.rule_for(self._caller)
        self._startup = Startup(
            user=user,
            database=database,
            settings=settings,
            replication=replication,
            client_address=address,
            client_port=port,
            server_address=server_address,
            server_port=server_port,
            tls_version=tls.version if tls is not None else None,
            tls_cipher=tls.cipher if tls is not None else None,
            tls_cipher_bits=tls.cipher_bits if tls is not None else None,
            client_certificate=tls.certificate if tls is not None else None,
            authentication=self._rule.method,
        )
        if self._listener.awaits_roles(partial(self._resume, self._choose_again)):
            self._waits = True
        else:
            self._begin_authentication(self._startup, self._rule)

    def _resume(self, step: Callable[[], None]) -> None:
        """End a wait: run `step`, then process the input that is already buffered."""
        if self._done:
            return
        self._advanced()
        self._waits = False
        self._transport.resume_reading()
        try:
            step()
            self._advance()
        except SqlError as error:
            self._refuse(error)

    def _choose_again(self) -> None:
        """Select the rule again with current role data, because it may depend on role membership."""
        assert self._startup is not None
        assert self._caller is not None
        self._rule = self._listener.admission.rule_for(self._caller)
        self._startup = replace(self._startup, authentication=self._rule.method)
        self._begin_authentication(self._startup, self._rule)

    def _begin_authentication(self, startup: Startup, rule: AccessRule) -> None:
        admission = self._listener.admission
        admission.require_certificate(rule, startup.client_certificate, startup.user, self._peer[0])
        if rule.method == "iam" and (self._client is None or self._client.knows_scram):
            self._has_no_token = admission.needs_password(startup.user)
        if rule.method == "peer" and not admission.is_peer(rule, user_of(self._socket()), startup.user):
            if admission.access.is_from_file:
                raise SqlError("28000", f'Peer authentication failed for user "{startup.user}"', severity="FATAL")
            self._startup = replace(startup, authentication="scram-sha-256")
            self._offer_scram()
        elif rule.method in ("trust", "peer", "cert"):
            self._authenticated()
        elif self._sends_secret:
            self._write(messages.AUTHENTICATION_CLEARTEXT_PASSWORD)
        else:
            self._offer_scram()

    @property
    def _sends_secret(self) -> bool:
        return self._rule is not None and self._rule.method in SECRET_METHODS and not self._has_no_token

    def _offer_scram(self) -> None:
        offered = [scram.SCRAM]
        if self._end_point() is not None:
            offered.insert(0, scram.SCRAM_PLUS)
        self._write(messages.authentication_sasl(offered))

    def _end_point(self) -> bytes | None:
        if self._client is not None and self._channel is None:
            return self._client.end_point
        return self._listener.tls.end_point if self._channel is not None and self._listener.tls is not None else None

    # --- the password ---------------------------------------------------------------------------------------------

    def _password_message(self, body: bytes) -> None:
        assert self._startup is not None
        user = self._startup.user
        if self._sends_secret:
            self._waits = True
            self._proof = self._loop.create_task(self._prove(messages.parse_string(body)))
        elif self._exchange is None:
            mechanism, data = messages.parse_sasl_initial_response(body)
            assert self._rule is not None
            assert self._caller is not None
            verifier, *others = self._listener.admission.verifiers(self._rule, self._caller)
            if self._has_no_token:
                self._startup = replace(self._startup, authentication="scram-sha-256")
            self._exchange = scram.ScramExchange(user, verifier, mechanism, self._end_point(), *filter(None, others))
            if data is None:
                self._write(messages.authentication_sasl_continue(b""))
            else:
                self._sasl_first(data)
        elif not self._sasl_begun:
            self._sasl_first(body)
        else:
            delay = self._listener.admission.throttle.begin_attempt(self._origin(), user)
            if delay is None:
                self._sasl_final(body)
            else:
                self._waits = True
                self._proof = delay
                delay.add_done_callback(lambda _: self._resume(partial(self._sasl_final, body)))

    async def _prove(self, secret: str) -> None:
        """Verify the cleartext password or token, then admit or reject the client."""
        assert self._rule is not None
        assert self._caller is not None
        try:
            credential = await self._listener.admission.verify_secret(self._rule, self._caller, self._origin(), secret)
        except SqlError as error:
            if not self._done:
                self._refuse(error)
        else:
            self._resume(partial(self._authenticated, credential))

    def _origin(self) -> str:
        """Return the client's origin for login throttling: its network, or its uid on a Unix socket.

        Using the uid keeps local users from throttling each other.
        """
        address = self._peer[0]
        return network_of(address) if address is not None else f"user {user_of(self._socket())}"

    def _sasl_first(self, data: bytes) -> None:
        assert self._exchange is not None
        self._sasl_begun = True
        self._write(messages.authentication_sasl_continue(self._exchange.first(data)))

    def _sasl_final(self, body: bytes) -> None:
        assert self._exchange is not None
        final = self._exchange.final(body)
        self._listener.admission.throttle.record_success(self._origin(), self._exchange.user)
        self._write(messages.authentication_sasl_final(final))
        assert self._rule is not None
        assert self._caller is not None
        self._authenticated(self._listener.admission.watch_password(self._rule, self._caller, self._exchange.verifier))

    def _authenticated(self, credential: Credential | None = None) -> None:
        """Admit the client, after a wait if the audit log is over its budget.

        The wait precedes the login's record, because the client could avoid a later one by disconnecting.
        """
        if seconds := BUDGET.delay_seconds():
            self._waits = True
            self._deadline.cancel()  # Otherwise one user's flood would make the logins of all others time out.
            self._loop.call_later(seconds, self._resume, partial(self._hand_over, credential))
        else:
            self._hand_over(credential)

    def _hand_over(self, credential: Credential | None) -> None:
        """Hand the transport over to a `PostgresConnection`."""
        assert self._startup is not None
        assert self._rule is not None
        assert self._caller is not None
        if credential is not None:
            iam = self._listener.admission.iam_session(self._caller, credential) if self._rule.method == "iam" else None
            self._startup = replace(
                self._startup, is_revoked=credential.is_revoked, principal=credential.principal, iam=iam
            )
        if self._startup.is_revoked():  # The client decides how long the exchange takes.
            raise scram.password_failure(self._startup.user)
        self._done = True
        self._deadline.cancel()
        self._listener.pending_connections.leave(self._transport)
        self._on_login()
        self._listener.admit(self._transport, self._channel, self._startup, self._buffer)


def _replication(value: str) -> str:
    if value == "database":
        return value
    if not value or value.lower() in _FALSE:
        return ""
    if value.lower() in _TRUE:
        return "true"
    raise SqlError(
        "22023",
        f'invalid value for parameter "replication": "{value}"',
        hint='Valid values are: "false", 0, "true", 1, "database".',
        severity="FATAL",
    )
