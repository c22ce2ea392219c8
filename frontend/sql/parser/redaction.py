"""Formats statement text for logs and statistics: truncated, on one line, and with possible secrets redacted."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import count

from frontend.access.audit import one_line
from frontend.errors import truncated

TEXT_CHARACTERS_MAX = 4000

_SECRETS = ("password", "secret", "token", "webhook", "crypt", "hmac", "digest")
"""Substrings that suggest that a statement's literals are secret. "crypt" also covers all of pgcrypto's ciphers."""

_MARK = re.compile(r"\0.")
_LETTER = r"\w\x80-\U0010ffff"
_LITERAL_OR_ALIKE = re.compile(
    rf"""(?P<comment>/\*|--[^\n\r]*+)|(?P<name>"[^"]*+"?)|'(?>[^']++|'')*+'?|(?<![{_LETTER}$])"""
    r"""(?:(?P<parameter>\$[0-9])|[0-9][\w.]*+|[eE]'(?>[^'\\]++|\\.|'(?>\s|--[^\n\r]*+)*+')*+'?"""
    rf"""|(?P<code>(?i:do|as|plpgsql)\s++)?(?P<tag>\$[{_LETTER}]*+\$)(?P<body>.*?)(?:(?P=tag)|\Z))""",
    re.DOTALL,
)
"""Finds literals, and what could be mistaken for one. `code` is a keyword that precedes the body of a routine."""
_EXECUTE = re.compile(r"\bexecute\s++[^\s(]++\s*+\(", re.IGNORECASE)
_TOKEN = re.compile(
    r"""(?P<blank>(?>\s|--[^\n\r]*+)++)|(?P<comment>/\*)"""
    r"""|(?P<literal>[eE]'(?>[^'\\]++|\\.|'(?>\s|--[^\n\r]*+)*+')*+'?|'[^']*+'?|[0-9][\w.]*+)"""
    r"""|(?P<dollar>\$(?![0-9])(?>\w+|[^\0-\x7f])*+\$)|"[^"]*+"?"""
    r"""|\$?(?:\w|[^\0-\x7f])(?>[\w$]+|[^\0-\x7f])*+|.""",
    re.DOTALL,
)
_COMMENT_MARK = re.compile(r"/\*|\*/")
_STEPS_MAX = 20_000
"""Maximum number of tokens and comment delimiters scanned per text, which limits a scan to a few milliseconds."""


def format_for_log(sql: str) -> str:
    """Format a statement for logs, on one line.

    Literals and comments are redacted if the statement may contain a secret, which includes any EXECUTE with arguments.
    If the text is too long, comments and extra white space are removed before it is truncated, so that padding cannot
    push the statement out of the log.
    """
    if may_contain_secret(sql) or _EXECUTE.search(sql, 0, TEXT_CHARACTERS_MAX):
        sql = "".join(_tokens(sql, keeps_literals=False))
    elif len(sql) > TEXT_CHARACTERS_MAX:
        sql = "".join(_tokens(sql, keeps_literals=True))
    return truncated(one_line(sql.strip()), TEXT_CHARACTERS_MAX)


def normalized(sql: str, key: str) -> str:
    """Format a statement for statistics, with $1, $2, ... in place of the literals that `key` omits.

    If the statement may contain a secret, all literals and comments are redacted instead.

    Args:
        key: The statement's plan cache key from `fingerprint`: its text with markers in place of literals.
    """
    if may_contain_secret(sql):
        return truncated("".join(_tokens(sql, keeps_literals=False)), TEXT_CHARACTERS_MAX)

    # A text that the plan cache cannot lift would otherwise get an entry for each set of values.
    if "\0" not in key:
        key = _with_marks(key) or key
    numbers = count(1)
    return truncated(_MARK.sub(lambda _: f"${next(numbers)}", key), TEXT_CHARACTERS_MAX)


def _with_marks(sql: str, *, is_body: bool = False) -> str:
    """Return a statement without comments and with a marker for each literal, or "" if it has parameters.

    The body of a routine keeps its code. The result ends somewhere after the part that `normalized` shows.
    """
    text, offset = "", 0
    while match := _LITERAL_OR_ALIKE.search(sql, offset):
        text += sql[offset : match.start()]
        offset = match.end()
        if match["parameter"] and not is_body:
            return ""
        if match["parameter"] or match["name"]:
            text += match[0]
        elif match["comment"]:
            text += " "
            depth = int(match[0] == "/*")
            while depth and (mark := _COMMENT_MARK.search(sql, offset)):
                offset, depth = mark.end(), depth + (1 if mark[0] == "/*" else -1)
            offset = len(sql) if depth else offset
        elif match["code"] and not is_body:
            text += match["code"] + match["tag"] + _with_marks(match["body"], is_body=True) + match["tag"]
        else:
            text += (match["code"] or "") + "\0s"
        if len(text) > TEXT_CHARACTERS_MAX:
            return text
    return text + sql[offset:]


def without_values(sql: str) -> str:
    """Return a statement without its comments, and with an ellipsis for each string and number."""
    return "".join(_tokens(sql, keeps_literals=False)).strip()


def has_values(sql: str) -> bool:
    """Check whether a statement has a string, a number or a comment."""
    return without_values(sql).split() != sql.split()


def may_contain_secret(sql: str) -> bool:
    """Check whether a statement's literals and comments must be kept out of logs and files."""
    lowered = sql.lower()
    return any(word in lowered for word in _SECRETS)


def _tokens(sql: str, *, keeps_literals: bool) -> Iterator[str]:
    """Yield the tokens of a text, with one space for each run of white space and comments.

    The text need not be valid SQL. Unless `keeps_literals` is set, each literal is replaced by an ellipsis.
    """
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
