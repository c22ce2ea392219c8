"""The interface between a connection and its session: the methods that each calls on the other.

    bytes ──▶ PostgresConnection ──query, parse, bind, execute …──▶ Session
                    ▲                                                  │
                    └──────── send, suspend, resume, begin_copy_in ────┘

Both sides rely on this division of responsibilities:

- **The connection handles framing, ordering and error recovery.** It parses messages and calls one session method for
  each, in order and one at a time. Only the connection sends `ErrorResponse` and `ReadyForQuery`. It sends exactly one
  ReadyForQuery after each `query` and each `sync`, with the session's current `transaction_status`. After an error in
  the extended query protocol, it discards messages up to Sync.
- **The session sends all other replies** through `connection.send`: ParameterStatus, ParseComplete, BindComplete,
  CloseComplete, RowDescription, ParameterDescription, NoData, DataRow, CommandComplete, EmptyQueryResponse,
  PortalSuspended, NoticeResponse, CopyInResponse, CopyOutResponse, CopyData and CopyDone.

A session method ends in one of three ways:

1. **It returns.** The message is complete. This is the hot path, with no task, future or allocation.
2. **It raises SqlError.** The connection sends ErrorResponse and calls `failed(error)`, in which the session aborts its
   transaction or marks it as failed, so that `transaction_status` is correct afterward. Severity FATAL also closes the
   connection. Any other exception is logged with its traceback and reported as XX000.
3. **It calls `connection.suspend()` and returns.** The message is not complete. Further messages stay buffered in order
   (reading pauses if there are many) until the session calls `connection.resume()`, or `connection.resume(error)`,
   which is equivalent to raising the error at that point. The session sends its replies before it resumes. For example,
   a commit suspends, and the verdict callback sends CommandComplete and resumes. A long query suspends, schedules its
   time slices with `loop.call_soon`, and calls `connection.flush()` after each. Resuming before the method has returned
   is allowed. While a message is suspended, the connection may call `cancel()`.

COPY FROM STDIN: within `query` or `execute`, the session sends CopyInResponse, calls `connection.begin_copy_in()` and
returns, which leaves the message incomplete. Any number of `copy_data` calls follow, and then either `copy_done` or
`copy_fail`, unless the session fails first. Each of these may suspend like any other method. The original message
completes when `copy_done` does. In a simple query, `copy_done` continues with the statements after the COPY, and may
start another COPY. COPY TO STDOUT needs no special mode: the session just sends output in time slices.

Backpressure: `send` only buffers. The connection writes once per batch of received messages, on `flush`, on `resume`,
and when more than 64 KiB are buffered. If the client stops reading, the connection stops dispatching and calls
`pause_writing`. A session that produces output in time slices then stops scheduling them (or checks
`connection.write_paused`) until `resume_writing`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, Protocol

from frontend.errors import SqlError
from frontend.evaluation.strong_reads import BarrierDone, StrongReads
from frontend.wire.codec.messages import FunctionCall

if TYPE_CHECKING:
    from frontend.wire.auth.admission import IamSession

TransactionStatus = Literal["I", "T", "E"]
"""The status in ReadyForQuery: idle, in a transaction block, or in a failed transaction block."""


@dataclass(frozen=True)
class Startup:
    """The client's startup parameters and the result of authentication, from which a session is created.

    Args:
        user: The authenticated role name.
        database: The database name, which defaults to the user name.
        settings: The other startup parameters in order, including those in `options=-c x=y`, with names as the client
            wrote them. `options` itself and protocol extensions (`_pq_.*`) are excluded.
        replication: "" for a normal session; "database" or "true" for a replication connection.
        process_id: The id for pg_backend_pid() and BackendKeyData, which includes the node id.
        client_address: The numeric IP address, or None on a Unix socket.
        client_port: -1 on a Unix socket.
        server_address, server_port: Where the client has connected to, or None on a Unix socket.
        tls_version: For example "TLSv1.3". Like tls_cipher and tls_cipher_bits, it is None without TLS.
        client_certificate: The verified, DER-encoded client certificate, or None if there is none.
        authentication: The method that authenticated the client; see `frontend.wire.auth.hba.Method`.
        is_revoked: Returns whether the client's password or token has been changed or revoked since login.
        principal: The ARN of the IAM principal whose token the client sent, or None for another method.
        iam: The login, if its rule has the method `iam`. Unlike `is_revoked`, it moves to other nodes.
    """

    user: str
    database: str
    settings: Mapping[str, str] = field(default_factory=dict)
    replication: str = ""
    process_id: int = 0
    client_address: str | None = None
    client_port: int = -1
    tls_version: str | None = None
    tls_cipher: str | None = None
    tls_cipher_bits: int | None = None
    client_certificate: bytes | None = None
    authentication: str = "trust"
    is_revoked: Callable[[], bool] = field(default=lambda: False, compare=False, repr=False)
    principal: str | None = None
    server_address: str | None = None
    server_port: int | None = None
    iam: IamSession | None = None


class Connection(Protocol):
    """The connection as its session sees it. `PostgresConnection` implements this interface."""

    startup: Startup
    loop: asyncio.AbstractEventLoop
    write_paused: bool
    """True while the client is not reading. The session should produce no output until `Session.resume_writing`."""
    session: Session | None
    """The session that receives this connection's messages."""
    batches: int
    """Number of reads from the socket so far. If it is unchanged, no input has arrived in between."""
    fresh_until: float
    """The `loop` time until which statements share the last read barrier (`frontend.evaluation.strong_reads`).

    Code through which the session may learn of something later than that barrier sets this to 0.
    """

    def send(self, data: bytes) -> None:
        """Append one or more complete protocol messages to the output buffer."""

    def flush(self) -> None:
        """Write the buffered output now.

        The connection flushes when a message completes, so only a session that sends output over several event loop
        iterations needs this.
        """

    def redirect(self, transport: asyncio.Transport) -> None:
        """Send all further output to `transport`; called in a forked worker.

        Output that is already buffered is discarded, because the parent process writes it.
        """

    def pause_input(self, seconds: float) -> None:
        """Complete the current message as usual, but handle no later one for this long."""

    def suspend(self) -> None:
        """Mark the current message as still in progress after the session method returns.

        Later messages stay buffered until the session calls `resume` or `answer`.
        """

    def resume(self, error: SqlError | None = None) -> None:
        """Complete the message that `suspend` left in progress, with `error` if it failed, and handle buffered input.

        The call is ignored if the connection is closed.
        """

    def resume_with(self, handler: Callable[[], None]) -> None:
        """Continue the message that `suspend` left in progress with `handler`, which may return, raise or suspend.

        Call this only from the event loop. The call is ignored if the connection is closed.
        """

    def answer(self, reply: bytes) -> None:
        """Send `reply` and complete the message that `suspend` left in progress. Hot path: completes every COMMIT."""

    def report(self) -> None:
        """Request a call of `Session.report` before the next ReadyForQuery, to send asynchronous messages."""

    def set_connection_option(self, parameter: str, amount: int) -> None:
        """Set client_connection_check_interval (ms), tcp_user_timeout (ms) or a tcp_keepalives_* parameter."""

    def set_client_encoding(self, encoding: str) -> None:
        """Use `encoding`, a value of client_encoding, for all further text to and from the client."""

    def set_sql_rewriter(self, rewrite: Callable[[str], str] | None) -> None:
        """Pass the SQL of further Query and Parse messages through `rewrite`, unless it is None.

        It may raise SqlError, and may change only a text that has a backslash.
        """

    def begin_copy_in(self) -> None:
        """Expect CopyData messages from the client, for COPY FROM or the receiving half of CopyBoth."""

    def cancel(self) -> None:
        """Cancel the running statement, if any, for a CancelRequest or pg_cancel_backend.

        May be called at any time.
        """

    def terminate(self, error: SqlError) -> None:
        """Close the connection with `error` as FATAL, for a timeout, pg_terminate_backend or shutdown.

        May be called at any time.
        """

    @property
    def stalled_bytes(self) -> int:
        """Return the size of the output that is in memory because the client is not reading."""

    @property
    def idle(self) -> bool:
        """Check whether the server is waiting for the client, with no message in progress or buffered.

        To implement idle_in_transaction_session_timeout and idle_session_timeout, record `batches` and start a timer
        (`loop.call_later`) at the end of `query` or `sync`. If `batches` is unchanged and `idle` is True when the timer
        fires, call `terminate` with 25P03 or 57P05.
        """


