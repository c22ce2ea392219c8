"""Evaluates a tsquery: the operator @@, the keys for a GIN search, and rewriting.

Outside a phrase, the operators are Boolean. Inside one, each operand evaluates to the set of positions at which a match
ends (`Matches`).

Hot path: `matcher` compiles a query to closures, in which a term without weights is one call of `bytes.find`.
`python -m loadtest.text_search` measures it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from functools import reduce
from typing import Any, NamedTuple

from frontend.evaluation.large_values import text_cache
from frontend.types.tsquery import AND, NOT, OR, PHRASE, Node, Operation, Term, node_key, tree_of
from frontend.types.tsvector import END, START, occurrences

Positions = Callable[[Term], Collection[int] | None]
"""Returns the positions of a term in a document, or None if it occurs in a tsvector without positions."""

_GROUPS_MAX = 16


class Matches(NamedTuple):
    """Where an operand of a phrase matches: at `ends`, or everywhere else if `is_negated`.

    Each match begins `width` positions before its end.
    """

    ends: Collection[int]
    is_negated: bool = False
    width: int = 0

    @property
    def exist(self) -> bool:
        """Check whether there is any match."""
        return self.is_negated or bool(self.ends)


def needle(term: Term) -> bytes:
    """Return the bytes that a tsvector contains if it has the term's lexeme, or a lexeme with that prefix."""
    return START + term.lexeme + (b"" if term.is_prefix else END)


def entries_with(vector: bytes, wanted: bytes) -> dict[int, bytes]:
    """Return the encoded occurrences of each lexeme that matches a `needle`, by their offset in the tsvector."""
    found = {}
    place = vector.find(wanted)
    while place >= 0:
        start = vector.find(END, place) + 1
        place = vector.find(START, start)
        found[start] = vector[start:place] if place >= 0 else vector[start:]
        place = place if vector.startswith(wanted, place) else -1  # Lexemes with the same prefix are adjacent.
    return found


def _positions(vector: bytes, term: Term) -> set[int] | None:
    found = entries_with(vector, needle(term)).values()
    if b"" in found:
        return None
    weights = term.weights or 15
    return {each >> 2 for each in occurrences(b"".join(found)) if weights >> (each & 3) & 1}


def phrase_matches(node: Node, positions: Positions) -> Matches | None:
    """Evaluate a node inside a phrase. Return None if the result depends on positions that the document lacks."""
    if isinstance(node, Term):
        found = positions(node)
        return None if found is None else Matches(found)
    left = phrase_matches(node.operands[0], positions)
    if node.operator == NOT:
        return left and left._replace(is_negated=not left.is_negated)
    right = phrase_matches(node.operands[1], positions)

    # A side without any match decides AND and a phrase, even if the other side is unknown.
    missing = [side is not None and not side.exist for side in (left, right)]
    if all(missing) if node.operator == OR else any(missing):
        return Matches(())
    if left is None or right is None:
        return None

    # A match is known by its last position and its width. Shift both sides so that matches that belong together end at
    # the same position: across the distance for a phrase, and to the wider side for AND and OR.
    left_width, right_width = 0 if missing[0] else left.width, 0 if missing[1] else right.width
    if node.operator == PHRASE:
        width, left_shift, right_shift = left_width + node.distance + right_width, node.distance + right_width, 0
    else:
        width = max(left_width, right_width)
        left_shift, right_shift = width - left_width, width - right_width
    one, other = {end + left_shift for end in left.ends}, {end + right_shift for end in right.ends}

    # What remains is an intersection, in which a negated side means all positions except its own.
    is_or = node.operator == OR  # De Morgan: a | b is !(!a & !b)
    if left.is_negated != is_or and right.is_negated != is_or:
        return Matches(one | other, not is_or, width)
    if left.is_negated != is_or:
        return Matches(other - one, is_or, width)
    return Matches(one - other if right.is_negated != is_or else one & other, is_or, width)


def holds(node: Node, positions: Positions) -> bool:
    """Check whether a document matches a query."""
    if isinstance(node, Term) or node.operator == PHRASE:
        found = phrase_matches(node, positions)
        return isinstance(node, Term) if found is None else found.exist
    left = holds(node.operands[0], positions)
    if node.operator == NOT:
        return not left
    return left if left == (node.operator == OR) else holds(node.operands[1], positions)


@text_cache(64)
def matcher(query: bytes) -> Callable[[bytes], bool]:
    """Return a function that checks whether a tsvector matches the query. The empty query matches nothing."""
    tree = tree_of(query)
    return (lambda vector: False) if tree is None else _compiled(tree)


