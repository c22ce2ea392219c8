"""COPY TO: encoders of text, csv and binary data into CopyData messages, without IO.

    encoder = make_encoder(options, ["aid", "bid"])
    encoder.begin() + encoder.rows([["1", None], …]) + encoder.finish()

Fields come as their types' output: str for text and csv, bytes for binary, None for NULL. Every row is one CopyData
message, as the protocol promises (drivers count on it); in binary the header travels with the first row, or with the
trailer when there is none, exactly as PostgreSQL cuts it.

HOT: `TextEncoder.columns`, which gets a batch of rows column by column: what has to be escaped is looked for once a column, and the
rows' lines are joined, counted and encoded together. About 0.7 µs a row of ten columns.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from struct import Struct
from typing import Protocol, TypeVar

from frontend.wire.codec.copy_options import BINARY_SIGNATURE, CopyOptions
from frontend.wire.codec.row_encoder import ALL

_FieldIn = TypeVar("_FieldIn", contravariant=True)

_INT16 = Struct("!h").pack
_INT32 = Struct("!i").pack
_HEADER = Struct("!cI").pack
_TRAILER = _INT16(-1)
_BINARY_HEADER = BINARY_SIGNATURE + _INT32(0) + _INT32(0)


class Encoder(Protocol[_FieldIn]):
    """What the three encoders have in common: parts of the stream, as joined CopyData messages."""

    def begin(self) -> bytes:
        """What precedes the rows."""

    def rows(self, rows: Iterable[Sequence[_FieldIn | None]], bytes_max: int = ALL) -> bytes:
        """A batch of rows; stops behind the one with which they exceed `bytes_max`. A caller that gives it gives an iterator, and goes on
        where it stands."""

    def finish(self) -> bytes:
        """What follows the rows (CopyDone is the caller's)."""


def make_text_encoder(options: CopyOptions, columns: Sequence[str]) -> Encoder[str]:
    """The encoder for resolved options of format text or csv."""
    return CsvEncoder(options, columns) if options.format == "csv" else TextEncoder(options, columns)


def _message(data: bytes) -> bytes:
    return _HEADER(b"d", len(data) + 4) + data


_SHORT = 4096
_HEADS = [_HEADER(b"d", length + 5).decode("latin-1") for length in range(_SHORT)]
"""Of CopyData messages with a line of so many bytes, without its end: each character is a byte."""

_ESCAPES = {"\\": "\\\\", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v"}


class TextEncoder:
    """COPY's own text format."""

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
        """The header line, if asked for."""
        return self.rows([self.columns]) if self.header else b""

    def rows(self, rows: Iterable[Sequence[str | None]], bytes_max: int = ALL) -> bytes:
        """See Encoder."""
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
                plain = False  # a NULL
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
        """A batch of rows, given as their columns.

        Args:
            plain: for each column whether nothing in it can have to be escaped.
        """
        special, table, null, delimiter = self._special, self._table, self.null, self.delimiter
        fields: list[Sequence[str]] = []
        is_ascii = null.isascii()
        for texts, is_plain in zip(columns, plain, strict=True):
            has_null = None in texts
            if is_plain and delimiter == "\t":
                fields.append([null if text is None else text for text in texts] if has_null else texts)  # type: ignore[arg-type]
                continue
            together = "".join([text for text in texts if text is not None] if has_null else texts)  # type: ignore[arg-type]
            is_ascii = is_ascii and together.isascii()
            if special(together) is not None or delimiter in together:
                fields.append([null if text is None else text.translate(table) for text in texts])
            else:
                fields.append([null if text is None else text for text in texts] if has_null else texts)  # type: ignore[arg-type]
        lines = list(map(delimiter.join, zip(*fields, strict=True)))
        if is_ascii:
            with suppress(IndexError):  # a long line
                return "".join([f"{_HEADS[len(line)]}{line}\n" for line in lines]).encode("latin-1")
        parts: list[bytes] = []
        for line in lines:
            data = line.encode()
            parts += (_HEADER(b"d", len(data) + 5), data, b"\n")
        return b"".join(parts)

    def finish(self) -> bytes:
        """Nothing: `\\.` is not part of protocol 3."""
        return b""


class CsvEncoder:
    """CSV: a field is quoted when it must be, or when FORCE_QUOTE names its column."""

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
        """The header line, if asked for; names are never forced into quotes."""
        if not self.header:
            return b""
        line = self.delimiter.join(self._field(name, False) for name in self.columns)
        return _message(line.encode() + b"\n")

    def rows(self, rows: Iterable[Sequence[str | None]], bytes_max: int = ALL) -> bytes:
        """See Encoder."""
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
        """Nothing."""
        return b""


class BinaryEncoder:
    """The binary format."""

    def __init__(self, columns: Sequence[str]) -> None:
        self._count = _INT16(len(columns))
        self._front = _BINARY_HEADER  # goes out with whatever comes first

    def begin(self) -> bytes:
        """Nothing by itself: the header shares a message with what follows."""
        return b""

    def rows(self, rows: Iterable[Sequence[bytes | None]], bytes_max: int = ALL) -> bytes:
        """See Encoder."""
        messages: list[bytes] = []
        for row in rows:
            parts = [self._front, self._count] if self._front else [self._count]
            self._front = b""
            for field in row:
                if field is None:
                    parts.append(b"\xff\xff\xff\xff")
                else:
                    parts.append(_INT32(len(field)))
                    parts.append(field)
            message = _message(b"".join(parts))
            messages.append(message)
            bytes_max -= len(message)
            if bytes_max < 0:
                break
        return b"".join(messages)

    def finish(self) -> bytes:
        """The trailer."""
        return _message(self._front + _TRAILER)
