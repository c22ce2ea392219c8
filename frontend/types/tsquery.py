"""The tsquery type: lexemes combined with the operators !, &, | and <N> (followed by).

A value is the byte string of PostgreSQL's binary format, which lists the nodes with each operator first and its right
operand next. The text form would not do, because it does not say how `a & b & c` is grouped. Functions work on the
tree that `tree_of` returns; the empty query has the tree None.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.context import Context, is_plain
from frontend.evaluation.large_values import text_cache
from frontend.types.characters import decode_utf8
from frontend.types.interface import BinaryReader, TypeBehavior
from frontend.types.tsvector import LEXEME_BYTES_MAX, QUOTED, SPACE, VALUE_BYTES_MAX, quoted, syntax_error, unescaped

NOT, AND, OR, PHRASE = 1, 2, 3, 4
DISTANCE_MAX = 16384
_TERM, _OPERATION = 1, 2
_PRIORITIES = {OR: 1, AND: 2, PHRASE: 3, NOT: 4}
_OPERAND = rf"(?sa)(?:{QUOTED}|((?:[^\s'\\!&|()<:]|\\.)(?>(?:[^\s\\!&|()<:]|\\.)*)))(?::([a-dA-D*]*+))?"
_OPERATOR = r"[&|]|<(?:-|([0-9]++))>(?!\Z)"


class Term(NamedTuple):
    """A lexeme in a query. `weights` has bit 0 for D up to bit 3 for A; 0 accepts all weights."""

    lexeme: bytes
    weights: int = 0
    is_prefix: bool = False


class Operation(NamedTuple):
    """An operator with its operands. `distance` is 0 except for PHRASE.

    NOT has one operand and the others have two. While a query is being built, None stands for a stop word.
    """

    operator: int
    operands: tuple[Any, ...]
    distance: int = 0


Node = Term | Operation
Token = Node | tuple[int, int] | str | None
"""An operand (None for a stop word), an (operator, distance) pair, or a parenthesis."""


def nodes(tree: Node | None) -> Iterator[Node]:
    """Yield the nodes of a tree in stored order."""
    stack = [] if tree is None else [tree]
    while stack:
        node = stack.pop()
        yield node
        if isinstance(node, Operation):
            stack += node.operands


def terms(tree: Node | None) -> list[Term]:
    """Return the terms of a tree from right to left."""
    return [node for node in nodes(tree) if isinstance(node, Term)]


def value_of(tree: Node | None) -> bytes:
    """Encode a tree. Raises 54000 if it exceeds PostgreSQL's limits."""
    parts, size = [], 0
    for node in nodes(tree):
        if isinstance(node, Term):
            parts.append(bytes((_TERM, node.weights, node.is_prefix)) + node.lexeme + b"\0")
            size += len(node.lexeme) + 1
            if size > VALUE_BYTES_MAX:
                raise SqlError("54000", "tsquery is too large")
        elif node.operator == PHRASE:
            parts.append(struct.pack(">BBH", _OPERATION, PHRASE, node.distance & 0xFFFF))
        else:
            parts.append(bytes((_OPERATION, node.operator)))
    return struct.pack(">I", len(parts)) + b"".join(parts)


@text_cache(64)
def tree_of(value: bytes) -> Node | None:
    """Decode a value. Raises 22P03 or 08P01 if it is malformed."""
    # The format is a count, and then the nodes in prefix order, with an operator's right operand before its left one.
    reader = BinaryReader(value)
    listed: list[Node] = []
    for _ in range(reader.integer(4)):
        kind, code = reader.integer(1), reader.integer(1)
        if kind == _TERM and code < 16:
            is_prefix = bool(reader.integer(1))
            listed.append(Term(decode_utf8(reader.string()).encode(), code, is_prefix))
        elif kind == _OPERATION and code in _PRIORITIES:
            listed.append(Operation(code, (), reader.integer(2) if code == PHRASE else 0))
        else:
            raise SqlError("22P03", "invalid tsquery: unrecognized node")
    reader.finish()

    # Read backward, that is postfix order: each operator finds its operands on top of the stack.
    stack: list[Node] = []
    for node in reversed(listed):
        if isinstance(node, Operation):
            count = 1 if node.operator == NOT else 2
            if len(stack) < count:
                raise SqlError("22P03", "invalid tsquery: an operator lacks an operand")
            stack[-count:] = [node._replace(operands=tuple(stack[-count:]))]
        else:
            stack.append(node)

    if len(stack) > 1:
        raise SqlError("22P03", "invalid tsquery: an operand lacks an operator")
    return stack[0] if stack else None


def checked_distance(distance: int) -> int:
    """Return the distance of a phrase operator, or raise 22023 if it is out of range."""
    if not 0 <= distance <= DISTANCE_MAX:
        message = f"distance in phrase operator must be an integer value between zero and {DISTANCE_MAX} inclusive"
        raise SqlError("22023", message)
    return distance


