"""Incremental decoders for COPY FROM in text and CSV format, without I/O. The binary decoder is in copy_binary.py.

    decoder = make_decoder(options, ["aid", "bid"])
    for chunk in arriving:  rows = decoder.feed(chunk)          rows: lists of one field per column
    rows = decoder.finish()

Chunks may be split at any byte. A field is a str (text, CSV) or bytes (binary); None is NULL, and `COPY_DEFAULT`
represents the column's default. Fields are not converted to their types here. When a conversion fails, `error_context`
provides PostgreSQL's CONTEXT line with the line number. Input after the end-of-data marker (`\\.`) is ignored.

For speed, the text decoder decodes all complete lines to str in one call, splits them into fields in another, and
returns the fields as columns (`ColumnRows`). It examines lines individually only if the chunk has a backslash that is
not part of a NULL marker, and only lines with a backslash take the slow path. A line longer than a chunk is buffered as
a list of chunks to avoid repeated copying.

Hot path: `TextDecoder.feed` decodes more than 2 million pgbench_accounts rows per second. CSV without quotes is equally
fast, and CSV with quotes reaches about 0.3 million rows per second (tests/frontend/wire/bench_wire.py).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from enum import Enum
from typing import Any, Final, Protocol, TypeVar, overload

from frontend.errors import SqlError, invalid_encoding
from frontend.types.characters import decode_utf8
from frontend.wire.codec.copy_binary import BinaryDecoder
from frontend.wire.codec.copy_options import LINE_BYTES_MAX, CopyOptions, bad_data, extra_data, missing_column

CONTEXT_CHARACTERS_MAX = 100
"""Length to which PostgreSQL truncates the data that it quotes in CONTEXT."""


class CopyMarker(Enum):
    """Special values of a decoded COPY field. `DEFAULT` requests the column's default value."""

    DEFAULT = "default"


COPY_DEFAULT: Final = CopyMarker.DEFAULT

Field = str | bytes | CopyMarker | None
Row = Sequence[Field]
_Place = tuple[int, str]
"""A row's line number and text."""
_TextRow = Sequence[str | CopyMarker | None]
_Row = TypeVar("_Row", bound=Row, covariant=True)


class ColumnRows(Sequence[_TextRow]):
    """A sequence of rows that is stored column by column.

    Args:
        columns: The values of each column; there must be at least one column.
    """

    def __init__(self, columns: list[list[str | None]]) -> None:
        self.columns = columns

    def __len__(self) -> int:
        return len(self.columns[0])

    @overload
    def __getitem__(self, place: int) -> _TextRow: ...
    @overload
    def __getitem__(self, place: slice) -> ColumnRows: ...
    def __getitem__(self, place: int | slice) -> _TextRow | ColumnRows:
        if isinstance(place, slice):
            return ColumnRows([column[place] for column in self.columns])
        return [column[place] for column in self.columns]


class Decoder(Protocol[_Row]):
    """The interface of the text, CSV and binary decoders."""

    def feed(self, data: bytes) -> Sequence[_Row]:
        """Return the rows that this chunk completes. Raises SqlError 22P04 or 22021 for invalid data."""

    def finish(self) -> Sequence[_Row]:
        """Signal the end of the data and return any remaining rows."""

    def error_context(
        self,
        table: str,
        row: int | None = None,
        column: str | None = None,
        value: object = None,
        *,
        quoted: bool = False,
    ) -> str:
        """Return the CONTEXT line for an error.

        Args:
            row: Index into the most recently returned batch, or None for an error raised by the decoder itself.
            quoted: Whether to include the text of the row if no column is given.
        """


def make_decoder(options: CopyOptions, columns: Sequence[str], without_default: Collection[str] = ()) -> Decoder[Row]:
    """Build the decoder for resolved options and the names of the copied columns.

    Args:
        without_default: Columns that have no default, in which a DEFAULT marker is an error.
    """
    if options.format == "binary":
        return BinaryDecoder(columns)
    kind = CsvDecoder if options.format == "csv" else TextDecoder
    return kind(options, columns, without_default)


