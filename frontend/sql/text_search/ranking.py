"""ts_rank and ts_rank_cd (PostgreSQL manual, 12.3.3).

Applications store ranks and page through results by them, so the arithmetic rounds to float4 wherever PostgreSQL's
does. `weights` are those of D, C, B and A.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import cache, lru_cache

from frontend.evaluation.large_values import text_cache
from frontend.sql.text_search.matching import entries_with, holds, needle
from frontend.types.floats import round_to_float4 as single
from frontend.types.tsquery import AND, PHRASE, Node, Operation, Term, terms, tree_of
from frontend.types.tsvector import END, POSITION_MAX, START, entries, occurrences

Weights = tuple[float, ...]
DEFAULT_WEIGHTS = (single(0.1), single(0.2), single(0.4), 1.0)

_BY_LOG_LENGTH, _BY_LENGTH, _BY_DISTANCE, _BY_LEXEMES, _BY_LOG_LEXEMES, _BELOW_ONE = 1, 2, 4, 8, 16, 32
_NEAR_MAX = 100
_NO_POSITIONS = [POSITION_MAX << 2]
_SUM_OF_INVERSE_SQUARES = 1.64493406685


def _normalized(rank: float, vector: bytes, method: int, log_base: float, rounded: Callable[[float], float]) -> float:
    if method & (_BY_LOG_LENGTH | _BY_LENGTH):
        length = sum([len(occurrences(encoded)) or 1 for _, encoded in entries(vector)])
        if method & _BY_LOG_LENGTH:
            rank = rounded(rank / math.log(length + 1, log_base))
        if method & _BY_LENGTH:
            rank = rounded(rank / length)
    if method & _BY_LEXEMES:
        rank = rounded(rank / vector.count(START))
    if method & _BY_LOG_LEXEMES:
        rank = rounded(rank / math.log(vector.count(START) + 1, 2))
    return single(rank / rounded(rank + 1) if method & _BELOW_ONE else rank)


@text_cache(64)
def ranker(query: bytes, method: int = 0, weights: Weights = DEFAULT_WEIGHTS) -> Callable[[bytes], float]:
    """Return the function that computes ts_rank of a tsvector."""
    tree = tree_of(query)
    distinct = {term.lexeme: term for term in reversed(terms(tree))}
    needles = [needle(distinct[lexeme]) for lexeme in sorted(distinct)]
    if isinstance(tree, Operation) and tree.operator in (AND, PHRASE) and len(needles) > 1:
        rank = _by_proximity(needles, weights)
    else:
        rank = _by_frequency(needles, weights)
    if not method:
        return rank
    return lambda vector: _normalized(rank(vector), vector, method, 2, single) if vector else 0.0


def _by_frequency(needles: list[bytes], weights: Weights) -> Callable[[bytes], float]:
    @lru_cache(maxsize=1024)
    def score(encoded: bytes) -> float:
        """Sum the weights of a lexeme's occurrences, the nth divided by n², and count the highest in full."""
        found = [weights[each & 3] for each in occurrences(encoded) or _NO_POSITIONS]
        total, highest = 0.0, max(found)
        for number, weight in enumerate(found, 1):
            total = single(total + single(weight / number**2))
        counted = single(highest / (found.index(highest) + 1) ** 2)
        return single(single(highest + total) - counted) / _SUM_OF_INVERSE_SQUARES

    def rank(vector: bytes) -> float:
        total = 0.0
        for wanted in needles:
            for encoded in entries_with(vector, wanted).values():
                total = single(total + score(encoded))
        return single(total / len(needles)) if len(needles) > 1 else total

    rounded_score = lru_cache(maxsize=1024)(lambda encoded: single(score(encoded)))

    def rank_of_one_word(vector: bytes) -> float:
        _, found, rest = vector.partition(needles[0])
        return rounded_score(rest.partition(START)[0]) if found else 0.0

    return rank_of_one_word if len(needles) == 1 and needles[0].endswith(END) else rank


