"""Goal: no function has more than 90 lines, unless splitting it would raise a bytecode budget.

Method: find the end of each function by its indentation, which the formatter guarantees. Parsing would take seconds.
"""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGES = ("journal", "storage", "frontend", "deploy", "loadtest")
LINES_MAX = 90
EXCEPTIONS = {"frontend/session/protocol/handlers.py: run_extended_batch"}
"""Hot paths, in which another call would raise a budget in tests/budget/budgets.json."""

# The lookahead leaves the body unconsumed, so that nested functions are found too.
_FUNCTION = re.compile(r"\n( *+)(?:async )?def (\w+)(?=(.*(?:\n+\1[ )].*)*))")


def test_only_the_listed_functions_are_long() -> None:
    found = {
        f"{path.relative_to(ROOT)}: {name}"
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        for _, name, text in _FUNCTION.findall(path.read_text("utf-8"))
        if text.count("\n") + 1 > LINES_MAX
    }
    assert found == EXCEPTIONS
