"""Goal: planning time is linear in the length of the statement.

Method: the CPU times of a long and a short statement of the same kind are compared. Their ratio must be far below that
of a quadratic algorithm.
"""

from __future__ import annotations

import gc
import math
import pickle
import random
import time
from collections.abc import Callable

import pytest

from frontend.evaluation import large_values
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
"""The limit for the ratio of planning times. A quadratic algorithm would have a ratio of 100."""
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
    gc.disable()  # earlier tests leave many objects for the garbage collector to traverse
    try:
        # retry: other processes may evict CPU caches
        while len(ratios) < 5 and min(ratios, default=math.inf) >= RATIO_MAX:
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


def test_chunked_tokenization_matches_single_pass_tokenization(monkeypatch: pytest.MonkeyPatch) -> None:
    """A chunk may end anywhere: inside a string, comment, number, dollar quote or operator."""
    chance = random.Random(1)
    pieces = [
        *statements(), "$$a 'b' $x$ c$$", "$tag$ $$ ' $tag$", "$1+$2", "a$b$c", "$a b$", "E'a\\'b'", "'it''s'",
        "'a'\n 'b'", "/* a /* ' */ b */", "-- '\n", "1.5e+10", "0x1F", ".5", "1..2", "a<=b", "@-@", "U&\"d\\0061t\"",
        '"a""b"', "é", "x'1f'", "::", ":=", "  " * 40, "'", "$$", "/*", '"',
    ]  # fmt: skip
    for _ in range(400):
        text = chance.choice(["", " ", "\n"]).join(chance.choices(pieces, k=chance.randint(1, 6)))
        whole = _tokens(text)
        for size in (16, 23, 64):
            monkeypatch.setattr(lexer, "CHUNK_CHARACTERS", size)
            assert _tokens(text) == whole, (size, text)
        monkeypatch.undo()


def test_a_long_token_is_not_scanned_in_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_values, "_bytes_max", large_values.VALUE_BYTES_MAX)
    monkeypatch.setattr(large_values, "_workers", None)
    with pytest.raises(large_values.ValueTooLarge):
        tokenize(f"'{'x' * large_values.VALUE_BYTES_MAX}'")


def test_a_worker_can_return_tokens_with_an_error() -> None:
    tokens = tokenize("select 'x")
    assert vars(pickle.loads(pickle.dumps(tokens)).failure) == vars(tokens.failure)