def _by_proximity(needles: list[bytes], weights: Weights) -> Callable[[bytes], float]:
    """Return a ranking by how close the terms are to each other, like PostgreSQL's calc_rank_and."""

    @cache
    def score(one: int, other: int, distance: int) -> float:
        nearness = single(1e-30 if distance > _NEAR_MAX else 1 / (1.005 + 0.05 * math.exp(distance / 1.5 - 2)))
        return single(math.sqrt(single(single(weights[one] * weights[other]) * nearness)))

    def rank(vector: bytes) -> float:
        # Each pair of occurrences of different terms has a score, and the scores combine like independent
        # probabilities. An occurrence is its position shifted left by two bits, plus its weight.
        total = -1.0
        earlier: list[list[int]] = []
        for wanted in needles:
            own = None
            for encoded in entries_with(vector, wanted).values():
                own = occurrences(encoded) or _NO_POSITIONS
                for others in earlier:
                    for one in own:
                        for other in others:
                            distance = abs((one >> 2) - (other >> 2))
                            if distance or own is _NO_POSITIONS or others is _NO_POSITIONS:
                                pair = score(
                                    one & 3, other & 3, distance if 0 < distance <= _NEAR_MAX else POSITION_MAX
                                )
                                total = pair if total < 0 else single(1 - (1 - total) * (1 - pair))
            if own is not None:
                earlier.append(own)
        if total >= 0:
            return total
        return single(1e-20) if vector else 0.0

    return rank


@text_cache(64)
def _needles(query: bytes) -> list[tuple[Term, bytes]]:
    return [(term, needle(term)) for term in set(terms(tree_of(query)))]


def cover_density(vector: bytes, query: bytes, method: int = 0, weights: Weights = DEFAULT_WEIGHTS) -> float:
    """Compute ts_rank_cd: the sum over the query's covers of their mean weight, reduced by the other words in them."""
    tree, wanted = tree_of(query), _needles(query)

    # Collect the occurrences of the query's terms. Each has its position above two bits of weight, so they sort by
    # position. A term may be restricted to some weights, and 15 is the mask of all four.
    matched: dict[tuple[int, int], list[Term]] = {}
    for term, own in wanted:
        for place, encoded in entries_with(vector, own).items():
            for each in occurrences(encoded):
                if (term.weights or 15) >> (each & 3) & 1:
                    matched.setdefault((each, place), []).append(term)
    if tree is None or not matched:
        return 0.0
    found = [(key[0], matched[key]) for key in sorted(matched)]

    # A cover is a shortest span that satisfies the query. Its score uses the harmonic mean of the weights, and `noise`
    # is the number of other words in it, which is negative if lexemes share a position.
    total = inverse_distances = previous = 0.0
    count = 0
    for first, last in _covers(tree, found):
        begin, end = found[first][0] >> 2, found[last][0] >> 2
        inverse = sum([1 / weights[each & 3] if weights[each & 3] else math.inf for each, _ in found[first : last + 1]])
        noise = (end - begin) - (last - first)
        total += (last - first + 1) / inverse / (1 + (noise if noise >= 0 else (last - first) // 2))
        middle = (begin + end) / 2
        if count and middle > previous:
            inverse_distances += 1 / (middle - previous)
        previous, count = middle, count + 1

    # One of the normalizations divides by the harmonic mean of the distances between covers.
    if not method:
        return single(total)
    if method & _BY_DISTANCE and inverse_distances:
        total /= count / inverse_distances
    return _normalized(total, vector, method, math.e, float)


def _covers(tree: Node, found: list[tuple[int, list[Term]]]) -> Iterator[tuple[int, int]]:
    """Yield the first and last index of each shortest range of occurrences that matches the query."""

    def extend(indexes: range) -> int | None:
        positions: dict[Term, set[int]] = {}
        for index in indexes:
            for term in found[index][1]:
                positions.setdefault(term, set()).add(found[index][0] >> 2)
            if holds(tree, lambda term: positions.get(term, ())):
                return index
        return None

    if isinstance(tree, Term):
        yield from enumerate(range(len(found)))
        return
    start = 0
    while (last := extend(range(start, len(found)))) is not None:
        first = extend(range(last, start - 1, -1))
        assert first is not None
        yield first, last
        start = first + 1
