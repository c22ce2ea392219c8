"""Goal: Boreal's own regular expressions match the same texts on every supported Python.

Before 3.11.5, and thus on Debian 12, `(?:…)*+` can keep the text that its last, failed repetition has consumed. The
equivalent `(?>…)*+` is not affected.

Method: parse the string constants of the source, and look for the first form.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
_POSSESSIVE_END = r"\)(?:[*+?]|\{[\d,]+\})\+"
_TOKEN = re.compile(rf"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\(\?>|\(|{_POSSESSIVE_END}|\)")


def has_affected_group(pattern: str) -> bool:
    open_groups = []
    for token in _TOKEN.findall(pattern):
        if token[0] == "(":
            open_groups.append(token)
        elif token[0] == ")" and open_groups and open_groups.pop() == "(" and token != ")":
            return True
    return False


def constants(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Constant) and isinstance(node.value, str | bytes):
            yield node.value if isinstance(node.value, str) else node.value.decode("latin-1")


def test_possessive_groups_are_atomic() -> None:
    assert has_affected_group(r"a(?:,(?>b)[(]\()*+")
    assert not has_affected_group(r"a(?>,(?:b)[(]\()*+")
    affected = [
        (path.name, text)
        for package in ("deploy", "frontend", "journal", "storage")
        for path in (ROOT / package).rglob("*.py")
        if re.search(_POSSESSIVE_END, source := path.read_text("utf-8"))
        for text in constants(source)
        if has_affected_group(text) and "'()*+," not in text  # A list of punctuation marks is not a pattern.
    ]
    assert not affected
