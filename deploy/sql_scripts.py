"""Splits an SQL script into statements, for clients that send them one at a time."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

_TOKEN = re.compile(
    r"""--[^\n]* | /\* | [();]
    | [eE]'(?>[^'\\]|\\.|'')*+' | '[^']*' | "[^"]*" | (?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?P=tag)
    | (?P<unclosed>[eE]?' | " | \$(?:[^\W\d]\w*)?\$)
    | \w[\w$]*""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_TOKEN = re.compile(r"/\*|\*/")


def statements(lines: Iterable[str]) -> Iterator[str]:
    """Split a script at the semicolons outside quotes, comments and parentheses.

    Each statement is yielded before the next line is read, so the data of a COPY can follow in the same input.
    """
    text, position, comments, parentheses = "", 0, 0, 0
    for line in lines:
        text += line
        while found := (_COMMENT_TOKEN if comments else _TOKEN).search(text, position):
            if found.lastgroup == "unclosed":
                break
            token, position = found[0], found.end()
            comments += (token == "/*") - (token == "*/")
            parentheses += (token == "(") - (token == ")")
            if token == ";" and parentheses <= 0:
                yield text[:position].strip()
                text, position, parentheses = text[position:], 0, 0
    if text.strip():
        yield text.strip()