class _LineDecoder:
    """Base class that splits chunks into records and handles the header, the end marker and line numbers."""

    cr_error: tuple[str, str]
    newline_error: tuple[str, str]

    def __init__(self, options: CopyOptions, columns: Sequence[str], without_default: Collection[str]) -> None:
        assert options.delimiter is not None
        assert options.null is not None
        self.columns = list(columns)
        self.delimiter = options.delimiter
        self.null = options.null
        self._without_default = without_default
        self._options_default = options.default
        # The DEFAULT marker is not recognized in the header line.
        self.default = options.default if options.header == "none" else None
        self.finished = False
        self._header = options.header
        self._end_of_line = ""  # detected from the first line: "\n", "\r\n" or "\r"
        self._chunks: list[bytes] = []  # an incomplete line
        self._chunk_bytes = 0
        self._retry_bytes = 0  # retry an incomplete multi-line record only once the buffer has doubled
        self._first_line = 1
        self._lines_before = 0  # physical lines before the batch
        # One per row of the batch. With None, the rows are the lines of `_plain_text`, numbered from `_first_line`.
        self._places: list[_Place] | None = None
        self._plain_text = ""
        # (number, or 0 for the current incomplete line; text, or None if its end could not be determined)
        self._failed_line: tuple[int, str | None] = 0, None

    def error_context(
        self,
        table: str,
        row: int | None = None,
        column: str | None = None,
        value: object = None,
        *,
        quoted: bool = False,
    ) -> str:
        if row is None:
            number, text = self._failed_line
            number = number or self._lines_before + sum([piece.count(b"\n") for piece in self._chunks]) + 1
            return f"COPY {table}, line {number}" + ("" if text is None else f': "{_shortened(text)}"')
        number, line = self._places_of(row + 1)[row]
        context = f"COPY {table}, line {number}"
        if column is None:
            return f'{context}: "{_shortened(line)}"' if quoted else context
        return f"{context}, column {column}: " + ("null input" if value is None else f'"{_shortened(str(value))}"')

    def feed(self, data: bytes) -> Sequence[_TextRow]:
        if self.finished or not data:
            return []
        if not self._end_of_line:
            return self._feed_first(data)
        terminator = b"\r" if self._end_of_line == "\r" else b"\n"
        cut = data.rfind(terminator)
        if cut < 0 or self._chunk_bytes + len(data) < self._retry_bytes:
            self._keep(data)
            return []
        self._retry_bytes = 0
        complete = self._take_chunks(data[:cut])
        if cut + 1 < len(data):
            self._keep(data[cut + 1 :])
        return self._lines(complete)

    def finish(self) -> list[_TextRow]:
        rows = [] if self.finished else self._last_rows()
        self.finished = True
        if self._header == "match":  # empty input counts as an empty header
            self._check_header(self._fields("", 1), "")
        return rows

    def _fields(self, line: str, number: int) -> _TextRow:
        raise NotImplementedError

    def _last_rows(self) -> list[_TextRow]:
        rest = self._take_chunks()
        if not self._end_of_line:
            # The input has at most one line; a trailing CR is its terminator.
            self._end_of_line = "\r" if rest.endswith(b"\r") else "\n"
        rows: list[_TextRow] = []
        places: list[_Place] = []
        if rest.endswith(b"\r" if self._end_of_line == "\r" else b"\n"):
            rows = list(self._lines(rest[:-1]))
            places = self._places_of(len(rows))
            rest = self._take_chunks()
        if rest and not self.finished:
            more = self._lines(rest, last=True)
            places += self._places_of(len(more))
            rows += more
        self._places = places
        return rows

    def _take_chunks(self, *more: bytes) -> bytes:
        joined = b"".join((*self._chunks, *more))
        self._chunks.clear()
        self._chunk_bytes = 0
        return joined

    def _places_of(self, row_count: int) -> list[_Place]:
        """Return (line number, text) for at least the first `row_count` rows of the batch."""
        if self._places is not None:
            return self._places
        return list(enumerate(self._plain_text.split("\n", row_count)[:row_count], self._first_line))

    def _feed_first(self, data: bytes) -> Sequence[_TextRow]:
        """Buffer input until the first line terminator shows the newline style, then decode it."""
        after_return = bool(self._chunks) and self._chunks[-1].endswith(b"\r")
        if b"\n" not in data and b"\r" not in data and not after_return:
            self._keep(data)
            return []
        joined = self._take_chunks(data)
        position = self._first_end_of_line(joined)
        if position < 0 or (joined[position] == 13 and position + 1 == len(joined)):
            self._keep(joined)
            return []
        if joined[position] == 10:
            self._end_of_line = "\n"
        else:
            self._end_of_line = "\r\n" if joined[position + 1] == 10 else "\r"
        return self.feed(joined)

    def _first_end_of_line(self, data: bytes) -> int:
        raise NotImplementedError

    def _keep(self, data: bytes) -> None:
        self._chunks.append(data)
        self._chunk_bytes += len(data)
        if self._chunk_bytes > LINE_BYTES_MAX:
            raise SqlError("54000", f"a line of the COPY data is longer than {LINE_BYTES_MAX} bytes")

    def _push_back(self, text: str) -> None:
        """Push back an incomplete multi-line record from the end of the batch, ahead of the buffered input."""
        self._keep(text.encode() + self._take_chunks())
        self._retry_bytes = 2 * self._chunk_bytes

    def _lines(self, complete: bytes, last: bool = False) -> Sequence[_TextRow]:
        """Decode complete lines into rows. The last line is passed without its terminator."""
        try:
            text = complete.decode()
        except UnicodeDecodeError as error:
            self._failed_line = (self._lines_before + complete.count(b"\n", 0, error.start) + 1, None)
            raise invalid_encoding(complete, error.start) from None
        if "\0" in text:
            self._failed_line = (self._lines_before + text.count("\n", 0, text.index("\0")) + 1, None)
            raise invalid_encoding(b"\0", 0)
        self._places = None
        self._plain_text = text
        self._first_line = self._lines_before + 1
        return self._records(text, last)

    def _records(self, text: str, last: bool) -> Sequence[_TextRow]:
        raise NotImplementedError

    def _columns_of(self, text: str, special: str) -> ColumnRows | None:
        """Split lines that have the character `special` only in NULL markers into columns, without per-row work.

        Return None if the text needs any other handling.
        """
        width, delimiter, null = len(self.columns), self.delimiter, self.null
        if not width or self._header != "none" or self._end_of_line != "\n" or self.default is not None or "\r" in text:
            return None
        specials = text.count(special) if special in text else 0
        if specials and (special, null) != ("\\", "\\N"):
            return None
        # Surrounding each newline with delimiters makes it a field of its own, at the same index in every row.
        spread = text.replace("\n", f"{delimiter}\n{delimiter}")
        newlines = (len(spread) - len(text)) // 2
        fields: list[Any] = spread.split(delimiter)
        if len(fields) != newlines * (width + 1) + width or fields[width :: width + 1].count("\n") != newlines:
            return None
        columns = [fields[place :: width + 1] for place in range(width)]
        if specials or special not in null:
            counts = [column.count(null) for column in columns]
            if specials and sum(counts) != specials:
                return None
            for place, count in enumerate(counts):
                if count:
                    columns[place] = [None if field == null else field for field in columns[place]]
        self._lines_before += newlines + 1
        return ColumnRows(columns)

    def _fail_at(self, number: int, line: str | None, error: SqlError) -> SqlError:
        self._failed_line = (number, line)
        return error

    def _check_header(self, fields: _TextRow, line: str) -> None:
        """Consume the header line. With HEADER MATCH, compare it with the column names as PostgreSQL does."""
        if self._header == "match":
            if len(fields) != len(self.columns):
                message = f"wrong number of fields in header line: got {len(fields)}, expected {len(self.columns)}"
                raise self._fail_at(1, line, bad_data(message))
            for number, (field, name) in enumerate(zip(fields, self.columns, strict=True), 1):
                if field != name:
                    got = f'null value ("{self.null}")' if field is None else f'"{field}"'
                    message = f'column name mismatch in header line field {number}: got {got}, expected "{name}"'
                    raise self._fail_at(1, line, bad_data(message))
        self._header = "none"
        self.default = self._options_default

    def _check_markers(self, fields: _TextRow, number: int, line: str) -> None:
        """Raise 22P04 for a DEFAULT marker in a column that has no default."""
        if COPY_DEFAULT not in fields:
            return
        for name, field in zip(self.columns, fields, strict=True):
            if field is COPY_DEFAULT and name in self._without_default:
                error = bad_data("unexpected default marker in COPY data")
                error.detail = f'Column "{name}" has no default value.'
                raise self._fail_at(number, line, error)

    def _check_count(self, count: int, number: int, line: str) -> None:
        expected = len(self.columns)
        if count > expected:
            raise self._fail_at(number, line, extra_data())
        if count < expected:
            raise self._fail_at(number, line, missing_column(self.columns, count))


