"""The fast paths for the text and the distances of vectors give the same results as the plain code, for any numbers."""

from __future__ import annotations

import struct
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st

from frontend.evaluation.context import PLAIN_CONTEXT
from frontend.evaluation.vector_kernels import vector_kernels
from frontend.sql.functions.extensions import pgvector
from frontend.types.floats import format_float4
from frontend.types.pgvector import VECTOR
from storage import optimizations

NUMBERS = st.floats(width=32, allow_nan=False, allow_infinity=False) | st.floats(-1, 1, width=32)


def value_of(numbers: Any) -> bytes:
    return struct.pack(f"<{len(numbers)}f", *numbers)


@given(st.lists(NUMBERS, min_size=1, max_size=40))
@example([-0.0, 1e-4, 9.999999e-5, 99999.99, 1e5, 1e6, 12345.0, 1e-45])
def test_text(numbers: list[float]) -> None:
    behavior, value = VECTOR.behavior(), value_of(numbers)
    text = behavior.output(value, PLAIN_CONTEXT)
    assert text == f"[{','.join(format_float4(each) for (each,) in struct.iter_unpack('<f', value))}]"
    assert behavior.input(text, -1, PLAIN_CONTEXT) == value


@given(st.lists(st.tuples(NUMBERS, NUMBERS), min_size=1, max_size=40))
@example([(1e20, 1.0), (1.0, 1.0), (-1e20, 1.0)] * 9)
@example([(0.0, -1.0)])
def test_distances_do_not_depend_on_the_library(pairs: list[tuple[float, float]]) -> None:
    assert vector_kernels() is not None
    left, right = map(value_of, zip(*pairs, strict=True))
    results = []
    for off in (["vector_kernels"], []):
        optimizations.turn_off(off)
        results.append([repr(distance(VECTOR, left, right)) for distance in pgvector._DISTANCES.values()])
    assert results[0] == results[1]
