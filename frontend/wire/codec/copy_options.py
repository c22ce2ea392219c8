"""COPY options: defaults and validation, with PostgreSQL's error messages and order of checks.

The codecs are in copy_in.py and copy_binary.py (client to server) and copy_out.py (server to client). None of them
performs I/O. The SQL layer converts the WITH list to `CopyOptions` and calls `resolved` before using them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from frontend.errors import SqlError
from frontend.wire.codec.limits import MIB

CopyFormat = Literal["text", "csv", "binary"]
Header = Literal["none", "names", "match"]

NULL_LENGTH_MAX = 100
"""COPY TO repeats the text for NULL without measuring it."""

BINARY_SIGNATURE = b"PGCOPY\n\xff\r\n\0"
LINE_BYTES_MAX = 64 * MIB
"""Maximum size of a line or binary row that is buffered in memory."""


@dataclass(frozen=True)
class CopyOptions:
    """The options of a COPY statement. None means unspecified; `resolved` fills in PostgreSQL's default.

    Args:
        header: `names` skips (FROM) or writes (TO) a header line; `match` also checks it against the column names.
        force_quote, force_not_null, force_null: Zero-based indexes into the list of copied columns.
        default: The marker string that represents a column's default value.
    """

    format: CopyFormat = "text"
    delimiter: str | None = None
    null: str | None = None
    header: Header = "none"
    quote: str | None = None
    escape: str | None = None
    default: str | None = None
    force_quote: frozenset[int] = frozenset()
    force_not_null: frozenset[int] = frozenset()
    force_null: frozenset[int] = frozenset()

    def resolved(self, *, copy_from: bool) -> CopyOptions:
        """Validate the options and return them with the defaults filled in.

        Raises:
            SqlError: 0A000, 22023 or 42601 for options that PostgreSQL rejects.
        """
        # The checks are in the order of PostgreSQL's `ProcessCopyOptions`, so that several mistakes give the same
        # error. The first must see which options were given, before the defaults are filled in.
        csv = self.format == "csv"
        if self.format == "binary":
            for name, value in (("DELIMITER", self.delimiter), ("NULL", self.null), ("DEFAULT", self.default)):
                if value is not None:
                    raise SqlError("42601", f"cannot specify {name} in BINARY mode")

        default_delimiter, default_null = (",", "") if csv else ("\t", "\\N")
        delimiter = self.delimiter if self.delimiter is not None else default_delimiter
        null = self.null if self.null is not None else default_null
        quote = self.quote if self.quote is not None else '"'
        escape = self.escape if self.escape is not None else quote
        full = replace(self, delimiter=delimiter, null=null, quote=quote, escape=escape)

        full._check_characters(csv, delimiter, null)
        if self.header != "none" and self.format == "binary":
            raise _unsupported("cannot specify HEADER in BINARY mode")
        self._check_csv_only(csv, delimiter, quote, escape)
        self._check_force(csv, copy_from)

        # A reader must be able to tell the NULL and DEFAULT markers from the syntax, and from each other.
        _check_overlap(csv, delimiter, quote, null, "NULL")
        if self.default is not None:
            if not copy_from:
                raise _unsupported("COPY DEFAULT only available using COPY FROM")
            _check_overlap(csv, delimiter, quote, self.default, "DEFAULT")
            if self.default == null:
                raise _unsupported("NULL specification and DEFAULT specification cannot be the same")
        return full

    def _check_characters(self, csv: bool, delimiter: str, null: str) -> None:
        if len(delimiter.encode()) != 1:
            raise _unsupported("COPY delimiter must be a single one-byte character")
        if delimiter in "\r\n":
            raise SqlError("22023", "COPY delimiter cannot be newline or carriage return")
        if len(null) > NULL_LENGTH_MAX:
            raise SqlError("54000", f"COPY null representation cannot be longer than {NULL_LENGTH_MAX} characters")
        if "\r" in null or "\n" in null:
            raise SqlError("22023", "COPY null representation cannot use newline or carriage return")
        if self.default is not None and ("\r" in self.default or "\n" in self.default):
            raise SqlError("22023", "COPY default representation cannot use newline or carriage return")
        if not csv and delimiter in "\\.abcdefghijklmnopqrstuvwxyz0123456789":
            raise SqlError("22023", f'COPY delimiter cannot be "{delimiter}"')

    def _check_csv_only(self, csv: bool, delimiter: str, quote: str, escape: str) -> None:
        if not csv and self.quote is not None:
            raise _unsupported("COPY quote available only in CSV mode")
        if csv and len(quote.encode()) != 1:
            raise _unsupported("COPY quote must be a single one-byte character")
        if csv and delimiter == quote:
            raise SqlError("22023", "COPY delimiter and quote must be different")
        if not csv and self.escape is not None:
            raise _unsupported("COPY escape available only in CSV mode")
        if csv and len(escape.encode()) != 1:
            raise _unsupported("COPY escape must be a single one-byte character")

    def _check_force(self, csv: bool, copy_from: bool) -> None:
        for name, columns, needs_from in (
            ("quote", self.force_quote, False),
            ("not null", self.force_not_null, True),
            ("null", self.force_null, True),
        ):
            if columns and not csv:
                raise _unsupported(f"COPY force {name} available only in CSV mode")
            if columns and needs_from != copy_from:
                raise _unsupported(f"COPY force {name} only available using COPY {'FROM' if needs_from else 'TO'}")


def _unsupported(message: str) -> SqlError:
    return SqlError("0A000", message)


def _check_overlap(csv: bool, delimiter: str, quote: str, marker: str, what: str) -> None:
    if delimiter in marker:
        raise _unsupported(f"COPY delimiter must not appear in the {what} specification")
    if csv and quote in marker:
        raise _unsupported(f"CSV quote character must not appear in the {what} specification")


def bad_data(message: str, *, hint: str | None = None) -> SqlError:
    """Return the 22P04 error for malformed COPY data."""
    return SqlError("22P04", message, hint=hint)


def missing_column(columns: Sequence[str], present: int) -> SqlError:
    """Return the 22P04 error for a line with too few fields."""
    return bad_data(f'missing data for column "{columns[present]}"')


def extra_data() -> SqlError:
    """Return the 22P04 error for a line with too many fields."""
    return bad_data("extra data after last expected column")