def _shortened(text: str) -> str:
    return text if len(text) <= CONTEXT_CHARACTERS_MAX else text[:CONTEXT_CHARACTERS_MAX] + "..."


# --- text ---------------------------------------------------------------------------------------------------------

_ESCAPE = re.compile(rb"\\([0-7]{1,3}|x[0-9A-Fa-f]{1,2}|[\s\S]|\Z)")
_LETTERS = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}
_MARK_OR_LINE_END = re.compile(r"\\([\s\S])|([\r\n])")
_BACKSLASH = ord("\\")


def _unescape_one(match: re.Match[bytes]) -> bytes:
    escaped = match[1]
    if escaped[0:1].isdigit() and escaped < b"8":
        return bytes((int(escaped, 8) & 0xFF,))
    if len(escaped) > 1:
        return bytes((int(escaped[1:], 16),))
    return _LETTERS.get(escaped, escaped)


def _unescape(field: str) -> str:
    return decode_utf8(_ESCAPE.sub(_unescape_one, field.encode()))


class TextDecoder(_LineDecoder):
    """A decoder for COPY's text format."""

    cr_error = ("literal carriage return found in data", 'Use "\\r" to represent carriage return.')
    newline_error = ("literal newline found in data", 'Use "\\n" to represent newline.')

    def __init__(self, options: CopyOptions, columns: Sequence[str], without_default: Collection[str]) -> None:
        super().__init__(options, columns, without_default)
        # Markers without a backslash can also occur on the fast path.
        self._plain_markers = {
            marker: value
            for marker, value in ((self.null, None), (options.default, COPY_DEFAULT))
            if marker is not None and "\\" not in marker
        }

    def _first_end_of_line(self, data: bytes) -> int:
        """Return the offset of the first unescaped line terminator, or -1.

        A terminator after an odd number of backslashes is data. Only `find` is fast enough for a 64 MB line.
        """
        newline, cr = data.find(b"\n"), data.find(b"\r")
        while newline >= 0 or cr >= 0:
            position = min(place for place in (newline, cr) if place >= 0)
            start = position
            while start and data[start - 1] == _BACKSLASH:
                start -= 1
            if (position - start) % 2 == 0:
                return position
            if position == newline:
                newline = data.find(b"\n", position + 1)
            else:
                cr = data.find(b"\r", position + 1)
        return -1

    def _records(self, text: str, last: bool) -> Sequence[_TextRow]:
        found = self._columns_of(text, "\\")
        if found is not None:
            return found
        if "\\" in text or self._header != "none" or self._end_of_line != "\n" or "\r" in text:
            return self._careful_records(text, last)
        delimiter = self.delimiter
        lines = text.split("\n")
        rows: list[_TextRow] = [line.split(delimiter) for line in lines]
        if set(map(len, rows)) != {len(self.columns)}:
            rows = [self._plain_row(line, self._first_line + index) for index, line in enumerate(lines)]
        elif self._plain_markers:
            rows = [self._with_markers(row) for row in rows]
            if self.default is not None:
                for number, (row, line) in enumerate(zip(rows, lines, strict=True), self._first_line):
                    self._check_markers(row, number, line)
        self._lines_before += len(rows)
        return rows

    def _plain_row(self, line: str, number: int) -> _TextRow:
        fields: _TextRow = line.split(self.delimiter) if self.columns or line else []
        self._check_count(len(fields), number, line)
        if not self._plain_markers:
            return fields
        fields = self._with_markers(fields)
        self._check_markers(fields, number, line)
        return fields

    def _with_markers(self, fields: _TextRow) -> _TextRow:
        markers = self._plain_markers
        return [markers.get(field, field) for field in fields]  # type: ignore[arg-type]

    def _careful_records(self, text: str, last: bool) -> list[_TextRow]:
        """Decode line by line, handling escapes, the header, and line terminators other than newline."""
        rows: list[_TextRow] = []
        places: list[_Place] = []
        end_of_line = self._end_of_line
        if end_of_line == "\r\n" and not last:
            # The batch was split at an LF. Without a preceding CR, that LF is a stray one.
            text = text[:-1] if text.endswith("\r") else text + "\n"
        pending: str | None = None
        pieces = text.split(end_of_line)
        unterminated = len(pieces) - 1 if last else -1
        for index, piece in enumerate(pieces):
            line = piece if pending is None else pending + end_of_line + piece
            if piece.endswith("\\") and _ends_escaping(line):
                pending = line
                continue
            pending = None
            if index == unterminated and not line:
                break
            if self._take(line, rows, places, index == unterminated):
                return rows
        if pending is not None:
            if last:
                self._take(pending, rows, places, True)
            else:
                self._push_back(pending + end_of_line)
        self._places = places
        return rows

    def _check_line_end(self, line: str, number: int, last: bool) -> int:
        """Return the offset of the end-of-data marker in the line, or -1.

        Raise 22P04 for a marker that is not at the end of the line, and for a stray line terminator.
        """
        for found in _MARK_OR_LINE_END.finditer(line):
            if found[2]:
                message, hint = self.cr_error if found[2] == "\r" else self.newline_error
                raise self._fail_at(number, None, bad_data(message, hint=hint))
            if found[1] == ".":
                after = line[found.end() :]
                if not after and not last:
                    return found.start()
                style = after[:1] in ("\r", "\n") and not (self._end_of_line == "\r\n" and re.match("\r[^\r]", after))
                what = "does not match previous newline style" if style else "corrupt"
                raise self._fail_at(number, None, bad_data(f"end-of-copy marker {what}"))
        return -1

    def _take(self, line: str, rows: list[_TextRow], places: list[_Place], last: bool) -> bool:
        """Append the row for one line, and return True if the line has the end-of-data marker."""
        self._lines_before += 1
        number = self._lines_before
        ended = False
        if "\\." in line or "\r" in line or "\n" in line:
            mark = self._check_line_end(line, number, last)
            if mark >= 0:
                self.finished = ended = True
                self._places = places
                line = line[:mark]
                if not line:
                    return True
        if self._header != "none":
            self._check_header(self._fields(line, number) if self._header == "match" else [], line)
            return ended
        if "\\" in line:
            fields = self._fields(line, number)
            self._check_count(len(fields), number, line)
            self._check_markers(fields, number, line)
        else:
            fields = self._plain_row(line, number)
        rows.append(fields)
        places.append((number, line))
        return ended

    def _fields(self, line: str, number: int) -> _TextRow:
        raw = line.split(self.delimiter) if self.columns or line else []
        if "\\" in line:
            raw = self._rejoined(raw)
            if _ends_escaping(line):  # at the end of input, PostgreSQL drops the backslash before matching markers
                raw[-1] = raw[-1][:-1]
        fields: list[str | CopyMarker | None] = []
        for field in raw:
            if field == self.null:
                fields.append(None)
            elif field == self.default:
                fields.append(COPY_DEFAULT)
            elif "\\" in field:
                try:
                    fields.append(_unescape(field))
                except SqlError as error:
                    raise self._fail_at(number, line, error) from None
            else:
                fields.append(field)
        return fields

    def _rejoined(self, raw: list[str]) -> list[str]:
        """Rejoin fields that were split at an escaped delimiter."""
        result: list[str] = []
        pending: str | None = None
        for piece in raw:
            field = piece if pending is None else pending + self.delimiter + piece
            if piece.endswith("\\") and _ends_escaping(field):
                pending = field
            else:
                result.append(field)
                pending = None
        if pending is not None:
            result.append(pending)
        return result


