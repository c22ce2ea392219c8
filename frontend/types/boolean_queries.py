"""The types ltxtquery (ltree) and query_int (intarray): operands combined with !, & and |, in that order of precedence.

A value is the query's text as PostgreSQL writes it. Nothing here recurses, because a query may be nested to any depth.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.large_values import text_cache
from frontend.types import ltree
from frontend.types.characters import decode_utf8
from frontend.types.interface import TypeBehavior
from frontend.types.lquery import WORD, split_word

_PRECEDENCE = {"(": 0, "|": 1, "&": 2, "!": 3}
_TOKEN = re.compile(r"[!&|()]|[^!&|() ]+")


@text_cache(64)
def _postfix(text: str) -> tuple[str, ...]:
    """Return the operands and operators of a query in postfix order. Raise 42601 for a syntax error."""
    output: list[str] = []
    pending: list[str] = []
    wants_operand = True
    for token in _TOKEN.findall(f"({text})"):
        if wants_operand == (token in ("&", "|", ")")) or (output and not pending):
            raise SqlError("42601", "syntax error")
        wants_operand = token in _PRECEDENCE
        if token in ("(", "!"):
            pending.append(token)
        elif token in ("&", "|", ")"):
            while _PRECEDENCE[pending[-1]] >= _PRECEDENCE.get(token, 1):
                output.append(pending.pop())
            if token == ")":
                pending.pop()
            else:
                pending.append(token)
        else:
            output.append(token)
    if pending:
        raise SqlError("42601", "syntax error")
    return tuple(output)


def is_satisfied(query: str, has: Callable[[str], bool]) -> bool:
    """Evaluate a query, given the truth of each operand."""
    stack: list[bool] = []
    for token in _postfix(query):
        if token == "!":
            stack.append(not stack.pop())
        elif token in ("&", "|"):
            stack.append(stack.pop() & stack.pop() if token == "&" else stack.pop() | stack.pop())
        else:
            stack.append(has(token))
    return stack[0]


def _canonical(text: str, operand: Callable[[str], str]) -> str:
    """Return a query as PostgreSQL writes it. `operand` checks and rewrites one operand."""
    stack: list[Any] = []  # An operand is a string, and an operation is a tuple of its parts.
    for token in _postfix(text):
        if token == "!":
            inner = stack.pop()
            stack.append(("!", inner) if isinstance(inner, str) else ("!( ", inner, " )"))
        elif token in ("&", "|"):
            right, left = (("( ", each, " )") if each[1:2] == (" | ",) else each for each in (stack.pop(), stack.pop()))
            stack.append((left, f" {token} ", right))
        else:
            stack.append(operand(token))
    parts = []
    while stack:
        if isinstance(top := stack.pop(), str):
            parts.append(top)
        else:
            stack += reversed(top)
    return "".join(parts)


def _word(token: str) -> str:
    if not re.fullmatch(WORD, token):
        raise SqlError("42601", "operand syntax error")
    if len((word := split_word(token))[0].encode()) > 255:
        raise SqlError("22023", "word is too long")
    return "".join(word)


def _integer(token: str) -> str:
    match = re.fullmatch(r"(?=.{,15}$)(-?)(?:(0[0-7]*)[0-9]*|([0-9]*))", token)  # A leading zero means octal.
    if match is None:
        raise SqlError("42601", "syntax error")
    sign, octal, decimal = match.groups()
    value = int(sign + (octal or decimal or "0"), 8 if octal else 10)
    if not -(2**31) <= value < 2**31:
        raise SqlError("42601", "syntax error")
    return str(value)


LTXTQUERY = ltree.behavior(lambda text: _canonical(text, _word))
QUERY_INT = TypeBehavior(
    lambda text, typmod, context: _canonical(text, _integer),
    lambda value, context: value,
    lambda data, typmod, context: _canonical(decode_utf8(data), _integer),
    lambda value, context: value.encode(),
)
