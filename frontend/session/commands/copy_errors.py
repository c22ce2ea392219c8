"""ON_ERROR, REJECT_LIMIT and LOG_VERBOSITY of COPY FROM, which skip the rows whose fields their types reject.

Only the conversion of a field can be forgiven. A wrong number of fields and a violated constraint still end the COPY.
"""

from __future__ import annotations

from collections.abc import Sequence

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.parser import ast
from frontend.types.integers import parse_integer

ERROR_OPTIONS = ("on_error", "reject_limit", "log_verbosity")

_CHOICES = {"on_error": ("stop", "ignore"), "log_verbosity": ("default", "verbose", "silent")}
_REASON = "due to data type incompatibility"


class SkippedRows:
    """Counts and reports the rows that ON_ERROR ignore skips. `count_max` is REJECT_LIMIT, or 0 for no limit."""

    def __init__(self, context: Context, verbosity: str, count_max: int) -> None:
        self._context, self._verbosity, self._count_max = context, verbosity, count_max
        self.count = 0

    def skip(self, table: str, location: str) -> None:
        """Count a row, given the CONTEXT line of its error. Raise 22P02 if there are too many."""
        self.count += 1
        if self._verbosity == "verbose":
            line, _, field = location.removeprefix(f"COPY {table}, ").partition(", column ")
            column, _, value = field.partition(": ")
            self._context.notice("00000", f'skipping row {_REASON} at {line} for column "{column}": {value}')
        if 0 < self._count_max < self.count:
            error = SqlError("22P02", f"skipped more than REJECT_LIMIT ({self._count_max}) rows {_REASON}")
            error.context = location
            raise error

    def report(self) -> None:
        """Send the notice that ends the COPY."""
        if self.count and self._verbosity != "silent":
            self._context.notice(
                "00000", f"{self.count} {'row was' if self.count == 1 else 'rows were'} skipped {_REASON}"
            )


def skipped_rows(context: Context, options: Sequence[ast.Option], *, is_from: bool) -> SkippedRows | None:
    """Check the `ERROR_OPTIONS` among a statement's options (22023, 42601). Return None unless errors are ignored."""
    chosen, count_max = {"on_error": "stop", "log_verbosity": "default"}, 0

    # As in PostgreSQL, each option is checked by itself first. LOG_VERBOSITY is valid in any COPY.
    for option in options:
        name, position = option.name, option.position or None
        if name in ERROR_OPTIONS and option.value is None:
            raise SqlError("42601", f"{name} requires a {'numeric value' if name == 'reject_limit' else 'parameter'}")
        if name == "on_error" and not is_from:
            raise SqlError("22023", "COPY ON_ERROR cannot be used with COPY TO", position=position)

        if name == "reject_limit":
            count_max = parse_integer(str(option.value), "bigint", -(2**63), 2**63 - 1)
            if count_max <= 0:
                raise SqlError("22023", f"REJECT_LIMIT ({count_max}) must be greater than zero")
        elif name in _CHOICES:
            chosen[name] = str(option.value).lower()
            if chosen[name] not in _CHOICES[name]:
                raise SqlError("22023", f'COPY {name.upper()} "{option.value}" not recognized', position=position)

    # Then the combinations: a limit needs rows to skip, and binary data have no lines to skip.
    if chosen["on_error"] == "stop":
        if count_max:
            raise SqlError("22023", "COPY REJECT_LIMIT requires ON_ERROR to be set to IGNORE")
        return None
    if any((option.name, option.value) == ("format", "binary") for option in options):
        raise SqlError("42601", "only ON_ERROR STOP is allowed in BINARY mode")
    return SkippedRows(context, chosen["log_verbosity"], count_max)
