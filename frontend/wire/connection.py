"""The connection of an authenticated client: splits the input into messages and passes them to the session in order.

    data_received ─▶ buffer ─▶ _dispatch: one session method per message ─▶ output ─▶ one write per batch
                                                                                      (write_batching.py)

Three state variables ensure that every message is handled completely and in order:

- `_blocked` is a bit set of the reasons not to dispatch: the session has suspended the current message, the client is
  not reading its replies, the connection has yielded to others, a strong read is waiting for its read barrier, or the
  connection is closed. Input is buffered in the meantime, and reading pauses when the buffer exceeds a limit.
- `_mode` is one of: normal; translating from another client encoding; copying in (only COPY messages are valid);
  skipping (an extended-query message failed, and everything up to Sync is discarded). **Only `_fail` reports errors and
  starts skipping. Apart from the fast paths, only `_complete` sends ReadyForQuery.**
- `_command` is the kind of message being handled, which determines what happens when it completes or fails.

The input buffer is an immutable bytes object with an offset, plus a list of the chunks that arrived while it could not
be processed. They are joined only when a message is complete or dispatching resumes, so that neither a 64 MiB Bind in
small packets nor ten thousand pipelined commits cause quadratic copying.

Hot path: `data_received` and `_dispatch` run for every message of every client. They create no tasks or futures, and
allocate only the message's own strings. A trivial session answers more than 90,000 simple queries per second on one
core (tests/frontend/wire/bench_wire.py).
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable
from struct import Struct
from struct import error as StructError
from typing import Final, cast

from frontend.errors import Interrupted, SqlError, invalid_encoding
from frontend.evaluation.strong_reads import SHARED_SECONDS, LocalReads, StrongReads
from frontend.types.encodings import Recoder, recoder_for
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.client_encoding import Channel, TranslatedChannel, handle_translated
from frontend.wire.codec import messages
from frontend.wire.codec.limits import PROTOCOL_MESSAGE_BYTES_MAX, SMALL_MESSAGE_BYTES_MAX, WireLimits
from frontend.wire.internal_errors import as_sql_error
from frontend.wire.keepalive import DisconnectWatch, set_socket_option
from frontend.wire.partial_messages import LONG_BYTES, IncompleteMessages
from frontend.wire.session_contract import Session, SessionFactory, Startup
from frontend.wire.write_batching import REPLIES_MAX, WriteBatcher

logger = logging.getLogger(__name__)

# Reasons not to dispatch (bits of _blocked).
SUSPENDED: Final = 1
WRITE_PAUSED: Final = 2
CLOSED: Final = 4
YIELDED: Final = 8
AWAITING_BARRIER: Final = 64  # the current message needs a snapshot and is waiting for the read barrier
LEAVING: Final = 128  # the `leave` function of `drain` is about to be called
STOPS: Final = LEAVING | SUSPENDED | WRITE_PAUSED | CLOSED | YIELDED | AWAITING_BARRIER
# These two do not stop dispatching, but make every message finish through _complete_if_done:
DRAINING: Final = 16
REPORTING: Final = 32  # the session has messages to send before the next ReadyForQuery

# Modes (_mode).
NORMAL: Final = 0
SKIPPING: Final = 1
COPYING_IN: Final = 2
TRANSLATING: Final = 3  # like NORMAL, for a client encoding other than UTF-8 or SQL that must be rewritten

# Kinds of message in progress (_command).
NO_COMMAND: Final = 0
START: Final = 1
QUERY: Final = 2
EXTENDED: Final = 3
SYNC: Final = 4

MESSAGES_PER_YIELD: Final = 256
"""Number of consecutive messages after which a connection yields to other connections."""

HELD_BYTES_MAX: Final = 8192
"""The most output that waits for a pipeline's Flush or Sync. PostgreSQL's send buffer has the same size."""

# What almost every driver sends after Bind: [Describe the unnamed portal,] Execute without a row limit, Sync.
_SYNC: Final = b"S\0\0\0\x04"
_EXECUTE_SYNC: Final = b"E\0\0\0\x09\0\0\0\0\0" + _SYNC
_DESCRIBE_EXECUTE_SYNC: Final = b"D\0\0\0\x06P\0" + _EXECUTE_SYNC
assert (len(_DESCRIBE_EXECUTE_SYNC), len(_EXECUTE_SYNC)) == (22, 15)

HEADER_BYTES: Final = 5
_HEADER = Struct("!BI").unpack_from
_LENGTH = Struct("!I").unpack_from
_READY = messages.READY_FOR_QUERY

_STATEMENT_REPLIES = b"123tTnDCIs"
"""The types of the ordinary replies to Parse, Bind, Close, Describe and Execute. No other message is held back."""

# Message type bytes, and PostgreSQL's maximum length for each type.
_Q, _P, _B, _D, _E, _C, _H, _S, _X, _F, _d, _c, _f = b"QPBDECHSXFdcf"
_READING = frozenset((_Q, _P, _D, _B, _E, _F))
_BYTES_MAX = {
    **dict.fromkeys((_Q, _P, _B, _F, _d), PROTOCOL_MESSAGE_BYTES_MAX),
    **dict.fromkeys((_D, _E, _C, _H, _S, _X, _c, _f), SMALL_MESSAGE_BYTES_MAX),
}


class PostgresConnection(asyncio.Protocol):
    """A client connection from the end of authentication until it closes.

    `session_contract.Connection` documents the methods that sessions use.

    Args:
        transport: A connected transport; `start` makes this object its protocol.
        startup: The client's identity and startup parameters.
        secret: The secret half of the cancel key.
        registry: The registry in which the cancel key is entered.
        lost: Called once, when the connection has closed.
        write_batcher: Batches the writes of all connections on the event loop.
        incomplete: Shared memory accounting for partially received messages; None disables it.
    """

    __slots__ = (
        "_barrier_batch", "_barrier_error", "_blocked", "_buffer", "_buffered", "_channel", "_chunks", "_command",
        "_disconnects", "_dispatching", "_ended", "_granted", "_incomplete", "_leave", "_limits", "_lost", "_mode",
        "_needed", "_output", "_output_bytes", "_paused_bytes", "_position", "_reading_paused", "_reads", "_recoder",
        "_registry", "_rewrite", "_secret", "_session_ended", "_transport", "_usual_mode", "_write_batcher", "batches",
        "fresh_until", "loop", "session", "startup", "write_paused",
    )  # fmt: skip

    def __init__(
        self,
        transport: asyncio.Transport,
        startup: Startup,
        secret: int,
        registry: CancelRegistry,
        limits: WireLimits,
        channel: Channel | None,
        lost: Callable[[PostgresConnection], None],
        write_batcher: WriteBatcher,
        incomplete: IncompleteMessages | None = None,
    ) -> None:
        self.startup = startup
        self.loop = asyncio.get_running_loop()
        self.write_paused = False
        self._paused_bytes = 0
        self.batches = 0
        self.fresh_until = 0.0
        self.session: Session | None = None
        self._transport = transport
        self._secret = secret
        self._registry = registry
        self._limits = limits
        self._channel = channel
        self._lost = lost
        self._leave: Callable[[PostgresConnection], None] | None = None
        self._write_batcher = write_batcher
        self._incomplete = incomplete
        self._reads: StrongReads = LocalReads()
        self._granted = False  # the next message is the one that has waited for the read barrier
        self._barrier_batch = 0  # value of `batches` when the barrier was requested
        self._barrier_error: SqlError | None = None  # set if the barrier failed
        self._blocked = 0
        self._mode = NORMAL
        self._usual_mode = NORMAL  # the mode to return to after COPY or skipping
        self._recoder: Recoder | None = None
        self._rewrite: Callable[[str], str] | None = None
        self._command = NO_COMMAND
        self._dispatching = False
        self._ended = False  # the client has sent EOF
        self._session_ended = False
        self._disconnects = DisconnectWatch(transport)
        self._reading_paused = False
        self._buffer = b""
        self._position = 0
        self._chunks: list[bytes] = []
        self._buffered = 0  # unprocessed bytes in `_buffer` and `_chunks`
        self._needed = HEADER_BYTES  # bytes required to complete the next message
        self._output: list[bytes] = []
        self._output_bytes = 0

    def start(self, factory: SessionFactory, already_received: bytes) -> None:
        """Take over the transport, create the session, send ReadyForQuery, and process any early input."""
        self._transport.set_protocol(self)
        self._transport.set_write_buffer_limits(high=self._limits.output_bytes_high)
        self._registry.register(self.startup.process_id, self._secret, self)
        self._command = START
        self._dispatching = True
        try:
            self.session = factory(self)
            self._reads = self.session.reads
        except (Exception, Interrupted) as error:
            self._fail(error)
        self._dispatching = False
        if not self._blocked & SUSPENDED:
            self._complete()
        if already_received:
            self._chunks.append(already_received)
            self._buffered = len(already_received)
        self._continue()

    # --- called by the session ------------------------------------------------------------------------------------

    def send(self, data: bytes) -> None:
        """Queue output for the client, flushing if it exceeds the high-water mark."""
        self._output.append(data)
        self._output_bytes += len(data)
        if self._output_bytes > self._limits.output_bytes_high:
            self.flush()

    def flush(self) -> None:
        """Write the queued output to the transport."""
        output = self._output
        if len(output) == 1 and self._channel is None and not self._blocked:  # Hot path: one reply, without TLS
            self._output_bytes = 0
            self._transport.write(output.pop())
        elif output:
            if (
                self._output_bytes > self._limits.output_bytes_high
                and self._channel is None
                and not self._blocked & CLOSED
            ):
                self._transport.writelines(output)  # avoids copying potentially large output
                output.clear()
                self._output_bytes = 0
                return
            data = output[0] if len(output) == 1 else b"".join(output)
            output.clear()
            self._output_bytes = 0
            if not self._blocked & CLOSED:
                self._transport.write(data if self._channel is None else self._channel.encrypt(data))

    def redirect(self, transport: asyncio.Transport) -> None:
        """Discard the queued output and send all further output directly to `transport`."""
        self._output.clear()
        self._output_bytes = 0
        self._channel = None
        self._transport = transport
        self.write_paused = False

    def pause_input(self, seconds: float) -> None:
        """Complete the current message as usual, but handle no later one for this long."""
        self._blocked |= YIELDED
        self.loop.call_later(seconds, self._resume_after_yield)

    def suspend(self) -> None:
        """Leave the current message unfinished, and buffer later ones until the session calls `resume` or `answer`."""
        self._blocked |= SUSPENDED

    def resume(self, error: SqlError | None = None) -> None:
        """Finish the message that `suspend` left in progress, reporting `error` if given, and handle buffered input."""
        if self._blocked & CLOSED:
            return
        self._blocked &= ~SUSPENDED
        if error is not None:
            self._fail(error)
        if not self._dispatching:
            self._complete_if_done()
            self._continue()

    def resume_with(self, handler: Callable[[], None]) -> None:
        """Continue the message that `suspend` left in progress with `handler`, which ends like any session method."""
        if self._blocked & CLOSED:
            return
        self._blocked &= ~SUSPENDED
        self._dispatching = True
        try:
            handler()
        except (Exception, Interrupted) as error:
            self._fail(error)
        finally:
            self._dispatching = False
        self._complete_if_done()
        self._continue()

    def answer(self, reply: bytes) -> None:
        """Send `reply`, finish the message that `suspend` left in progress, and handle buffered input.

        There is a fast path for a Query or Sync that has no input waiting behind it.
        """
        if (
            self._command not in (SYNC, QUERY)
            or self._blocked != SUSPENDED
            or self._mode
            or self._buffered
            or self._ended
            or self._dispatching
            or self._reading_paused
        ):
            self.send(reply)
            self.resume()
            return
        # Fast path: with nothing else pending, `_complete_if_done` and `_continue` reduce to this.
        self._blocked = 0
        self._command = NO_COMMAND
        session = self.session
        assert session is not None
        self._output.append(reply + _READY[session.transaction_status])
        self._write_batcher.add(self)

    def report(self) -> None:
        """Arrange for `Session.report` to be called before the next ReadyForQuery."""
        self._blocked |= REPORTING

    def set_client_encoding(self, encoding: str) -> None:
        """Switch to the client encoding `encoding`."""
        self.flush()  # queued output must use the previous encoding
        recoder = self._recoder = recoder_for(encoding)
        channel = self.channel
        self._channel = channel if recoder is None else TranslatedChannel(recoder, channel)
        self._choose_usual_mode()

    def set_sql_rewriter(self, rewrite: Callable[[str], str] | None) -> None:
        """Pass the SQL of further Query and Parse messages through `rewrite`, unless it is None."""
        self._rewrite = rewrite
        self._choose_usual_mode()

    def _choose_usual_mode(self) -> None:
        before = self._usual_mode
        self._usual_mode = NORMAL if self._recoder is None and self._rewrite is None else TRANSLATING
        if self._mode == before:
            self._mode = self._usual_mode

    def begin_copy_in(self) -> None:
        """Enter copy-in mode, in which only COPY messages are accepted."""
        self._mode = COPYING_IN

    def terminate(self, error: SqlError) -> None:
        """Send `error` as FATAL and close the connection, or abort it if the client is not reading."""
        if self._blocked & CLOSED:
            return
        if self.write_paused:
            self._transport.abort()  # the client would not read the error either
        else:
            self._output.append(messages.error_response(error, severity="FATAL"))
            self._close()

    @property
    def stalled_bytes(self) -> int:
        """Return the size of the output that waits for the client. A buffer is freed only when all of it is sent."""
        return max(self._paused_bytes, self._transport.get_write_buffer_size()) if self.write_paused else 0

    @property
    def idle(self) -> bool:
        """Check whether no message is being handled or is waiting to be handled."""
        held = self._blocked & (STOPS & ~WRITE_PAUSED) or self._mode != self._usual_mode
        return not (held or self._buffered or self._dispatching)

    def set_connection_option(self, parameter: str, amount: int) -> None:
        """Set a connection parameter to `amount`.

        The unit is milliseconds for client_connection_check_interval and tcp_user_timeout, seconds for
        tcp_keepalives_idle and tcp_keepalives_interval, and probes for tcp_keepalives_count.
        """
        if parameter == "client_connection_check_interval":
            self._disconnects.grace_seconds = amount / 1000
        else:
            set_socket_option(self._transport, parameter, amount)

    # --- called by the listener -----------------------------------------------------------------------------------

    @property
    def transport(self) -> asyncio.Transport:
        """Return the transport of the client's socket."""
        return self._transport

    def cancel(self) -> None:
        """Cancel the statement or the COPY FROM that is in progress, if there is one."""
        if self._blocked & (SUSPENDED | CLOSED):
            if self.session is not None and not self._blocked & CLOSED:
                self.session.cancel()
        elif self._mode == COPYING_IN:
            self._fail(SqlError("57014", "canceling statement due to user request"))
            self._complete_if_done()
            self._yield_to_others()  # The caller may be another session's statement, on whose stack nothing may run.

    @property
    def channel(self) -> Channel | None:
        """Return the filter that the connection was created with."""
        return self._channel.inner if isinstance(self._channel, TranslatedChannel) else self._channel

    @property
    def cancel_key(self) -> tuple[int, int]:
        """Return the process ID and the secret."""
        return self.startup.process_id, self._secret

    def drain(self, leave: Callable[[PostgresConnection], None] | None = None) -> None:
        """Close the connection as soon as no transaction is open, or immediately if it is idle.

        Args:
            leave: Is called at that point instead. The connection continues unless that terminates or detaches it.
        """
        self._blocked |= DRAINING
        self._leave = leave
        if self.idle and not self.write_paused and self.session is not None and self.session.transaction_status == "I":
            self._drained()

    def detach(self) -> bytes | None:
        """End the session, but leave the transport open for a new protocol. Return the unprocessed input.

        Return None and change nothing if the client has left or is not reading. Only `leave` may call this.
        """
        self.flush()
        if self.write_paused or self._ended or self._transport.is_closing():
            return None
        self._join()
        unread = self._buffer[self._position :] if self._buffered else b""
        self._transport.resume_reading()
        self.connection_lost(None)
        return unread

    def _drained(self) -> None:
        if self._leave is None:
            self.terminate(messages.admin_shutdown())
        elif self._command != EXTENDED:
            self._blocked |= LEAVING
            self.loop.call_soon(self._call_leave, self._leave)  # deferred: a session method may be on the stack

    def _call_leave(self, leave: Callable[[PostgresConnection], None]) -> None:
        self._blocked &= ~(DRAINING | LEAVING)
        if not self._blocked & CLOSED:
            leave(self)
            if self._blocked & (REPORTING | CLOSED) == REPORTING and self.session is not None:
                self._blocked &= ~REPORTING
                self.session.report()  # a notification has arrived meanwhile, and no ReadyForQuery may follow
            self._continue()

    # --- the transport's callbacks --------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Buffer bytes from the client and dispatch the messages that are complete."""
        self.batches += 1
        if self._channel is not None:
            data = self._decrypt(data)
            if not data:
                return  # TLS has no complete record of application data yet.

        # The usual packet of a driver is one batch from Bind to Sync. An idle connection runs it without buffering.
        if (
            data[0] == _B
            and not self._blocked
            and not self._mode
            and not self._buffered
            and self._run_extended_batch(data)
        ):
            return

        self._write_batcher.touch()
        if self._buffered or self._blocked & STOPS:
            self._chunks.append(data)
            self._buffered += len(data)
            if self._blocked & STOPS:
                # Nothing can be dispatched now, so the buffer must be bounded. A paused transport does not notice that
                # the client has gone, so the socket is polled for that.
                if self._buffered > self._limits.pipeline_bytes_max and not self._reading_paused:
                    self._reading_paused = True
                    self._transport.pause_reading()
                    self.flush()
                    self._disconnects.poll_while(lambda: self._reading_paused and not self._blocked & CLOSED)
                return
            # The chunks of an incomplete message are joined only once, when it is complete. Long ones count toward a
            # memory limit for all connections.
            if self._buffered < self._needed:
                if self._buffered > LONG_BYTES and self._incomplete is not None:
                    self._incomplete.grow(self, self._buffered)
                return
            self._join()
        else:
            self._buffer = data
        self._dispatch()

        # The only active connection writes immediately. With several, the writes are batched.
        if self._output and (self._command != EXTENDED or not self._can_wait_for_sync()):
            if self._write_batcher.only is self:
                self.flush()
            else:
                self._write_batcher.add(self)

    def _can_wait_for_sync(self) -> bool:
        """Check whether the output is only a few replies to a pipeline that has sent no Flush or Sync for them yet.

        PostgreSQL holds such replies back, and psycopg relies on that if a pipeline uses one cursor for several
        statements: it would take an earlier statement's result for that of the last one. Nothing is held while the
        input buffer is full, because then only a write reveals that the client has disconnected.
        """
        return (
            self._output_bytes <= HELD_BYTES_MAX
            and not self._reading_paused
            and all(map(_is_statement_reply, self._output))
        )

    def _run_extended_batch(self, data: bytes, permitted: bool = False) -> bool:
        """Run `data` without the dispatch loop if it is exactly one Bind, [Describe,] Execute, Sync batch.

        Return False if the caller must buffer it instead, for `_dispatch` or until a read barrier has completed.
        """
        try:
            end = 1 + _LENGTH(data, 1)[0]
        except StructError:
            return False  # The header is incomplete.
        described = data[end:] == _DESCRIBE_EXECUTE_SYNC
        if not described and data[end:] != _EXECUTE_SYNC:
            return False
        session = self.session
        assert session is not None
        self._command = SYNC
        self._dispatching = True
        try:
            reply = session.run_extended_batch(data[5:end], described, permitted=permitted)
            if reply is None:
                if not permitted and self._reads.waits:
                    self._wait_for_barrier(_B, data[5:end])
                return False
            if not self._blocked:
                self._output.append(reply + _READY[session.transaction_status])
            else:
                if reply:
                    self._output.append(reply)
                if not self._blocked & SUSPENDED:
                    self._complete_if_done()
        except (Exception, Interrupted) as error:
            self._fail(error)
            self._complete_if_done()
        finally:
            self._dispatching = False
        write_batcher = self._write_batcher
        if write_batcher.only is not self and self._output:
            ready = write_batcher.ready  # hot path: `WriteBatcher.add`, inlined
            ready.append(self)
            if not write_batcher.scheduled or len(ready) >= REPLIES_MAX:
                write_batcher.added()
        else:
            self.flush()
            write_batcher.touch()
        return True

    def eof_received(self) -> bool:
        """Handle EOF from the client and return whether to keep the transport open.

        Buffered messages are still processed, within a time limit, because the client may have pipelined a COMMIT
        before disconnecting. So is a statement that waits for a storage node, which a full node would have finished.
        """
        self._ended = True
        if self._blocked & STOPS and (self._buffered or (self.session and self.session.is_waiting_for_read)):
            self._disconnects.abort_after_grace()
            return True
        self._close()
        return False

    def pause_writing(self) -> None:
        """Stop dispatching and notify the session, because the client is not reading its output."""
        self._blocked |= WRITE_PAUSED
        self.write_paused = True
        self._paused_bytes = self._transport.get_write_buffer_size()
        if self.session is not None:
            self.session.pause_writing()

    def resume_writing(self) -> None:
        """Notify the session and resume dispatching, because the client is reading again."""
        if not self._blocked & WRITE_PAUSED:
            return
        self._blocked &= ~WRITE_PAUSED
        self.write_paused = False
        self.fresh_until = 0.0
        if self.session is not None and not self._blocked & CLOSED:
            self.session.resume_writing()
        if not self._dispatching:
            self._continue()

    def connection_lost(self, error: Exception | None) -> None:
        """End the session and notify the listener that the transport has closed."""
        self._blocked |= CLOSED
        try:
            self._end_session()
        finally:
            self._lost(self)

    # --- internals ------------------------------------------------------------------------------------------------

    def _end_session(self) -> None:
        """End the session, once, when no more input will be processed. Output may still be in transit."""
        if self._session_ended:
            return
        self._session_ended = True
        if self._incomplete is not None:
            self._incomplete.leave(self)
        self._buffer = b""
        self._chunks.clear()
        self._output.clear()
        self._registry.release(self.startup.process_id)
        if self.session is not None:
            self.session.connection_lost()

    def _decrypt(self, data: bytes) -> bytes:
        channel = cast(Channel, self._channel)
        try:
            data = channel.receive(data)
        except ssl.SSLError as error:
            logger.info("TLS error on the connection of process %s: %s", self.startup.process_id, error)
            self._transport.abort()
            return b""
        outgoing = channel.outgoing()
        if outgoing:
            self._transport.write(outgoing)
        if channel.closed_by_peer:
            self._ended = True
            self.loop.call_soon(self._continue)  # closes after the remaining input has been handled
        return data

    def _join(self) -> None:
        if self._chunks:
            if self._buffered > LONG_BYTES and self._incomplete is not None:
                self._incomplete.leave(self)
            self._buffer = b"".join((self._buffer[self._position :], *self._chunks))
            self._position = 0
            self._chunks.clear()

    def _continue(self) -> None:
        """Resume dispatching and reading if nothing blocks the connection any longer."""
        if not self._blocked & STOPS:
            if self._buffered >= self._needed:
                self._join()
                self._dispatch()
            if not self._blocked & STOPS:
                if self._ended:
                    self._close()
                elif self._reading_paused:
                    self._reading_paused = False
                    self._transport.resume_reading()
        if self._output and (self._command != EXTENDED or not self._can_wait_for_sync()):
            self._write_batcher.add(self)

    def _dispatch(self) -> None:
        """Handle the complete messages in the buffer until the connection becomes blocked."""
        session: Session = self.session  # type: ignore[assignment]  # Hot path: `cast` is a call
        data = self._buffer
        position = self._position
        size = len(data)
        output = self._output
        messages_left = MESSAGES_PER_YIELD
        self._needed = HEADER_BYTES
        self._dispatching = True
        try:
            while size - position >= HEADER_BYTES and not self._blocked & STOPS:
                kind, length = _HEADER(data, position)
                start = position + HEADER_BYTES
                end = position + 1 + length
                if end > size or end < start:
                    if (refusal := _frame_error(kind, length, self._limits.message_bytes_max)) is not None:
                        self.terminate(refusal)
                    self._needed = 1 + length
                    break
                if (self._reads.waits or self._granted) and self._wait_for_barrier(kind, data[start:end]):
                    self._needed = 1 + length
                    break
                position = end
                messages_left -= 1
                if not messages_left:
                    self._yield_to_others()
                if self._mode:
                    self._dispatch_special(kind, data[start:end])
                    continue
                try:
                    if self._barrier_error is not None:
                        self._command = QUERY if kind in (_Q, _F) else EXTENDED
                        self._raise_barrier_error()
                    if kind == _Q:
                        self._command = QUERY
                        terminator = end - 1
                        if data.find(0, start, end) != terminator:
                            messages.parse_string(data[start:end])  # raises the appropriate protocol error
                        try:
                            sql = data[start:terminator].decode()
                        except UnicodeDecodeError as error:
                            raise invalid_encoding(data[start:terminator], error.start) from None
                        session.query(sql)
                        if not self._blocked and not self._mode:
                            output.append(_READY[session.transaction_status])
                            continue
                    elif kind == _B:
                        tail = size - end
                        if (tail == 22 and data.endswith(_DESCRIBE_EXECUTE_SYNC)) or (
                            tail == 15 and data.endswith(_EXECUTE_SYNC)
                        ):
                            # The whole batch has arrived: one call replaces four, and it completes like a Sync.
                            self._command = SYNC
                            position = size
                            reply = session.run_extended_batch(data[start:end], tail == 22, permitted=True)
                            if reply is not None:
                                if reply:
                                    self.send(reply)
                                if not self._blocked and not self._mode:
                                    output.append(_READY[session.transaction_status])
                                    continue
                                self._complete_if_done()
                                continue
                            position = end
                        self._command = EXTENDED
                        session.bind(*messages.parse_bind(data[start:end]))
                        continue
                    elif self._dispatch_other(session, kind, data, start, end):
                        continue
                except (Exception, Interrupted) as error:
                    self._fail(error)
                self._complete_if_done()
        finally:
            self._dispatching = False
            if self._blocked & CLOSED:
                self._buffered = 0
            elif position == size:
                self._buffer = b""
                self._position = 0
                self._buffered = 0
            else:
                self._position = position
                self._buffered = size - position

    def _dispatch_other(self, session: Session, kind: int, data: bytes, start: int, end: int) -> bool:
        """Handle a message other than Query and Bind. Return False if its command may still have to be completed."""
        if kind == _E:
            self._command = EXTENDED
            session.execute(*messages.parse_execute(data[start:end]), data.startswith(_SYNC, end))
        elif kind == _S:
            self._command = SYNC
            messages.parse_empty(data[start:end])
            session.sync()
            if self._blocked:
                return False
            self._output.append(_READY[session.transaction_status])
        elif kind == _D:
            self._command = EXTENDED
            target, name = messages.parse_target(data[start:end], "DESCRIBE")
            if target == "S":
                session.describe_statement(name)
            else:
                session.describe_portal(name)
        elif kind == _P:
            self._command = EXTENDED
            session.parse(*messages.parse_parse(data[start:end]))
        else:
            self._dispatch_rare(kind, data[start:end])
            return False
        return True

    def _wait_for_barrier(self, kind: int, body: bytes) -> bool:
        """Request a read barrier if the message needs one, and return whether the message must wait.

        The barrier completes when the local storage view is recent enough for a strong read.
        """
        if self._granted:
            self._granted = False
            return False
        if self._barrier_batch != self.batches:  # the client may have sent this message after learning of a commit
            self.fresh_until = 0.0
        if kind not in _READING or self._mode != self._usual_mode or self.loop.time() < self.fresh_until:
            return False
        # A message always waits if its translation may differ from it.
        readable = not self._mode or (body.isascii() and b"\\" not in body)
        session = cast(Session, self.session)
        if readable and not session.wants_snapshot(kind, body):
            return False
        self._barrier_batch = self.batches
        self._blocked |= AWAITING_BARRIER
        (session.read_barrier or self._reads.barrier)(self._on_barrier)
        return True

    def _on_barrier(self, error: SqlError | None) -> None:
        if self._blocked & CLOSED:
            return
        self._blocked &= ~AWAITING_BARRIER
        if error is None:
            self.fresh_until = self.loop.time() + SHARED_SECONDS
        chunks = self._chunks
        if (
            len(chunks) == 1
            and error is None
            and not (self._blocked or self._mode or self._ended or self._reading_paused)
        ):
            data = chunks[0]
            if data[0] == _B and len(data) == self._buffered:  # Hot path: nothing has arrived but one batch.
                self._chunks, self._buffered = [], 0
                if self._run_extended_batch(data, True):
                    return
                self._chunks, self._buffered = chunks, len(data)
        self._granted = True
        self._barrier_error = error
        self._continue()

    def _raise_barrier_error(self) -> None:
        refusal, self._barrier_error = self._barrier_error, None
        if refusal is not None:
            raise refusal

    def _yield_to_others(self) -> None:
        self._blocked |= YIELDED
        self.loop.call_soon(self._resume_after_yield)

    def _resume_after_yield(self) -> None:
        self._blocked &= ~YIELDED
        self._continue()

    def _dispatch_rare(self, kind: int, body: bytes) -> None:
        """Handle a message that is not on a hot path, in normal mode."""
        session = cast(Session, self.session)
        if kind == _C:
            self._command = EXTENDED
            target, name = messages.parse_target(body, "CLOSE")
            if target == "S":
                session.close_statement(name)
            else:
                session.close_portal(name)
        elif kind == _H:
            self._command = EXTENDED
            messages.parse_empty(body)
            session.flush()
            self.flush()
        elif kind == _X:
            self._close()
        elif kind in (_d, _c, _f):
            self._command = NO_COMMAND  # the protocol requires ignoring the remaining messages of a failed COPY
        elif kind == _F:
            self._command = QUERY  # like a query, it is followed by ReadyForQuery
            session.function_call(messages.parse_function_call(body))
        else:
            self.terminate(_invalid_kind(kind))

    def _dispatch_special(self, kind: int, body: bytes) -> None:
        """Handle one message in translating, skipping or copy-in mode."""
        if kind not in _BYTES_MAX:
            self.terminate(_invalid_kind(kind))
            return
        if kind == _X:
            self._close()
            return
        session = cast(Session, self.session)
        try:
            if self._mode == TRANSLATING:
                # The message is converted from the client's encoding, or rewritten, and then handled as usual.
                if kind in (_Q, _F):
                    self._command = QUERY
                else:
                    self._command = SYNC if kind == _S else EXTENDED
                self._raise_barrier_error()
                if not handle_translated(session, self._recoder, self._rewrite, kind, body):
                    self._dispatch_rare(kind, body)
            elif self._mode == SKIPPING:
                # After an error in the extended protocol, all messages up to the next Sync are discarded.
                if kind == _S:
                    self._mode = self._usual_mode
                    self._command = SYNC
                    messages.parse_empty(body)
                    session.sync()
            elif kind == _d:  # The remaining mode is COPYING_IN, which CopyDone or CopyFail ends.
                session.copy_data(body)
            elif kind == _c:
                self._mode = self._usual_mode
                messages.parse_empty(body)
                session.copy_done()
            elif kind == _f:
                self._mode = self._usual_mode
                session.copy_fail(messages.parse_string(body))
            elif kind not in (_H, _S):
                # Flush and Sync are ignored, because clients may send them before they know that a COPY has begun.
                raise messages.protocol_violation(f"unexpected message type 0x{kind:02X} during COPY from stdin")
        except (Exception, Interrupted) as error:
            self._fail(error)
        self._complete_if_done()

    def _complete_if_done(self) -> None:
        """Complete the current message unless it is suspended, COPY is in progress, or the connection is closed."""
        if not (self._blocked & (SUSPENDED | CLOSED) or self._mode == COPYING_IN):
            self._complete()

    def _complete(self) -> None:
        """Finish the current message and send ReadyForQuery if its type requires that."""
        command = self._command
        if command in (QUERY, SYNC, START) and not self._blocked & CLOSED:  # EXTENDED lasts until the next Sync
            self._command = NO_COMMAND
            session = self.session
            assert session is not None
            status = session.transaction_status
            if command == START:
                self._output.append(messages.backend_key_data(self.startup.process_id, self._secret))
            if self._blocked & REPORTING:
                self._blocked &= ~REPORTING
                session.report()
            self._output.append(_READY[status])
            if self._blocked & DRAINING and status == "I":
                self._drained()

    def _fail(self, error: Exception | Interrupted) -> None:
        """Report an error to the client. No other method does this, or starts skipping to the next Sync."""
        error = as_sql_error(error, self.startup.process_id)
        self._mode = self._usual_mode
        if error.severity != "ERROR" or self._command == START:
            self.terminate(error)
            return
        session = cast(Session, self.session)
        prefix = session.take_prefix()
        if prefix:
            self._output.append(prefix)
        self._output.append(messages.error_response(error))
        if self._command == EXTENDED:
            self._mode = SKIPPING
        session.failed(error)

    def _close(self) -> None:
        """Flush the output and close the connection, aborting it if the client does not read the rest in time."""
        if self._blocked & CLOSED:
            return
        self.flush()
        self._blocked |= CLOSED
        self.loop.call_soon(self._end_session)  # deferred: a session method may be on the stack
        if self._channel is not None:
            self._transport.write(self._channel.close_notify())
        if self._transport.get_write_buffer_size():
            self.loop.call_later(self._limits.close_seconds_max, self._transport.abort)
        self._transport.close()


def _frame_error(kind: int, length: int, bytes_max: int) -> SqlError | None:
    """Return the error if a partial message has an invalid type or length, or exceeds the size limit."""
    if kind not in _BYTES_MAX:
        return _invalid_kind(kind)
    if not 4 <= length <= _BYTES_MAX[kind]:
        return messages.protocol_violation("invalid message length", severity="FATAL")
    if length > bytes_max:
        message = f"message of {length} bytes is longer than the limit of {bytes_max} bytes"
        return SqlError("08P01", message, hint="Send the data in smaller statements, or with COPY.", severity="FATAL")
    return None


def _invalid_kind(kind: int) -> SqlError:
    return messages.protocol_violation(f"invalid frontend message type {kind}", severity="FATAL")


def _is_statement_reply(data: bytes) -> bool:
    """Check whether `data` is whole messages of the types in `_STATEMENT_REPLIES`."""
    position = 0
    while len(data) - position >= HEADER_BYTES:
        kind, length = _HEADER(data, position)
        if kind not in _STATEMENT_REPLIES or length < 4:
            return False
        position += 1 + length
    return position == len(data)