class Session(Protocol):
    """One client's session. Every method is called on the event loop and must not block it for long."""

    @property
    def transaction_status(self) -> TransactionStatus: ...

    @property
    def is_waiting_for_read(self) -> bool:
        """Check whether the current statement is waiting for a storage node."""

    reads: StrongReads
    """Provides the read barrier that the connection awaits, if required, before a message that `wants_snapshot`."""

    def wants_snapshot(self, kind: int, body: bytes) -> bool:
        """Check whether handling a message would read shared data without an already fixed snapshot.

        If so, the connection delays the message until this node has applied all acknowledged commits (a read barrier).
        It calls this only while the node may be behind. `kind` is the type byte of a Query, Parse, Describe, Bind or
        Execute message. Parse and Describe of a statement read the catalog.
        """

    @property
    def read_barrier(self) -> Callable[[BarrierDone], None] | None:
        """Return the function that the connection must call instead of `StrongReads.barrier`, if any."""

    def query(self, sql: str) -> None:
        """Run a simple query of any number of statements and send the replies, except ReadyForQuery."""

    def function_call(self, call: FunctionCall) -> None:
        """Call a function and send FunctionCallResponse."""

    def parse(self, name: str, sql: str, parameter_types: Sequence[int]) -> None:
        """Prepare a statement and send ParseComplete. "" is the unnamed statement; type OID 0 is unspecified."""

    def bind(
        self,
        portal: str,
        statement: str,
        parameter_formats: Sequence[int],
        parameters: list[bytes | None],
        result_formats: Sequence[int],
    ) -> None:
        """Create a portal and send BindComplete.

        Format codes (0 for text, 1 for binary) are passed as received: none, one for all values, or one per value. The
        connection has checked the number of parameter formats. The session must reject any other code with 22023
        `unsupported format code: n`.
        """

    def run_extended_batch(self, body: bytes, described: bool, *, permitted: bool) -> bytes | None:
        """Run a whole extended-query batch: Bind, optional Describe, Execute without a row limit, and Sync.

        The effect is that of calling `bind`, `describe_portal` on the unnamed portal (if `described`), `execute` and
        `sync`. An error ends the batch; its Sync has already been consumed.

        Args:
            body: The body of the Bind message, as received.
            permitted: Whether the connection has already waited, as far as necessary, for this node to apply all
                acknowledged commits (the read barrier).

        Returns:
            The reply; b"" if it has been sent or will be sent asynchronously; or None if nothing was done and the
                session needs the messages one by one. The result is None in particular for a statement that needs a
                snapshot while this node may be behind (`reads.waits`), unless `permitted`.
        """

    def take_prefix(self) -> bytes:
        """Return the replies that `run_extended_batch` held back, which must precede an error; usually b"".

        They are held back so that the whole reply can be sent as a unit. The connection calls this when it reports an
        error.
        """

    def describe_statement(self, name: str) -> None:
        """Send ParameterDescription, followed by RowDescription (with format codes 0) or NoData."""

    def describe_portal(self, name: str) -> None:
        """Send RowDescription or NoData."""

    def execute(self, portal: str, row_count_max: int, sync_follows: bool = False) -> None:
        """Send DataRows, then CommandComplete, EmptyQueryResponse or PortalSuspended. A limit of 0 means all rows.

        Args:
            sync_follows: The next message has arrived, and is a Sync.
        """

    def close_statement(self, name: str) -> None:
        """Close a prepared statement and send CloseComplete. An unknown name is not an error."""

    def close_portal(self, name: str) -> None:
        """Close a portal and send CloseComplete. An unknown name is not an error."""

    def flush(self) -> None:
        """Handle a Flush message: send every reply that can be produced now."""

    def report(self) -> None:
        """Send ParameterStatus for changed settings, and pending notifications.

        The connection calls this before ReadyForQuery if the session has requested it with `Connection.report`.
        """

    def sync(self) -> None:
        """End the implicit transaction of the extended-query batch: commit it, or roll it back if it failed."""

    def copy_data(self, data: bytes) -> None:
        """Process a chunk of COPY input. Chunk boundaries need not match line boundaries."""

    def copy_done(self) -> None:
        """Finish the COPY, send CommandComplete, and continue with any statements that follow it."""

    def copy_fail(self, message: str) -> None:
        """Handle the client's abort of a COPY by raising 57014 `COPY from stdin failed: {message}`."""

    def failed(self, error: SqlError) -> None:
        """Handle an error that was sent to the client: fail or roll back the transaction and abandon any COPY.

        Called once per ErrorResponse, whether the session or the connection raised the error. It is not called for
        FATAL errors, which are followed only by `connection_lost`. Must not raise or suspend.
        """

    def cancel(self) -> None:
        """Handle a CancelRequest. Called only while a message is being handled asynchronously or during a COPY.

        The session should stop the work promptly and call `resume(SqlError("57014", …))`. If it is waiting for COPY
        input, the connection raises 57014 itself and then calls `failed`. A commit that has already been proposed is
        not canceled.
        """

    def pause_writing(self) -> None:
        """Stop producing output until `resume_writing`, because the client is not reading its replies."""

    def resume_writing(self) -> None:
        """Resume producing output, because the client is reading again."""

    def connection_lost(self) -> None:
        """Stop any running work, roll back, and release all resources after the connection has closed.

        This is the last call and happens exactly once. A later `resume` is ignored.
        """


SessionFactory = Callable[[Connection], Session]
"""A function that creates the session of an authenticated connection from `connection.startup`.

It sends the ParameterStatus messages through `connection.send`; the connection adds BackendKeyData and ReadyForQuery.
It may raise SqlError (unknown role or database, invalid setting), which the client receives as FATAL. It may also
`suspend` the connection, which delays the first ReadyForQuery until `resume`.
"""