def _ends_escaping(text: str) -> bool:
    """Check whether `text` ends in an odd number of backslashes, which escapes the next character."""
    return (len(text) - len(text.rstrip("\\"))) % 2 == 1


# --- csv ----------------------------------------------------------------------------------------------------------


class CsvDecoder(_LineDecoder):
    """A decoder for PostgreSQL's CSV: quotes may open and close anywhere in a field; only unquoted text can be NULL."""

    cr_error = (
        "unquoted carriage return found in data",
        "Use quoted CSV field to represent carriage return.",
    )
    newline_error = ("unquoted newline found in data", "Use quoted CSV field to represent newline.")

    def __init__(self, options: CopyOptions, columns: Sequence[str], without_default: Collection[str]) -> None:
        super().__init__(options, columns, without_default)
        assert options.quote is not None
        assert options.escape is not None
        self.quote = options.quote
        self.escape = options.escape
        self._force_not_null = options.force_not_null
        self._force_null = options.force_null
        quote, escape = re.escape(self.quote), re.escape(self.escape)
        self._outside = re.compile(f"[{re.escape(self.delimiter)}{quote}]").search
        self._inside = re.compile(f"[{quote}{escape}]").search
        # Matches a quoted section, closed or unterminated.
        if self.quote == self.escape:
            section = f"{quote}(?:[^{quote}])*({quote}|\\Z)"
        else:
            section = f"{quote}(?:[^{quote}{escape}]|{escape}[{quote}{escape}]|{escape})*?({quote}|\\Z)"
        self._section = re.compile(section)
        self._end_of_line_search = re.compile(f"{section}|([\r\n])".encode())

    def _first_end_of_line(self, data: bytes) -> int:
        return next((found.start() for found in self._end_of_line_search.finditer(data) if found[2]), -1)

    def _records(self, text: str, last: bool) -> Sequence[_TextRow]:
        plain = self.quote not in text and self._header == "none" and "\\." not in text
        if plain and self._end_of_line == "\n" and "\r" not in text and not self._force_null | self._force_not_null:
            return self._columns_of(text, self.quote) or self._plain_records(text)
        rows: list[_TextRow] = []
        places: list[_Place] = []
        end_of_line = "\r" if self._end_of_line == "\r" else "\n"
        pending: list[str] = []
        quotes_open = False
        for piece in text.split(end_of_line):
            pending.append(piece)
            if self.quote in piece and self._toggles(piece, quotes_open):
                quotes_open = not quotes_open
            if quotes_open:
                continue
            line = piece if len(pending) == 1 else end_of_line.join(pending)
            if self._take(line, rows, places, last):
                return rows
            pending.clear()
        if pending:
            line = end_of_line.join(pending)
            if last:
                self._take(line, rows, places, last)
            else:
                self._push_back(line + end_of_line)
        self._places = places
        return rows

    def _plain_records(self, text: str) -> list[_TextRow]:
        lines = text.split("\n")
        rows: list[_TextRow] = []
        delimiter, null, default, count = self.delimiter, self.null, self.default, len(self.columns)
        for index, line in enumerate(lines):
            fields: _TextRow = line.split(delimiter) if count or line else []
            if len(fields) != count:
                self._check_count(len(fields), self._first_line + index, line)
            if null in fields:
                fields = [None if field == null else field for field in fields]
            if default is not None and default in fields:
                fields = [COPY_DEFAULT if field == default else field for field in fields]
                self._check_markers(fields, self._first_line + index, line)
            rows.append(fields)
        self._lines_before += len(lines)
        return rows

    def _toggles(self, part: str, quotes_open: bool) -> bool:
        """Check whether this part of a record changes the state between quoted and unquoted."""
        if self.quote == self.escape:
            return part.count(self.quote) % 2 == 1
        state = quotes_open
        escaped = False
        for character in part:
            if state and character == self.escape:
                escaped = not escaped
            if character == self.quote and not escaped:
                state = not state
            if character != self.escape:
                escaped = False
        return state != quotes_open

    def _take(self, line: str, rows: list[_TextRow], places: list[_Place], last: bool) -> bool:
        """Append the row for one record, and return True if the record is the end-of-data marker."""
        ends_with_cr = self._end_of_line == "\r\n" and line.endswith("\r")
        content = line[:-1] if ends_with_cr else line
        # Quoted line terminators count as lines, except in the first record, as in PostgreSQL.
        terminator = "\n" if self._end_of_line == "\n" else "\r"
        inside = content.count(terminator) if self._lines_before else 0
        self._lines_before += 1 + inside
        number = self._lines_before
        if self._end_of_line == "\r\n" and not ends_with_cr and not last:
            raise self._fail_at(number, None, bad_data(self.newline_error[0], hint=self.newline_error[1]))
        line = content
        if line == "\\." and not last:
            self.finished = True
            self._places = places
            return True
        for character, (message, hint) in (("\r", self.cr_error), ("\n", self.newline_error)):
            if character in line and character in self._section.sub("", line):
                raise self._fail_at(number, None, bad_data(message, hint=hint))
        if self._header != "none":
            self._check_header(self._fields(line, number) if self._header == "match" else [], line)
            return False
        fields = self._fields(line, number)
        self._check_count(len(fields), number, line)
        self._check_markers(fields, number, line)
        if self._force_not_null or self._force_null:
            fields = self._forced(fields)
        rows.append(fields)
        places.append((number, line))
        return False

    def _forced(self, fields: _TextRow) -> _TextRow:
        result = list(fields)
        for index, field in enumerate(fields):
            if field is None and index in self._force_not_null:
                result[index] = self.null
            elif field == self.null and index in self._force_null:
                result[index] = None
        return result

    def _marked(self, field: str) -> str | CopyMarker | None:
        if field == self.null:
            return None
        return COPY_DEFAULT if field == self.default else field

    def _fields(self, line: str, number: int) -> _TextRow:
        """Split a CSV record into its fields. Raise 22P04 if a quote is not closed."""
        if not self.columns and not line:
            return []
        if self.quote not in line:
            return [self._marked(field) for field in line.split(self.delimiter)]

        # Each round of the outer loop reads one field. As in PostgreSQL, quoted and unquoted sections may alternate
        # within a field: a"b,c"d is the value ab,cd.
        fields: list[str | CopyMarker | None] = []
        position = 0
        size = len(line)
        quote, escape, delimiter = self.quote, self.escape, self.delimiter
        while True:
            parts: list[str] = []
            quoted = False
            more = False
            while True:
                # Unquoted text ends at the end of the record, at a delimiter, or at an opening quote.
                found = self._outside(line, position)
                if found is None:
                    parts.append(line[position:])
                    break
                parts.append(line[position : found.start()])
                position = found.end()
                if found[0] == delimiter:
                    more = True
                    break

                # Within quotes, the escape character is special only before a quote or itself. It is tested first,
                # because by default it is the quote.
                quoted = True
                while True:
                    found = self._inside(line, position)
                    if found is None:
                        raise self._fail_at(number, line, bad_data("unterminated CSV quoted field"))
                    parts.append(line[position : found.start()])
                    position = found.end()
                    if found[0] == escape and position < size and line[position] in (escape, quote):
                        parts.append(line[position])
                        position += 1
                    elif found[0] == quote:
                        break
                    else:
                        parts.append(found[0])

            # Quoting makes a field literal, even if it looks like the NULL or DEFAULT marker.
            field = parts[0] if len(parts) == 1 else "".join(parts)
            fields.append(field if quoted else self._marked(field))
            if not more:
                return fields
