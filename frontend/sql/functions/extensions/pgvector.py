"""The functions and operators of the pgvector extension, for the types vector and halfvec.

pgvector adds float4 numbers in an order that depends on the CPU. Here a sum is computed in double precision and then
rounded to float4, so distances can differ from pgvector's in the last digits of a float4.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

from frontend.builtin.registry import aggregate, scalar
from frontend.errors import SqlError
from frontend.types.floats import round_to_float4
from frontend.types.pgvector import HALFVEC, VECTOR, VectorType, elements

Elements = tuple[float, ...]

_repeated_elements = lru_cache(maxsize=4)(elements)
"""`elements` for a right operand, which is usually the same for all rows."""


def _pair(kind: VectorType, left: bytes, right: bytes) -> tuple[Elements, Elements]:
    if len(left) != len(right):
        raise SqlError("22000", f"different {kind.name} dimensions {len(left) >> 2} and {len(right) >> 2}")
    return elements(left), _repeated_elements(right)


def _inner_product(left: Elements, right: Elements) -> float:
    return round_to_float4(sum(map(operator.mul, left, right)))


def _squared_distance(left: Elements, right: Elements) -> float:
    return round_to_float4(math.dist(left, right) ** 2)


def _cosine_distance(left: Elements, right: Elements) -> float:
    squares = round_to_float4(math.hypot(*left) ** 2) * round_to_float4(math.hypot(*right) ** 2)
    similarity = _inner_product(left, right) / math.sqrt(squares) if squares else math.nan
    return similarity if math.isnan(similarity) else 1 - max(-1.0, min(1.0, similarity))


_OF_ELEMENTS: dict[str, Callable[[Elements, Elements], float]] = {
    "l2_distance": lambda left, right: math.sqrt(_squared_distance(left, right)),
    "l1_distance": lambda left, right: round_to_float4(sum(map(abs, map(operator.sub, left, right)))),
    "cosine_distance": _cosine_distance,
    "inner_product": _inner_product,
    "{}_negative_inner_product": lambda left, right: -_inner_product(left, right),
    "{}_l2_squared_distance": _squared_distance,
}


def _distance(kind: VectorType, measure: Callable[[Elements, Elements], float], left: bytes, right: bytes) -> float:
    return measure(*_pair(kind, left, right))


def _arithmetic(kind: VectorType, operation: Callable[[float, float], float], left: bytes, right: bytes) -> bytes:
    exact = list(map(operation, *_pair(kind, left, right)))
    try:
        result = kind.value_of(exact)
    except SqlError:
        raise SqlError("22003", "value out of range: overflow") from None
    if operation is operator.mul and elements(result).count(0) > exact.count(0):
        raise SqlError("22003", "value out of range: underflow")
    return result


def _compare(test: Callable[[Elements, Elements], Any], left: bytes, right: bytes) -> Any:
    return test(elements(left), elements(right))


def _normalize(kind: VectorType, value: bytes) -> bytes:
    norm = math.hypot(*elements(value))
    return kind.value_of([number / norm if norm else 0.0 for number in elements(value)])


def _subvector(kind: VectorType, value: bytes, start: int, count: int) -> bytes:
    return kind.value_of(elements(value)[max(start - 1, 0) : max(start - 1 + count, 0)])


def _from_array(kind: VectorType, array: list[Any]) -> bytes:
    if array and isinstance(array[0], list):
        raise SqlError("22000", "array must be 1-D")
    if None in array:
        raise SqlError("22004", "array must not contain nulls")
    return kind.value_of([round_to_float4(float(number)) for number in array])


class _Sum:
    """The aggregate sum, which rounds after each row."""

    def __init__(self, kind: VectorType) -> None:
        self._kind = kind
        self._total: bytes | None = None

    def add(self, *arguments: bytes) -> None:
        self._total = _arithmetic(self._kind, operator.add, self._total, *arguments) if self._total else arguments[0]

    def result(self) -> bytes | None:
        return self._total


class _Average:
    """The aggregate avg, which adds in double precision."""

    def __init__(self, kind: VectorType) -> None:
        self._kind = kind
        self._totals: Elements = ()
        self._count = 0

    def add(self, *arguments: bytes) -> None:
        numbers = elements(*arguments)
        if self._count and len(numbers) != len(self._totals):
            raise SqlError("22000", f"expected {len(self._totals)} dimensions, not {len(numbers)}")
        self._totals = tuple(map(operator.add, self._totals, numbers)) if self._count else numbers
        self._count += 1

    def result(self) -> bytes | None:
        return self._kind.value_of([total / self._count for total in self._totals]) if self._count else None


def _register(kind: VectorType, other: VectorType) -> None:
    name = kind.name
    functions: dict[str, Callable[..., Any]] = {
        "vector_dims({0})": lambda value: len(value) >> 2,
        "vector_norm({0})" if kind is VECTOR else "l2_norm({0})": lambda value: math.hypot(*elements(value)),
        "l2_normalize({0})": partial(_normalize, kind),
        "binary_quantize({0})": lambda value: "".join(["01"[number > 0] for number in elements(value)]),
        "subvector({0},int4,int4)": partial(_subvector, kind),
        "{0}_concat({0},{0})": lambda left, right: kind.value_of(elements(left + right)),
        "{0}_cmp({0},{0})": partial(_compare, lambda left, right: (left > right) - (left < right)),
        "{0}_to_float4({0})": lambda value: list(elements(value)),
        f"{name}_to_{other.name}({name})": lambda value: other.value_of(elements(value)),
    }
    for function, measure in _OF_ELEMENTS.items():
        functions[f"{function.format(name)}({name},{name})"] = partial(_distance, kind, measure)
    for function in ("add", "sub", "mul"):
        functions[f"{name}_{function}({name},{name})"] = partial(_arithmetic, kind, getattr(operator, function))
    for function in ("eq", "ne", "lt", "le", "gt", "ge"):
        functions[f"{name}_{function}({name},{name})"] = partial(_compare, getattr(operator, function))
    for array in ("_int4", "_float4", "_float8", "_numeric"):
        functions[f"array_to_{name}({array})"] = partial(_from_array, kind)
    for signature, implementation in functions.items():
        scalar(f"vector.{signature.format(name)}")(implementation)
    aggregate(f"vector.sum({name})")(partial(_Sum, kind))
    aggregate(f"vector.avg({name})")(partial(_Average, kind))


_register(VECTOR, HALFVEC)
_register(HALFVEC, VECTOR)


def _bits(left: str, right: str) -> tuple[int, int]:
    if len(left) != len(right):
        raise SqlError("22000", f"different bit lengths {len(left)} and {len(right)}")
    return int(left or "0", 2), int(right or "0", 2)


@scalar("vector.hamming_distance(bit,bit)")
def hamming_distance(left: str, right: str) -> float:
    return float(operator.xor(*_bits(left, right)).bit_count())


@scalar("vector.jaccard_distance(bit,bit)")
def jaccard_distance(left: str, right: str) -> float:
    one, other = _bits(left, right)
    return 1 - (one & other).bit_count() / (one | other).bit_count() if one & other else 1.0
