"""Goal: planning a statement takes time in proportion to its text.

Method: a long and a short statement of the same kind, by processor time; their ratio must be far below that of quadratic work.
"""

from __future__ import annotations

import gc
import math
import random
import time
from collections.abc import Callable

import pytest

from frontend.sql import functions
from frontend.sql.binder import bind
from frontend.sql.compiler.plan import compile_plan
from frontend.sql.parser import lexer
from frontend.sql.parser.fingerprint import LIFTED_CHARACTERS_MAX, fingerprint
from frontend.sql.parser.lexer import tokenize
from frontend.sql.parser.statements import parse
from frontend.sql.planner.optimizer import plan as plan_statement
from frontend.sql.system_catalog import registry
from tests.frontend.fake_context import FakeContext
from tests.frontend.sql.corpus import statements

functions.load()

FEW, MANY = 300, 3000
RATIO_MAX = 40
"""Quadratic work takes a hundred times as long."""
FROM = "select 1 from generate_series(1, 2) as s(i) where"


def _planning_seconds(sql: str) -> float:
    began = time.process_time()
    context = FakeContext()
    bound = bind(parse(sql)[0].statement, context.catalog, ("public",), (), registry, context)
    compile_plan(plan_statement(bound, context.catalog))
    return time.process_time() - began


@pytest.mark.long
@pytest.mark.parametrize(
    "text",
    [
        lambda count: f"{FROM} " + " or ".join(f"i = {each}" for each in range(count)),
        lambda count: f"{FROM} " + " or ".join(f"i < {each}" for each in range(count)),
        lambda count: f"{FROM} " + " and ".join(f"i <> {each}" for each in range(count)),
        lambda count: f"{FROM} i in ({', '.join(map(str, range(count)))})",
        lambda count: "values " + ", ".join(f"({each}, 'a{each}')" for each in range(count)),
    ],
    ids=["equal or equal", "less or less", "unequal and unequal", "in", "values"],
)
def test_ten_times_the_text_takes_about_ten_times_as_long(text: Callable[[int], str]) -> None:
    _planning_seconds(text(FEW))
    ratios: list[float] = []
    gc.disable()  # others' tests have left much to look at
    try:
        while len(ratios) < 5 and min(ratios, default=math.inf) >= RATIO_MAX:  # others may take the processor's caches
            few = min(_planning_seconds(text(FEW)) for _ in range(3))
            ratios.append(_planning_seconds(text(MANY)) / few)
    finally:
        gc.enable()
    assert min(ratios) < RATIO_MAX


def test_huge_texts_are_not_lifted() -> None:
    text = "select " + ", ".join("1" for _ in range(LIFTED_CHARACTERS_MAX // 3))
    assert fingerprint(text[:LIFTED_CHARACTERS_MAX])[1] is not None
    assert fingerprint(f"{text}, 1, 1, 1, 1") == (f"{text}, 1, 1, 1, 1", None)


def _tokens(text: str) -> tuple[object, ...]:
    found = tokenize(text)
    return (
        found.types,
        found.values,
        found.starts,
        found.ends,
        found.failure and (str(found.failure), found.failure.position),
    )


def test_texts_are_cut_in_portions_as_they_are_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wherever a portion ends: in a string, a comment, a number, a dollar quote, an operator."""
    chance = random.Random(1)
    pieces = [
        *statements(), "$$a 'b' $x$ c$$", "$tag$ $$ ' $tag$", "$1+$2", "a$b$c", "$a b$", "E'a\\'b'", "'it''s'", "'a'\n 'b'", "/* a /* ' */ b */",
        "-- '\n", "1.5e+10", "0x1F", ".5", "1..2", "a<=b", "@-@", "U&\"d\\0061t\"", '"a""b"', "é", "x'1f'", "::", ":=", "  " * 40, "'", "$$", "/*", '"',
    ]  # fmt: skip
    for _ in range(400):
        text = chance.choice(["", " ", "\n"]).join(chance.choices(pieces, k=chance.randint(1, 6)))
        whole = _tokens(text)
        for size in (16, 23, 64):
            monkeypatch.setattr(lexer, "CUT_AT_ONCE", size)
            assert _tokens(text) == whole, (size, text)
        monkeypatch.undo()
