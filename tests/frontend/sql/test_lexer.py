"""The lexer may be preempted anywhere, while other sessions use it.

Method: a trace function stands in for the watchdog, and tokenizes another text at every line.
"""

from __future__ import annotations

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