def tokens(text: str, operand: Callable[[str, int, bool], Node | None]) -> Iterator[Token]:
    """Yield the tokens of tsquery's text form. Raises 42601 for a syntax error.

    Args:
        operand: Converts the text, weights and prefix flag of an operand to a tree.
    """
    match_operand, match_operator = re.compile(_OPERAND).match, re.compile(_OPERATOR).match
    place = depth = 0
    wants_operand = True

    # Operands and binary operators alternate. `!` and `(` can precede an operand, and `)` can follow one.
    while place < len(text):
        character = text[place]
        end = place + 1
        if character in SPACE:
            pass
        elif wants_operand and character in "!(":
            depth += character == "("
            yield (NOT, 0) if character == "!" else character
        elif wants_operand and (found := match_operand(text, place)) and found[1] != "":
            # The letters after the colon select weights, from D (bit 0) to A (bit 3). A star asks for a prefix match.
            flags = (found[3] or "").upper()
            weights = sum(1 << bit for bit, letter in enumerate("DCBA") if letter in flags)
            yield operand(unescaped(found[1], found[2]), weights, "*" in flags)
            end, wants_operand = found.end(), False
        elif not wants_operand and character == ")" and depth:
            depth -= 1
            yield character
        elif not wants_operand and (found := match_operator(text, place)):
            # <-> means <1>. Six digits already exceed the largest distance, so no more are converted.
            distance = 1 if found[1] is None else checked_distance(int(found[1].lstrip("0")[:6] or 0))
            yield {"&": (AND, 0), "|": (OR, 0)}.get(character, (PHRASE, distance))
            end, wants_operand = found.end(), True
        else:
            raise syntax_error("tsquery", text)
        place = end

    # An empty query is valid, but one that ends with an operator is not.
    if wants_operand and text.strip(SPACE):
        raise SqlError("42601", f'no operand in tsquery: "{text}"')
    if depth:
        raise syntax_error("tsquery", text)


def parse(found: Iterable[Token]) -> list[Node | None]:
    """Combine a well-formed series of tokens by priority. Return a list of the tree, which is empty without tokens."""
    operands: list[Node | None] = []
    waiting: list[Any] = []

    def reduce(priority: int) -> None:
        while waiting and waiting[-1] != "(" and _PRIORITIES[waiting[-1][0]] >= priority:
            operator, distance = waiting.pop()
            count = 1 if operator == NOT else 2
            operands[-count:] = [Operation(operator, tuple(operands[-count:]), distance)]

    for token in found:
        if token is None or isinstance(token, Node):
            operands.append(token)
        elif token == ")":
            reduce(0)
            waiting.pop()
        else:
            if isinstance(token, tuple) and token[0] != NOT:
                reduce(_PRIORITIES[token[0]])
            waiting.append(token)
    reduce(0)
    return operands


def notify(context: Context, message: str, sqlstate: str = "00000", detail: str | None = None) -> None:
    """Send a notice if there is a client: index builds, for example, have none."""
    if not is_plain(context):
        context.notice(sqlstate, message, detail=detail)


def without_lexemes(context: Context, text: str) -> bytes:
    """Return the empty query, with PostgreSQL's notice."""
    notify(context, f'text-search query doesn\'t contain lexemes: "{text}"')
    return value_of(None)


def _input(text: str, typmod: int, context: Context) -> bytes:
    def term(lexeme: str, weights: int, is_prefix: bool) -> Term:
        if len(lexeme.encode()) > LEXEME_BYTES_MAX:
            raise SqlError("54000", f'word is too long in tsquery: "{text}"')
        return Term(lexeme.encode(), weights, is_prefix)

    trees = parse(tokens(text, term))
    return value_of(trees[0]) if trees else without_lexemes(context, text)


def text_of(node: Node | None, outer_priority: int = 0) -> str:
    """Print a tree, in parentheses if its operator binds less tightly than `outer_priority`."""
    if node is None:
        return ""
    if isinstance(node, Term):
        flags = "*" * node.is_prefix + "".join([letter for bit, letter in enumerate("ABCD") if node.weights & 8 >> bit])
        return quoted(node.lexeme) + (flags and ":" + flags)
    priority = _PRIORITIES[node.operator]
    if node.operator == NOT:
        return "!" + text_of(node.operands[0], priority)
    symbol = {AND: "&", OR: "|"}.get(node.operator) or ("<->" if node.distance == 1 else f"<{node.distance}>")
    left, right = node.operands
    text = f"{text_of(left, priority)} {symbol} {text_of(right, priority + (node.operator == PHRASE))}"
    return f"( {text} )" if priority < outer_priority else text


_CRC32_TABLE = [zlib.crc32(bytes([octet]), 0xFFFFFFFF) ^ 0xFFFFFFFF for octet in range(256)]
"""The standard CRC-32 lookup table."""


def legacy_crc32(data: bytes) -> int:
    """Return PostgreSQL's signed "legacy" CRC-32, which uses the reflected table with the non-reflected algorithm."""
    checksum = 0xFFFFFFFF
    for byte in data:
        checksum = _CRC32_TABLE[checksum >> 24 ^ byte] ^ (checksum << 8 & 0xFFFFFFFF)
    return (checksum ^ 0x7FFFFFFF) - 0x80000000


def node_key(node: Node) -> tuple[Any, ...]:
    """Return a key that orders trees as PostgreSQL does. It ignores weights and prefix flags."""
    if isinstance(node, Term):
        return 1, -legacy_crc32(node.lexeme), node.lexeme
    operands = tuple([node_key(each) for each in reversed(node.operands)])
    return 0, -node.operator, -len(operands), operands, -node.distance


def sort_key(value: bytes) -> tuple[Any, ...]:
    """Return a key in PostgreSQL's order: by the number of nodes, the size of the lexemes, and then the tree."""
    tree = tree_of(value)
    return value[:4], sum([len(term.lexeme) + 1 for term in terms(tree)]), () if tree is None else node_key(tree)


BEHAVIOR = TypeBehavior(
    _input,
    lambda value, context: text_of(tree_of(value)),
    lambda data, typmod, context: value_of(tree_of(bytes(data))),
    lambda value, context: value,
    sort_key=sort_key,
    hash_key=sort_key,
)