def _compiled(node: Node) -> Callable[[bytes], bool]:
    if isinstance(node, Term) and not node.weights:
        wanted = needle(node)
        return lambda vector: vector.find(wanted) >= 0
    if isinstance(node, Term):
        return lambda vector: _positions(vector, node) != set()
    if node.operator == PHRASE:
        needed = [needle(group[0]) for group in required_terms(node) if len(group) == 1]

        def has_phrase(vector: bytes) -> bool:
            return -1 not in map(vector.find, needed) and holds(node, lambda term: _positions(vector, term))

        return has_phrase
    left = _compiled(node.operands[0])
    if node.operator == NOT:
        return lambda vector: not left(vector)
    right = _compiled(node.operands[1])
    if node.operator == AND:
        return lambda vector: left(vector) and right(vector)
    return lambda vector: left(vector) or right(vector)


def required_terms(node: Node) -> list[list[Term]]:
    """Return groups of terms such that every matching document has at least one term of each group."""
    if isinstance(node, Term):
        return [[node]]
    if node.operator == NOT:
        return []
    left, right = required_terms(node.operands[0]), required_terms(node.operands[1])
    if node.operator != OR:
        return left + right
    return [one + other for one in left[:_GROUPS_MAX] for other in right[:_GROUPS_MAX]][:_GROUPS_MAX]


def needs_only_lexemes(query: bytes) -> bool:
    """Check whether every document matches that has a term of each group of `required_terms`."""

    def group_count(node: Node) -> float:
        if isinstance(node, Term):
            return math.inf if node.weights else 1
        if node.operator in (NOT, PHRASE):
            return math.inf
        left, right = map(group_count, node.operands)
        if node.operator == AND:
            return left + right
        return left * right if left * right <= _GROUPS_MAX else math.inf

    tree = tree_of(query)
    return tree is not None and group_count(tree) < math.inf


def without_negations(node: Node) -> Node | None:
    """Return the part of a query that an index can use, or None if there is none."""
    if isinstance(node, Term) or node.operator == NOT:
        return node if isinstance(node, Term) else None
    left, right = without_negations(node.operands[0]), without_negations(node.operands[1])
    if left is None or right is None:
        return None if node.operator == OR else left or right
    return node._replace(operands=(left, right))


def rewritten(tree: Node | None, target: Node | None, substitute: Node | None) -> Node | None:
    """Replace `target` in a tree, as ts_rewrite does. The order of the operands of & and | does not matter."""
    if tree is None or target is None:
        return tree
    wanted = _flattened(target)

    def replaced(node: Node) -> Node | None:
        if node_key(node) == node_key(wanted):
            return substitute
        if isinstance(node, Term):
            return node

        # The target may also be a subset of this node's operands, as `a & b` is of `a & c & b`. Remove its operands one
        # by one, and restore them all if one is missing.
        rest: list[Any] = list(node.operands)
        added: list[Node] = []
        if isinstance(wanted, Operation) and wanted.operator == node.operator in (AND, OR):
            keys = list(map(node_key, rest))
            for key in map(node_key, wanted.operands):
                if key not in keys:
                    rest = list(node.operands)
                    break
                del rest[keys.index(key)], keys[keys.index(key)]
            else:
                added = [] if substitute is None else [_flattened(substitute, merges=False)]
                rest = sorted(rest + added, key=node_key, reverse=True)

        # The substitute is not searched again. An empty one removes operands, and an operator with too few goes too.
        kept = [each if added and each is added[0] else replaced(each) for each in rest]
        operands = tuple([each for each in kept if each is not None])
        if len(operands) < (1 if node.operator == NOT else 2):
            return operands[0] if operands else None
        return node._replace(operands=operands)

    result = replaced(_flattened(tree))
    return result and _binary(result)


def canonical(tree: Node | None) -> Node | None:
    """Return an equivalent tree in which the operands of & and | are sorted."""
    return tree and _binary(_flattened(tree))


def _flattened(node: Node, *, merges: bool = True) -> Node:
    """Sort the operands of & and |. With `merges`, nested operations become one with many operands."""
    if isinstance(node, Term):
        return node
    operands = [_flattened(each, merges=merges) for each in node.operands]
    if node.operator in (AND, OR):
        merged = [
            part
            for each in operands
            for part in (each.operands if isinstance(each, Operation) and each.operator == node.operator else (each,))
        ]
        operands = sorted(merged if merges else operands, key=node_key, reverse=True)
    return node._replace(operands=tuple(operands))


def _binary(node: Node) -> Node:
    """Split operations with many operands into pairs, in PostgreSQL's order."""
    if isinstance(node, Term):
        return node
    *others, last = [_binary(each) for each in node.operands]
    return (
        reduce(lambda right, left: node._replace(operands=(left, right)), others[-1:] + others[:-1], last)
        if (others)
        else node._replace(operands=(last,))
    )
