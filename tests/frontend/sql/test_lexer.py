"""Neither other sessions nor the contents of a quoted token can change where the lexer ends it.

Method: a trace function stands in for the watchdog, and tokenizes another text at every line. Random contents are
quoted in each of PostgreSQL's ways, and must come back unchanged.
"""

from __future__ import annotations

import random
import sys

import pytest

from frontend.sql.parser.lexer import CHUNK_CHARACTERS, tokenize


@pytest.mark.parametrize("quote", ["'", "$$"])
@pytest.mark.parametrize("size", [1, CHUNK_CHARACTERS])
def test_tokens_do_not_depend_on_other_sessions(quote: str, size: int) -> None:
    def preempt(*_: object) -> object:
        tokenize(f"select 1, 2, 3, 4, 5, 6, 7, {quote}other{quote}")
        return preempt

    text = f"select {quote}{'x' * size}{quote} from t"
    before = sys.gettrace()
    sys.settrace(preempt)  # type: ignore[arg-type]
    try:
        found = tokenize(text)
    finally:
        sys.settrace(before)
    assert found.values[:4] == ["select", "x" * size, "from", "t"]


PIECES = (*"$$_aAX'\"\\ \n\r1e+é;`\x01\x7f\u2028", "$$", "$é$", "$A$", "$_", "--", "/*", "*/", "{#", "E'")


def quoted_forms(value: str) -> list[str]:
    escaped = value.replace("\\", "\\\\").replace("'", "\\'")
    return [
        *[tag + value + tag for tag in ("$$", "$_$", "$a$", "$ü$") if (value + tag).find(tag) == len(value)],
        *[quote + value.replace(quote, quote * 2) + quote for quote in "'\""],
        f"E'{escaped}'",
        f"E''\n'{escaped}'",
    ]


def test_quoted_contents_come_back_unchanged() -> None:
    chance = random.Random(1)
    for _ in range(3000):
        values = ["".join(chance.choices(PIECES, k=chance.randint(1, 5))) for _ in range(2)]
        text = ", ".join([chance.choice(quoted_forms(value)) for value in values])
        tokens = tokenize(text)
        assert (tokens.values[:3], tokens.types[3]) == ([values[0], ",", values[1]], "EOF"), text
