"""Parser for transaction control statements and LOCK."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES

LOCK_MODES = (
    "access share mode",
    "row share mode",
    "row exclusive mode",
    "share update exclusive mode",
    "share row exclusive mode",
    "share mode",
    "exclusive mode",
    "access exclusive mode",
)


@production("begin, start, commit, end, rollback, abort")
@production("savepoint, release, prepare transaction STRING")
def parse_transaction(parser: Parser) -> ast.Transaction:
    """Parse a transaction control statement, such as BEGIN, COMMIT, ROLLBACK or SAVEPOINT."""
    position = parser.position
    word = parser.type
    parser.advance()
    make = ast.Transaction
    if word == "begin":
        parser.accept_any("work", "transaction")
        return make("begin", parse_transaction_modes(parser), position=position)
    if word == "start":
        parser.expect("transaction")
        return make("start", parse_transaction_modes(parser), position=position)
    if word == "savepoint":
        return make("savepoint", name=parser.name(), position=position)
    if word == "release":
        # The word SAVEPOINT is optional, and can also be the savepoint's name.
        if parser.type == "savepoint" and parser.ahead() in COLUMN_NAMES:
            parser.advance()
        return make("release", name=parser.name(), position=position)
    if word == "prepare":
        parser.expect("transaction")
        return make("prepare transaction", name=parser.string(), position=position)

    # What remains ends a transaction. END means COMMIT and ABORT means ROLLBACK, but those two have no PREPARED or TO.
    ends = word in ("commit", "end")
    if word in ("commit", "rollback") and parser.accept("prepared"):
        return make("commit prepared" if ends else "rollback prepared", name=parser.string(), position=position)
    parser.accept_any("work", "transaction")
    if word == "rollback" and parser.accept("to"):
        if parser.type == "savepoint" and parser.ahead() in COLUMN_NAMES:
            parser.advance()
        return make("rollback to", name=parser.name(), position=position)
    chain = False
    if parser.accept("and"):
        chain = not parser.accept("no")
        parser.expect("chain")
    return make("commit" if ends else "rollback", chain=chain, position=position)


def parse_transaction_modes(parser: Parser) -> ast.TransactionModes | None:
    """Parse transaction modes, optionally separated by commas. Return None if there are none."""
    result: ast.TransactionModes | None = None
    while True:
        position = parser.position
        mode = ast.TransactionModes(position=position)
        if parser.accept_phrase("isolation", "level"):
            mode.isolation = parser.expect_phrase(
                "read uncommitted", "read committed", "repeatable read", "serializable"
            )
        elif parser.accept("read"):
            mode.read_only = parser.one_of("only", "write") == "only"
        elif parser.accept("deferrable"):
            mode.deferrable = True
        elif parser.accept_phrase("not", "deferrable"):
            mode.deferrable = False
        elif parser.at_as_of():
            mode.as_of = parser.as_of()
        else:
            return result
        if result is None:
            result = mode
        else:
            # The last occurrence wins, as in PostgreSQL, which applies the modes in order.
            for field in ("isolation", "read_only", "deferrable", "as_of"):
                if getattr(mode, field) is not None:
                    setattr(result, field, getattr(mode, field))
        if (
            parser.accept(",")
            and parser.type not in ("isolation", "read", "deferrable", "not")
            and not parser.at_as_of()
        ):
            raise parser.error()


@production("lock")
def parse_lock(parser: Parser) -> ast.Lock:
    """Parse LOCK."""
    position = parser.begin("lock")
    parser.accept("table")
    result = ast.Lock(parser.list_of(parser.table_item_bare), position=position)
    if parser.accept("in"):
        result.mode = parser.expect_phrase(*LOCK_MODES).removesuffix(" mode")
    result.nowait = parser.accept("nowait")
    return result
