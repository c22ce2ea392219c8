"""Encoders for COPY TO that turn rows into CopyData messages in text, CSV or binary format, without I/O.

    encoder = make_text_encoder(options, ["aid", "bid"])
    encoder.begin() + encoder.rows([["1", None], …]) + encoder.finish()

Fields are the results of their types' output functions: str for text and CSV, bytes for binary, and None for NULL.
Every row is one CopyData message, which the protocol guarantees and drivers rely on. In binary format the header shares
a message with the first row, or with the trailer if there are no rows, exactly as in PostgreSQL.

Hot path: `TextEncoder.columns_of` takes a batch of rows as columns. It searches for characters to escape once per
column, and joins, measures and encodes the lines together, at about 0.7 µs per row of ten columns.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from struct import Struct
from typing import Any, Protocol, TypeVar

from frontend.wire.codec.copy_options import BINARY_SIGNATURE, CopyOptions
from frontend.wire.codec.messages import copy_data
from frontend.wire.codec.row_encoder import ALL

_FieldIn = TypeVar("_FieldIn", contravariant=True)

_INT16 = Struct("!h").pack
_INT32 = Struct("!i").pack
_HEADER = Struct("!cI").pack
_TRAILER = _INT16(-1)
_BINARY_HEADER = BINARY_SIGNATURE + _INT32(0) + _INT32(0)


class Encoder(Protocol[_FieldIn]):
    """The interface of the text, CSV and binary encoders. Each method returns concatenated CopyData messages."""

    def begin(self) -> bytes:
        """Return the output that precedes the rows."""

    def rows(self, rows: Iterable[Sequence[_FieldIn | None]], bytes_max: int = ALL) -> bytes:
        """Encode rows, stopping after the row with which the output exceeds `bytes_max`.

        A caller that sets `bytes_max` must pass an iterator, and continues from where it stopped.
        """

    def finish(self) -> bytes:
        """Return the output that follows the rows. The caller sends CopyDone."""


def make_text_encoder(options: CopyOptions, columns: Sequence[str]) -> Encoder[str]:
    """Build the encoder for resolved options whose format is text or CSV."""
    return CsvEncoder(options, columns) if options.format == "csv" else TextEncoder(options, columns)


_SHORT = 4096
_HEADS = [_HEADER(b"d", length + 5).decode("latin-1") for length in range(_SHORT)]
"""CopyData headers, indexed by line length without the newline, as Latin-1 strings (one character per byte)."""

_ESCAPES = {"\\": "\\\\", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v"}


def _has_any(texts: Sequence[str | None], characters: Iterable[str]) -> bool:
    return any(map("".join(filter(None, texts)).__contains__, characters))


def _with_nulls(texts: Sequence[Any], null: str) -> Sequence[str]:
    if all(texts):
        return texts
    return [null if text is None else text for text in texts]


def _messages(columns: Sequence[Sequence[str]], delimiter: str) -> bytes:
    lines = [*map(delimiter.join, zip(*columns, strict=True))]
    if all(map(str.isascii, lines)):
        with suppress(IndexError):  # a line is too long for `_HEADS`
            return "".join([f"{_HEADS[len(line)]}{line}\n" for line in lines]).encode("latin-1")
    return b"".join([b"%b%b\n" % (_HEADER(b"d", len(data) + 5), data) for data in map(str.encode, lines)])


class TextEncoder:
    """An encoder for COPY's text format."""

    def __init__(self, options: CopyOptions, columns: Sequence[str]) -> None:
        assert options.delimiter is not None
        assert options.null is not None
        self.columns = columns
        self.delimiter = options.delimiter
        self.null = options.null
        self.header = options.header != "none"
        self._delimiters = max(len(columns) - 1, 0)
        self._table = str.maketrans({**_ESCAPES, self.delimiter: _ESCAPES.get(self.delimiter, "\\" + self.delimiter)})
        self._special = re.compile(r"[\\\x08-\x0d]" if self.delimiter != "\t" else r"[\\\x08\x0a-\x0d]").search

    def begin(self) -> bytes:
        """Return the header line if the options request one."""
        return self.rows([self.columns]) if self.header else b""

    def rows(self, rows: Iterable[Sequence[str | None]], bytes_max: int = ALL) -> bytes:
        delimiter, special, delimiters, table, null = (
            self.delimiter,
            self._special,
            self._delimiters,
            self._table,
            self.null,
        )
        parts: list[bytes] = []
        for row in rows:
            try:
                line = delimiter.join(row)  # type: ignore[arg-type]
                plain = special(line) is None and line.count(delimiter) == delimiters
            except TypeError:
                plain = False  # the row contains a NULL
            if not plain:
                line = delimiter.join([null if field is None else field.translate(table) for field in row])
            data = line.encode()
            size = len(data) + 5
            parts.append(_HEADER(b"d", size))
            parts.append(data)
            parts.append(b"\n")
            bytes_max -= size
            if bytes_max < 0:
                break
        return b"".join(parts)

    def columns_of(self, columns: Sequence[Sequence[str | None]], plain: Sequence[bool]) -> bytes:
        """Encode a batch of rows that is given as columns.

        Args:
            plain: For each column, whether its values are known never to need escaping.
        """
        table, null, special = self._table, self.null, [*_ESCAPES, self.delimiter]
        fields: list[Sequence[str]] = []
        for texts, is_plain in zip(columns, plain, strict=True):
            if not (is_plain and self.delimiter == "\t") and _has_any(texts, special):
                fields.append([null if text is None else text.translate(table) for text in texts])
            else:
                fields.append(_with_nulls(texts, null))
        return _messages(fields, self.delimiter)

    def finish(self) -> bytes:
        """Return no output: protocol 3 does not use the `\\.` end marker."""
        return b""


