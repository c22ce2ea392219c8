"""Errors that are reported to PostgreSQL clients.

    BorealError (journal/errors.py)          sqlstate, deterministic
      └─ SqlError                            one ErrorResponse: SQLSTATE, message, detail, hint, position, object names

Code that rejects a request raises `SqlError`; the constructors below define the SQLSTATEs of common errors in one
place. An SqlError is always deterministic: it is a result for one client and never harms the node.
"""

from __future__ import annotations

from journal.errors import BorealError

ROW_ERRORS = ("0A", "2", "3", "42", "54", "P0")
"""The SQLSTATE classes of errors that a row's values can cause, unlike conflicts, interruptions and failures."""


class SqlError(BorealError):
    """An error reported to the client.

    Args:
        sqlstate: The five-character code from Appendix A of the PostgreSQL manual.
        message: The primary message, in PostgreSQL's wording if PostgreSQL has the same error.
        position: The 1-based character offset into the statement text. 0, which a generated node has, becomes None.
        context: Where the error occurred, such as `COPY accounts, line 3: "x"`.
        routine: The PostgreSQL function that raises the error, for drivers that check it instead of the message.
        severity: ERROR, or FATAL if the connection closes afterwards. Notices use WARNING, NOTICE, and so on.

    Attributes:
        violating_key: The storage key whose presence or absence caused the error, or None if it has another cause.
        internal_query, internal_position: The statement in a routine's body that has the error, and the offset in it.
        has_stack: `context` already lists the routines that were running.
        is_from_raise: A PL/pgSQL RAISE statement made the error.
        is_from_check: A domain's CHECK expression raised the error, instead of returning false.
    """

    deterministic = True
    internal_query: str | None = None
    internal_position: int | None = None
    has_stack = is_from_raise = is_from_check = False
    violating_key: bytes | None = None

    def __init__(
        self,
        sqlstate: str,
        message: str,
        *,
        detail: str | None = None,
        hint: str | None = None,
        position: int | None = None,
        schema: str | None = None,
        table: str | None = None,
        column: str | None = None,
        datatype: str | None = None,
        constraint: str | None = None,
        context: str | None = None,
        routine: str | None = None,
        severity: str = "ERROR",
    ) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate
        self.message = message
        self.detail = detail
        self.hint = hint
        self.position = position or None
        self.schema = schema
        self.table = table
        self.column = column
        self.datatype = datatype
        self.constraint = constraint
        self.context = context
        self.routine = routine
        self.severity = severity

    def __reduce__(self) -> tuple[object, ...]:
        """Support pickling, for an error that is part of a forked worker's result."""
        return Exception.__new__, (type(self), self.message), vars(self)

    @property
    def is_soft(self) -> bool:
        """Check whether the error of an input function only rejects the value, so that a statement may go on.

        These are PostgreSQL's soft errors: bad data or syntax, violated constraints, unknown names and size limits. An
        error that a domain's CHECK itself raises is not one.
        """
        is_rejection = self.sqlstate.startswith(("22", "23", "3F", "42", "54000")) and self.sqlstate != "42501"
        return is_rejection and not (self.is_from_check or self.has_stack)


class Interrupted(BaseException):
    """Carries an error that only a rollback may catch.

    The statement was canceled or timed out while it was preempted, no forked worker was available for it, or a routine
    failed after a write or a call of a definer. It is not an Exception, because the planner, COPY and others treat
    errors as results.
    """

    def __init__(self, error: SqlError) -> None:
        super().__init__(str(error))
        self.error = error


def truncated(text: str, characters_max: int = 1000) -> str:
    """Shorten a text that is stored or logged. An error message can quote a value of any size."""
    rest = len(text) - characters_max
    return f"{text[:characters_max]} … (and {rest} more characters)" if rest > 0 else text


def unsupported(feature: str, *, position: int | None = None, hint: str | None = None) -> SqlError:
    """Return a 0A000 error with the message "<feature> is not supported"."""
    return SqlError("0A000", f"{feature} is not supported", position=position, hint=hint)


def syntax_error(near: str, position: int | None) -> SqlError:
    """Return a 42601 error in PostgreSQL's wording. An empty `near` means the end of the input."""
    message = f'syntax error at or near "{near}"' if near else "syntax error at end of input"
    return SqlError("42601", message, position=position)


def invalid_encoding(data: bytes, start: int) -> SqlError:
    """Return the 22021 error for the invalid UTF-8 sequence at offset `start`.

    As in PostgreSQL, the message shows at most as many bytes as the lead byte announces.
    """
    first = data[start]
    if first & 0xE0 == 0xC0:
        announced = 2
    elif first & 0xF0 == 0xE0:
        announced = 3
    elif first & 0xF8 == 0xF0:
        announced = 4
    else:
        announced = 1
    shown = " ".join(f"0x{byte:02x}" for byte in data[start : start + announced])
    return SqlError("22021", f'invalid byte sequence for encoding "UTF8": {shown}')
