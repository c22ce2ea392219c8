"""The code path of a COMMIT shown in docs/internals/architecture.md matches a running cluster.

Outside the journal, the client's node makes the same calls every time, so they must match the document in order. The
calls inside the journal depend on timers and races, so for those the test only checks that every documented function
exists.
"""

from __future__ import annotations

import re
from importlib import import_module

import pytest

from tests.cluster.routes import BEGINNING, DOCUMENT, END, as_text, measure

LINE = re.compile(r"^    (\S+)\.py +(\S+)$", re.MULTILINE)


def shown(text: str) -> list[tuple[str, str]]:
    return LINE.findall(text)


def documented() -> str:
    return DOCUMENT.read_text().split(BEGINNING)[1].split(END)[0]


def test_every_documented_function_exists() -> None:
    calls = shown(documented())
    assert calls
    for file, function in calls:
        found: object = import_module(file.replace("/", "."))
        for name in function.partition(".<locals>")[0].split("."):
            found = getattr(found, name)


@pytest.mark.release
def test_code_path_outside_the_journal_matches_the_document() -> None:
    def outside(text: str) -> list[tuple[str, str]]:
        at_client = text.split("as executed by")[1]  # The leader may apply the commit after the trace has ended.
        return [call for call in shown(at_client) if call[0].startswith(("frontend", "storage"))]

    assert outside(as_text(measure())) == outside(documented()), "run `python -m tests.cluster.routes --write`"
