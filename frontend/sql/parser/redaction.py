"""Statements as logs and statistics show them: of bounded length, on one line, and without what may be a secret."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import count

from frontend.access.audit import one_line

TEXT_CHARACTERS_MAX = 4000

_SECRETS = ("password", "secret", "token", "webhook", "crypt", "hmac", "digest")
"""Parts of words near which a literal may be a secret. "crypt" stands for all of pgcrypto's ciphers, too."""

_MARK = re.compile(r"\0.")
_EXECUTE = re.compile(r"\bexecute\s++[^\s(]++\s*+\(", re.IGNORECASE)
_TOKEN = re.compile(
    r"""(?P<blank>(?:\s|--[^\n\r]*+)++)|(?P<comment>/\*)"""
    r"""|(?P<literal>[eE]'(?:[^'\\]++|\\.|''|'\s*?[\n\r]\s*+')*+'?|'[^']*+'?|[0-9][\w.]*+)"""
    r"""|(?P<dollar>\$(?![0-9])\w*+\$)|"[^"]*+"?|\$?\w[\w$]*+|.""",
    re.DOTALL,
)
_COMMENT_MARK = re.compile(r"/\*|\*/")
_STEPS_MAX = 20_000
"""Tokens and comment marks that are read of one text, which takes a few milliseconds."""


def shown(sql: str) -> str:
    """Format a statement for logs, on one line.

    Literals and comments are left out if it may hold a secret, as the arguments of an EXECUTE may. A text that is too
    long loses its comments and spacing first, so that padding cannot push the statement out of the log.
    """
    if _speaks_of_secrets(sql) or _EXECUTE.search(sql, 0, TEXT_CHARACTERS_MAX):
        sql = "".join(_pieces(sql, keeps_literals=False))
    elif len(sql) > TEXT_CHARACTERS_MAX:
        sql = "".join(_pieces(sql, keeps_literals=True))
    return _cut(one_line(sql.strip()))


def normalized(sql: str, key: str) -> str:
    """For statistics: with numbers in place of its literals, as far as they can be told from the rest.

    Args:
        key: what `fingerprint` gives.
    """
    if _speaks_of_secrets(sql):
        return _cut("".join(_pieces(sql, keeps_literals=False)))
    numbers = count(1)
    return _cut(_MARK.sub(lambda _: f"${next(numbers)}", key))


def _speaks_of_secrets(sql: str) -> bool:
    lowered = sql.lower()
    return any(word in lowered for word in _SECRETS)


def _pieces(sql: str, *, keeps_literals: bool) -> Iterator[str]:
    """Yield the tokens of a text, with one space for each run of white space and comments. It need not be valid SQL."""
    offset = depth = 0
    is_blank = False
    for _ in range(_STEPS_MAX):
        match = _COMMENT_MARK.search(sql, offset) if depth else _TOKEN.match(sql, offset)
        if match is None:
            return
        start, offset, kind = offset, match.end(), match.lastgroup
        if depth or kind in ("blank", "comment"):
            depth += {"/*": 1, "*/": -1}.get(match[0], 0)
            yield "" if is_blank else " "
            is_blank = True
            continue
        if kind == "dollar":
            end = sql.find(match[0], offset)
            offset = len(sql) if end < 0 else end + len(match[0])
        is_blank = False
        yield "…" if kind and not keeps_literals else sql[start:offset]
    yield f" … (and {len(sql) - offset} more characters)"


def _cut(text: str) -> str:
    rest = len(text) - TEXT_CHARACTERS_MAX
    return f"{text[:TEXT_CHARACTERS_MAX]} … (and {rest} more characters)" if rest > 0 else text
