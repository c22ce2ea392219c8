"""The functions and operators of the pgvector extension, for the types vector and halfvec.

pgvector adds float4 numbers in an order that depends on the CPU. Here a sum is computed in double precision and then
rounded to float4, so distances can differ from pgvector's in the last digits of a float4.

Hot path: an exact search computes a distance for each row (`python -m loadtest.vectors`). NumKong computes the sums if
it is installed. Distances are immutable and may be index keys, so its result is used only if it is certain to round to
the same float4 as Python's.
"""

from __future__ import annotations

import math
import operator
from array import array
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

from frontend.builtin.registry import aggregate, scalar
from frontend.errors import SqlError
from frontend.evaluation.vector_kernels import vector_kernels
from frontend.types.floats import round_to_float4
from frontend.types.pgvector import DIMENSIONS_MAX, HALFVEC, VECTOR, VectorType, elements
from storage.optimizations import ENABLED

Elements = tuple[float, ...]

_RELATIVE_ERROR_MAX = 4 * DIMENSIONS_MAX * 2.0**-53
"""A bound on the difference between two sums of the same terms in double precision, relative to their magnitude."""

_repeated_elements = lru_cache(maxsize=4)(elements)
"""`elements` for a right operand, which is usually the same for all rows."""


def _pair(kind: VectorType, left: bytes, right: bytes) -> tuple[Elements, Elements]:
    if len(left) != len(right):
        raise SqlError("22000", f"different {kind.name} dimensions {len(left) >> 2} and {len(right) >> 2}")
    return elements(left), _repeated_elements(right)


def _certain(total: float, magnitude: float) -> float | None:
    """Round a sum to float4, or return None if another order of its terms could give another result.

    `magnitude` is at least the sum of the terms' absolute values.
    """
    error = magnitude * _RELATIVE_ERROR_MAX
    low, high = array("f", (total - error, total + error))
    return low if low == high else None


@lru_cache(maxsize=4)
def _repeated_operand(value: bytes) -> tuple[memoryview[float], float, float]:
    """Return the elements of a right operand, the sum of their squares, and that sum as a float4."""
    view, square = memoryview(value).cast("f"), math.hypot(*elements(value)) ** 2
    return view, square, round_to_float4(square)


def _products(kind: VectorType, left: bytes, right: bytes) -> tuple[float, float]:
    """Return the inner product and the product of the squared norms, from sums that are rounded to float4."""
    if ENABLED.vector_kernels and len(left) == len(right) and (kernels := vector_kernels()) is not None:
        view, (other, other_square, rounded_square) = memoryview(left).cast("f"), _repeated_operand(right)
        square = kernels.dot(view, view)
        product = _certain(kernels.dot(view, other), math.sqrt(square * other_square))
        if product and (rounded := _certain(square, square)) is not None:
            return product, rounded * rounded_square
    one, two = _pair(kind, left, right)
    squares = round_to_float4(math.hypot(*one) ** 2) * _repeated_operand(right)[2]
    return round_to_float4(sum(map(operator.mul, one, two, strict=False))), squares


def _squared_distance(kind: VectorType, left: bytes, right: bytes) -> float:
    if ENABLED.vector_kernels and len(left) == len(right) and (kernels := vector_kernels()) is not None:
        total = kernels.sqeuclidean(memoryview(left).cast("f"), _repeated_operand(right)[0])
        if (rounded := _certain(total, total)) is not None:
            return rounded
    return round_to_float4(math.dist(*_pair(kind, left, right)) ** 2)


def _cosine_distance(kind: VectorType, left: bytes, right: bytes) -> float:
    product, squares = _products(kind, left, right)
    similarity = product / math.sqrt(squares) if squares else math.nan
    if similarity > 1:  # Rounding can put the cosine outside its range.
        return 0.0
    return 2.0 if similarity < -1 else 1 - similarity


def _l1_distance(kind: VectorType, left: bytes, right: bytes) -> float:
    return round_to_float4(sum(map(abs, map(operator.sub, *_pair(kind, left, right), strict=False))))


_DISTANCES: dict[str, Callable[[VectorType, bytes, bytes], float]] = {
    "l2_distance": lambda kind, left, right: math.sqrt(_squared_distance(kind, left, right)),
    "l1_distance": _l1_distance,
    "cosine_distance": _cosine_distance,
    "inner_product": lambda kind, left, right: _products(kind, left, right)[0],
    "{}_negative_inner_product": lambda kind, left, right: -_products(kind, left, right)[0],
    "{}_l2_squared_distance": _squared_distance,
}


def _arithmetic(kind: VectorType, operation: Callable[[float, float], float], left: bytes, right: bytes) -> bytes:
    exact = list(map(operation, *_pair(kind, left, right), strict=False))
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


def _from_array(kind: VectorType, items: list[Any]) -> bytes:
    if items and isinstance(items[0], list):
        raise SqlError("22000", "array must be 1-D")
    if None in items:
        raise SqlError("22004", "array must not contain nulls")
    return kind.value_of(array("f", map(float, items)))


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
        self._totals = tuple(map(operator.add, self._totals, numbers, strict=False)) if self._count else numbers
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
    for function, measure in _DISTANCES.items():
        functions[f"{function.format(name)}({name},{name})"] = partial(measure, kind)
    for function in ("add", "sub", "mul"):
        functions[f"{name}_{function}({name},{name})"] = partial(_arithmetic, kind, getattr(operator, function))
    for function in ("eq", "ne", "lt", "le", "gt", "ge"):
        functions[f"{name}_{function}({name},{name})"] = partial(_compare, getattr(operator, function))
    for source in ("_int4", "_float4", "_float8", "_numeric"):
        functions[f"array_to_{name}({source})"] = partial(_from_array, kind)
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
