"""Replies to the client: rows are sent with backpressure, and success is held back until the commit.

statement in an implicit transaction    tag in `held_reply` ──Sync──▶ COMMIT ──▶ the tag, or the error
COMMIT waiting for the journal          decided(None) ──▶ `reply`; decided(error) ──▶ `prefix`, then the error
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable, Iterator, Sequence
from functools import cache
from operator import length_hint
from typing import TYPE_CHECKING, Any, Protocol

from frontend.offload.tasks import TICK, WRITABLE, Signal
from frontend.services.plans.plan_cache import BoundedCache
from frontend.types import oids
from frontend.types.encodings import Recoder, binary_recoder, recoder_for
from frontend.types.registry import binary_encoder, text_encoder
from frontend.wire.codec import messages
from frontend.wire.codec.row_encoder import RowEncoder, compile_row_encoder

if TYPE_CHECKING:
    from frontend.errors import SqlError
    from frontend.evaluation.context import Context
    from frontend.offload.interfaces import WorkerLink
    from frontend.settings.settings import Settings
    from frontend.sql.plan.logical import Column
    from frontend.wire.session_contract import Connection

CHUNK_BYTES = 256 << 10
"""Rows are encoded and sent in chunks of this size, exceeded by at most one row."""

ENCODERS_MAX = 500

_CONTEXT_FREE_TEXT = (
    frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.XID, oids.CID, oids.BOOL, oids.JSON}) | oids.STRING_TYPES
)
_ASCII_TEXT = frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.XID, oids.CID, oids.BOOL, oids.VOID})


class CommandTags(dict[int, bytes]):
    """The CommandComplete messages of one command, by row count. Only those for small counts are kept."""

    def __init__(self, tag: str) -> None:
        self._tag = tag

    def __missing__(self, count: int) -> bytes:
        found = messages.command_complete(f"{self._tag} {count}")
        if count < 64:
            self[count] = found
        return found


command_tags = cache(CommandTags)


def command_complete(tag: str, count: int) -> bytes:
    """Return the CommandComplete message for a tag and row count."""
    return command_tags(tag)[count]


class Timer(Protocol):
    """The part of `frontend.session.protocol.statement_timer.StatementTimer` that the session's components use."""

    def begin(self, sql: str) -> None: ...
    def end(self) -> None: ...


class Replies:
    """The pending replies and row encoders of one session.

    Attributes:
        worker_side: In a forked worker that runs a statement of this session, the channel to the node; otherwise None.
        held_reply: The CommandComplete of a statement that Sync has yet to commit.
        reply: The messages to send when the pending COMMIT succeeds.
        prefix: The messages to send before an error that replaces the reply.
        repeat: How to retry the implicit transaction, as long as it is a single statement whose reply has not been sent
            (see `frontend.session.protocol.handlers`).
        timer: The session's statement timer, which is stopped when a COMMIT is answered.
    """

    __slots__ = (
        "_connection", "_context", "_encoders", "_settings", "held_reply", "prefix", "repeat", "reply", "timer",
        "worker_side",
    )  # fmt: skip

    def __init__(self, connection: Connection, settings: Settings, context: Context) -> None:
        self._connection = connection
        self._settings = settings
        self._context = context
        self._encoders: BoundedCache[Hashable, tuple[int, RowEncoder]] = BoundedCache(ENCODERS_MAX)
        self.worker_side: WorkerLink | None = None
        self.held_reply = b""
        self.reply = b""
        self.prefix = b""
        self.repeat: Any = None
        self.timer: Timer | None = None

    # ── success and failure ────────────────────────────────────────────────────────────────────────────────────────

    def release(self) -> None:
        """Send the held reply because a message other than Sync has arrived. The commit still happens at Sync."""
        self.repeat = None
        if self.held_reply:
            self._connection.send(self.held_reply)
            self.held_reply = b""

    def decided(self, error: SqlError | None) -> None:
        """Send the reply or the error for a COMMIT that has been decided. Hot path."""
        if error is None:
            self.prefix = b""
            if self.timer is not None:
                self.timer.end()
            self._connection.answer(self.reply)
        else:
            self._connection.resume(error)

    def take_prefix(self) -> bytes:
        """Return and clear the messages that must precede an error that replaces the reply."""
        prefix, self.prefix = self.prefix, b""
        return prefix

    # ── rows ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def encoder(self, columns: Sequence[Column], formats: tuple[int, ...], owner: Hashable) -> RowEncoder:
        """Return the row encoder for these columns and the current settings, cached by `owner` and `formats`."""
        key = (owner, formats)
        found = self._encoders.get(key)
        version = self._settings.version
        if found is not None and found[0] == version:
            return found[1]
        encode = _row_encoder(columns, formats, self._context)
        self._encoders.put(key, (version, encode))
        return encode

    def send_rows(self, encode: Callable[[Iterator[Any], int], bytes], rows: list[Any]) -> Generator[Signal]:
        """Send rows in chunks, waiting whenever the client is not reading. `rows` is empty afterward.

        Args:
            encode: (row iterator, bytes_max) → messages, like `frontend.wire.codec.row_encoder.RowEncoder`.
        """
        connection = self._connection
        waiting = iter(rows)
        while True:
            connection.send(encode(waiting, CHUNK_BYTES))
            if not length_hint(waiting):
                rows.clear()  # a stalled client then pins only the last chunk, not its source values
            yield TICK  # backpressure is only visible after an event loop iteration
            while connection.write_paused:
                yield WRITABLE
            if not rows:
                return


def _row_encoder(columns: Sequence[Column], formats: Sequence[int], context: Context) -> RowEncoder:
    """Build an encoder from rows to DataRow messages, using the current settings."""
    specification: list[tuple[int, int, Any]] = []
    recoder = recoder_for(context.get_setting("client_encoding"))
    for column, format_code in zip(columns, formats, strict=True):
        if format_code == 0:
            encoder = None if column.type in _CONTEXT_FREE_TEXT else text_encoder(column.type, context)
        else:
            encoder = binary_encoder(column.type, context)
        recode = None if recoder is None else _recoding(recoder, column.type, format_code)
        if recode is None:
            specification.append((column.type, format_code, encoder))
        else:
            specification.append((0, format_code, _before(encoder or text_encoder(column.type, context), recode)))
    return compile_row_encoder(specification)


def _recoding(recoder: Recoder, type_oid: int, format_code: int) -> Callable[[bytes], bytes] | None:
    """Return the function that converts a value from UTF-8 to the client encoding, or None if unneeded."""
    if format_code:
        return binary_recoder(type_oid, recoder.to_client)
    return None if type_oid in _ASCII_TEXT else recoder.to_client


def _before(encode: Callable[[Any], bytes], recode: Callable[[bytes], bytes]) -> Callable[[Any], bytes]:
    return lambda value: recode(encode(value))
