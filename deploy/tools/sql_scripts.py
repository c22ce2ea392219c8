"""Splits an SQL script into statements, for clients that send them one at a time."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

_TAG = r"\$(?![0-9])(?>\w+|[^\0-\x7f])*+\$"
_TOKEN = re.compile(
    rf"""--[^\n\r]* | /\* | [();\\]
    | [eE]'(?>[^'\\]|\\.|'(?>\s|--[^\n\r]*)*+')*+'(?!(?>\s|--[^\n\r]*)*+\Z)  # The next line may continue the string.
    | '[^']*' | "[^"]*" | (?P<tag>{_TAG}).*?(?P=tag)
    | (?P<unclosed>[eE]?' | " | {_TAG})
    | (?:\w|[^\0-\x7f])(?>[\w$]+|[^\0-\x7f])*""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_TOKEN = re.compile(r"/\*|\*/")


def statements(lines: Iterable[str], *, has_commands: bool = False) -> Iterator[str]:
    """Split a script at the semicolons outside quotes, comments and parentheses.

    Each statement is yielded before the next line is read, so the data of a COPY can follow in the same input.

    Args:
        has_commands: A backslash outside quotes and comments also ends a statement, with the rest of its line.
    """
    text, position, comments, parentheses, has_begun = "", 0, 0, 0, False
    for line in lines:
        text += line
        while found := (_COMMENT_TOKEN if comments else _TOKEN).search(text, position):
            if found.lastgroup == "unclosed":
                break
            token, position = found[0], found.end()
            comments += (token == "/*") - (token == "*/")
            parentheses += (token == "(") - (token == ")")
            if is_command := has_commands and token == "\\":
                position += len(text[position:].partition("\n")[0])
            if is_command or (token == ";" and parentheses <= 0):
                yield text[found.start() if is_command and not has_begun else 0 : position].strip()
                text, position, parentheses, has_begun = text[position:], 0, 0, False
            elif not token.startswith(("--", "/*", "*/")):
                has_begun = True
    if text.strip():
        yield text.strip()
