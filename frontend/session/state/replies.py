"""What the client is told, and when: rows as fast as it reads them, and success never before the COMMIT.

a statement of an implicit transaction      hold(tag) ──Sync──▶ COMMIT ──▶ the tag, or the error
a COMMIT that waits for the journal         reply ──▶ decided(None) ──▶ the reply; decided(error) ──▶ `prefix`, the error
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable, Iterator, Sequence
from operator import length_hint
from typing import TYPE_CHECKING, Any, Protocol

from frontend.gateway.plan_cache import BoundedCache
from frontend.offload.tasks import TICK, WRITABLE, Signal
from frontend.types import oids
from frontend.types.encodings import Recoder, binary_recoder, recoder_for
from frontend.types.registry import binary_encoder, text_encoder
from frontend.wire.codec import messages
from frontend.wire.codec.row_encoder import RowEncoder, compile_row_encoder

if TYPE_CHECKING:
    from frontend.errors import SqlError
    from frontend.evaluation.context import Context
    from frontend.offload.interfaces import Away
    from frontend.settings.settings import Settings
    from frontend.sql.plan.logical import Column
    from frontend.wire.session_contract import Connection

PIECE_BYTES = 256 << 10
"""Long rows are encoded and sent in pieces of this size, or one row longer."""

ENCODERS_MAX = 500

_CONTEXT_FREE_TEXT = (
    frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.XID, oids.CID, oids.BOOL, oids.JSON}) | oids.STRING_TYPES
)
_ASCII_TEXT = frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.XID, oids.CID, oids.BOOL, oids.VOID})
_TAGS: dict[tuple[str, int], bytes] = {}


def command_complete(tag: str, count: int) -> bytes:
    """CommandComplete with a row count, from a table for small counts."""
    found = _TAGS.get((tag, count))
    if found is None:
        found = messages.command_complete(f"{tag} {count}")
        if count < 64:
            _TAGS[tag, count] = found
    return found


class Timer(Protocol):
    """What a session's parts ask of its `frontend.session.protocol.statement_timer.StatementTimer`."""

    def begin(self) -> None: ...
    def end(self) -> None: ...
    def runs_of(self, sql: str) -> list[float]: ...


class Replies:
    """Of one session.

    Attributes:
        away: in a copy of the node, which runs a statement of this session: where the answer goes.
        untold: CommandComplete of a statement whose COMMIT Sync will make.
        reply: what follows when the COMMIT under way is decided.
        prefix: what the client is told before an error that comes instead of the reply.
        repeat: how to run again what the implicit transaction has done, as long as that is one statement that nobody has heard of
            (`frontend.session.protocol.handlers`).
        timer: the session's, which has to know when a COMMIT is answered.
    """

    __slots__ = ("_connection", "_context", "_encoders", "_settings", "away", "prefix", "repeat", "reply", "timer", "untold")  # fmt: skip

    def __init__(self, connection: Connection, settings: Settings, context: Context) -> None:
        self._connection = connection
        self._settings = settings
        self._context = context
        self._encoders: BoundedCache[Hashable, tuple[int, RowEncoder]] = BoundedCache(ENCODERS_MAX)
        self.away: Away | None = None
        self.untold = b""
        self.reply = b""
        self.prefix = b""
        self.repeat: Any = None
        self.timer: Timer | None = None

    # ── success and failure ────────────────────────────────────────────────────────────────────────────────────────

    def release(self) -> None:
        """Another message than Sync follows: the statement's success is told now, its COMMIT comes at Sync."""
        self.repeat = None
        if self.untold:
            self._connection.send(self.untold)
            self.untold = b""

    def decided(self, error: SqlError | None) -> None:
        """The COMMIT that the client waits for is decided. HOT."""
        if error is None:
            self.prefix = b""
            if self.timer is not None:
                self.timer.end()
            self._connection.answer(self.reply)
        else:
            self._connection.resume(error)

    def instead_of_error(self) -> bytes:
        """What the client must be told before the error that has come instead of the reply; asked once."""
        prefix, self.prefix = self.prefix, b""
        return prefix

    # ── rows ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def encoder(self, columns: Sequence[Column], formats: tuple[int, ...], owner: Hashable) -> RowEncoder:
        """The row encoder for these columns under the session's settings, remembered by `owner`."""
        key = (owner, formats)
        found = self._encoders.get(key)
        version = self._settings.version
        if found is not None and found[0] == version:
            return found[1]
        encode = _row_encoder(columns, formats, self._context)
        self._encoders.put(key, (version, encode))
        return encode

    def send_rows(
        self, encode: Callable[[Iterator[Any], int], bytes], rows: list[Any]
    ) -> Generator[Signal, None, None]:
        """Send rows as fast as the client reads them, a piece at a time; `rows` is empty afterwards.

        Args:
            encode: (iterator over rows, bytes_max) → messages, as `frontend.wire.codec.row_encoder.RowEncoder`.
        """
        connection = self._connection
        waiting = iter(rows)
        while True:
            connection.send(encode(waiting, PIECE_BYTES))
            if not length_hint(waiting):
                rows.clear()  # a client that does not read holds what was sent last, not the values that it was made from
            yield TICK  # only after a turn of the event loop it is known whether the client takes it
            while connection.write_paused:
                yield WRITABLE
            if not rows:
                return


def _row_encoder(columns: Sequence[Column], formats: Sequence[int], context: Context) -> RowEncoder:
    """Rows to DataRow messages, for the settings of this moment."""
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
    """What makes a value in UTF-8 one for a client of another character set; None where nothing has to."""
    if format_code:
        return binary_recoder(type_oid, recoder.to_client)
    return None if type_oid in _ASCII_TEXT else recoder.to_client


def _before(encode: Callable[[Any], bytes], recode: Callable[[bytes], bytes]) -> Callable[[Any], bytes]:
    return lambda value: recode(encode(value))
