"""Parser for transaction control statements and LOCK."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser import ast
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES

LOCK_MODES = (
    ("access", "share"),
    ("row", "share"),
    ("row", "exclusive"),
    ("share", "update", "exclusive"),
    ("share", "row", "exclusive"),
    ("share",),
    ("exclusive",),
    ("access", "exclusive"),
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
        if parser.type in ("work", "transaction"):
            parser.advance()
        return make("begin", parse_transaction_modes(parser), position=position)
    if word == "start":
        parser.expect("transaction")
        return make("start", parse_transaction_modes(parser), position=position)
    if word == "savepoint":
        return make("savepoint", name=parser.name(), position=position)
    if word == "release":
        if parser.type == "savepoint" and parser.ahead() in COLUMN_NAMES:
            parser.advance()
        return make("release", name=parser.name(), position=position)
    if word == "prepare":
        parser.expect("transaction")
        return make("prepare transaction", name=parser.string(), position=position)
    ends = word in ("commit", "end")
    if word in ("commit", "rollback") and parser.accept("prepared"):
        return make("commit prepared" if ends else "rollback prepared", name=parser.string(), position=position)
    if parser.type in ("work", "transaction"):
        parser.advance()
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
        if parser.accept("isolation"):
            parser.expect("level")
            mode.isolation = _parse_isolation_level(parser)
        elif parser.accept("read"):
            mode.read_only = parser.one_of("only", "write") == "only"
        elif parser.accept("deferrable"):
            mode.deferrable = True
        elif parser.type == "not":
            parser.expect("not", "deferrable")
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
        if parser.type == ",":
            parser.advance()
            if parser.type not in ("isolation", "read", "deferrable", "not") and not parser.at_as_of():
                raise parser.error()


def _parse_isolation_level(
    parser: Parser,
) -> Literal["read uncommitted", "read committed", "repeatable read", "serializable"]:
    if parser.accept("serializable"):
        return "serializable"
    if parser.accept("repeatable"):
        parser.expect("read")
        return "repeatable read"
    parser.expect("read")
    return "read committed" if parser.one_of("committed", "uncommitted") == "committed" else "read uncommitted"


@production("lock")
def parse_lock(parser: Parser) -> ast.Lock:
    """Parse LOCK."""
    position = parser.position
    parser.expect("lock")
    parser.accept("table")
    result = ast.Lock([parser.table_item_bare()], position=position)
    while parser.accept(","):
        result.targets.append(parser.table_item_bare())
    if parser.accept("in"):
        for words in LOCK_MODES:
            if parser.accept(*words, "mode"):
                result.mode = " ".join(words)
                break
        else:
            _reject_lock_mode(parser)
    result.nowait = parser.accept("nowait")
    return result


def _reject_lock_mode(parser: Parser) -> None:
    """Raise a syntax error at the first token that does not match any lock mode."""
    for count in range(4):
        taken = tuple(parser.ahead(offset) for offset in range(count + 1))
        if not any((*words, "mode")[: count + 1] == taken for words in LOCK_MODES):
            raise parser.error(parser.index + count)