class CsvEncoder:
    """An encoder for CSV. A field is quoted when necessary or when FORCE_QUOTE names its column."""

    def __init__(self, options: CopyOptions, columns: Sequence[str]) -> None:
        assert options.delimiter is not None
        assert options.null is not None
        assert options.quote is not None
        assert options.escape is not None
        self.columns = columns
        self.delimiter = options.delimiter
        self.null = options.null
        self.quote = options.quote
        self.escape = options.escape
        self.header = options.header != "none"
        self._force_quote = options.force_quote
        self._special = re.compile(f"[{re.escape(self.delimiter)}{re.escape(self.quote)}\r\n]").search
        self._table = str.maketrans({self.quote: self.escape + self.quote, self.escape: self.escape * 2})

    def begin(self) -> bytes:
        """Return the header line if the options request one. FORCE_QUOTE does not apply to it."""
        if not self.header:
            return b""
        line = self.delimiter.join(self._field(name, False) for name in self.columns)
        return copy_data(line.encode() + b"\n")

    def rows(self, rows: Iterable[Sequence[str | None]], bytes_max: int = ALL) -> bytes:
        parts: list[bytes] = []
        force, null, delimiter, field_text = self._force_quote, self.null, self.delimiter, self._field
        for row in rows:
            line = delimiter.join(
                [null if field is None else field_text(field, index in force) for index, field in enumerate(row)]
            )
            data = line.encode()
            size = len(data) + 5
            parts.append(_HEADER(b"d", size))
            parts.append(data)
            parts.append(b"\n")
            bytes_max -= size
            if bytes_max < 0:
                break
        return b"".join(parts)

    def columns_of(self, columns: Sequence[Sequence[str | None]], plain: Sequence[bool]) -> bytes:
        """Encode a batch of rows that is given as columns. Any type may need quotes, so `plain` is ignored."""
        null, force, special = self.null, self._force_quote, [self.delimiter, self.quote, *"\r\n\\"]
        fields: list[Sequence[str]] = []
        for place, texts in enumerate(columns):
            if place in force or null in texts or _has_any(texts, special):
                fields.append([null if text is None else self._field(text, place in force) for text in texts])
            else:
                fields.append(_with_nulls(texts, null))
        return _messages(fields, self.delimiter)

    def _field(self, field: str, force: bool) -> str:
        # A lone \. in the only column would read as the end of the data.
        if (
            force
            or field == self.null
            or self._special(field) is not None
            or (field == "\\." and len(self.columns) == 1)
        ):
            return self.quote + field.translate(self._table) + self.quote
        return field

    def finish(self) -> bytes:
        """Return no output: CSV has no trailer."""
        return b""


class BinaryEncoder:
    """An encoder for COPY's binary format."""

    def __init__(self, columns: Sequence[str]) -> None:
        self._count = _INT16(len(columns))
        self._pending_header = _BINARY_HEADER  # prepended to the first message

    def begin(self) -> bytes:
        """Return no output: the header is sent with the first row or the trailer."""
        return b""

    def rows(self, rows: Iterable[Sequence[bytes | None]], bytes_max: int = ALL) -> bytes:
        messages: list[bytes] = []
        for row in rows:
            parts = [self._pending_header, self._count] if self._pending_header else [self._count]
            self._pending_header = b""
            for field in row:
                if field is None:
                    parts.append(b"\xff\xff\xff\xff")
                else:
                    parts.append(_INT32(len(field)))
                    parts.append(field)
            message = copy_data(b"".join(parts))
            messages.append(message)
            bytes_max -= len(message)
            if bytes_max < 0:
                break
        return b"".join(messages)

    def finish(self) -> bytes:
        """Return the trailer, preceded by the header if there were no rows."""
        return copy_data(self._pending_header + _TRAILER)
