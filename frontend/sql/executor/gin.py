"""Inverted indexes (USING gin): one entry per item of a value, searched by the items that a condition requires.

    value   {"tags": ["a", "b"]}   ──items──▶  tags, a, b    one entry each: prefix + part + item + row key suffix
    query   @> {"tags": ["b"]}     ──wants──▶  tags and b    every matching row has all of them; other rows may too

The index therefore only returns candidate rows, and the condition is rechecked on each. An `OperatorClass` defines the
items of a value. Items are byte strings, and no item is a prefix of another.

A search reads the posting lists of all required items in round-robin order, one chunk at a time. The shortest list ends
first and supplies the candidates. The other lists eliminate candidates for as long as that is cheaper than reading the
rows. A frequent item therefore costs no more than a rare item in the same search.

The GiST and SP-GiST indexes of geometric types are stored in the same way, with one item per value. The items that
their conditions require are too many to list, so a `spatial.Window` stands for them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from hashlib import blake2b
from typing import Any, NamedTuple

from frontend.sql.executor import spatial
from frontend.sql.executor.key_ranges import INTEGER_RANGES
from frontend.sql.executor.spatial import Reader
from frontend.sql.executor.state import ELEMENT_BYTES, check_memory_limit
from frontend.sql.text_search.matching import needs_only_lexemes, required_terms
from frontend.types import oids
from frontend.types.arrays import flatten
from frontend.types.hstore import members
from frontend.types.json_types import JsonNumber, parse_json
from frontend.types.numeric import parse_numeric
from frontend.types.registry import element_type
from frontend.types.trigrams import indexed_trigrams, pattern_trigrams, similar_prefixes, similar_trigrams
from frontend.types.tsquery import tree_of
from frontend.types.tsvector import lexemes
from storage.catalog.objects import SPATIAL_CLASSES, Index
from storage.catalog.type_oids import CUBE, HSTORE, form_of
from storage.encoding.keys import KeyColumn, column_encoder, prefix, successor
from storage.store import Scan

Items = set[bytes]
Groups = list[Items] | spatial.Window | None
"""The items that a condition requires: a matching row has at least one item of each group. None means that any row may
match. A window is one group.
"""

CHUNK_ENTRIES = 512
ROW_ENTRIES = 4
"""Cost of reading one row, in index entries."""
EXPRESSION_ENTRIES = 100
"""Cost of computing an indexed expression such as to_tsvector again, in index entries."""

_text = column_encoder(KeyColumn(oids.TEXT, nullable=False))
_number = column_encoder(KeyColumn(oids.NUMERIC, nullable=False))


class OperatorClass(NamedTuple):
    """A GIN operator class, specialized for the type of the indexed values.

    Attributes:
        items: Extracts the items (the GIN keys) of an indexed value.
        wants: For each operator, a function from the other operand to a list of item sets. A matching row has at least
            one item of each set. A result of None means that any row may match.
        decides: Checks whether, for this other operand, every row that has an item of each set does match.
        null_item: The item of NULL, which otherwise has no entry.
    """

    items: Callable[[Any], Items]
    wants: dict[str, Callable[[Any], Groups]]
    decides: Callable[[Any], bool] | None = None
    null_item: bytes = b""


class Complete(list[bytes]):
    """A chunk of candidates that have an item of every group, because all posting lists were read to their ends."""


def _all(items: Items) -> Groups:
    return [{item} for item in items] or None


# ── arrays ──────────────────────────────────────────────────────────────────────────────────────────────────────────

_EMPTY, _HAS_NULL = b"\x00", b"\x01"  # Markers. Element items start with a different byte.


def _array_class(element: int) -> OperatorClass:
    encode = column_encoder(KeyColumn(element, nullable=False))

    def elements(value: list[Any]) -> Items:
        return {b"\x02" + encode(item) for item in flatten(value) if item is not None}

    def items(value: list[Any]) -> Items:
        if not value:
            return {_EMPTY}
        return elements(value) | {_HAS_NULL} if None in flatten(value) else elements(value)

    def contains(value: list[Any]) -> Groups:
        return [set()] if None in flatten(value) else _all(elements(value))

    return OperatorClass(
        items,
        {
            "@>": contains,
            "&&": lambda value: [elements(value)],
            "<@": lambda value: [elements(value) | {_EMPTY}],
            "=": lambda value: _all(items(value)),
        },
    )


# ── jsonb ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _scalar(value: Any, of_member: bool) -> bytes:
    """Encode a JSON scalar as an item. String array elements count as keys, because `?` matches both."""
    if isinstance(value, JsonNumber):
        return b"n" + _number(parse_numeric(value))
    if isinstance(value, str):
        return (b"v" if of_member else b"k") + _text(value)
    if value is None:
        return b"0"
    return b"t" if value else b"f"


def _document_items(text: str) -> Items:
    """Return the items for all keys and scalar values of a document, at any depth."""
    found: Items = set()
    stack = [(parse_json(text), False)]
    while stack:
        value, of_member = stack.pop()
        if isinstance(value, dict):
            found.update([b"k" + _text(key) for key in value])
            stack += [(member, True) for member in value.values()]
        elif isinstance(value, list):
            stack += [(element, False) for element in value]
        else:
            found.add(_scalar(value, of_member))
    return found


def _path_items(text: str) -> Items:
    """Return a hash of each scalar value together with its key path, for jsonb_path_ops."""
    found: Items = set()
    stack: list[tuple[Any, bytes]] = [(parse_json(text), b"")]
    while stack:
        value, path = stack.pop()
        if isinstance(value, dict):
            stack += [(member, path + _text(key)) for key, member in value.items()]
        elif isinstance(value, list):
            stack += [(element, path) for element in value]
        else:
            found.add(blake2b(path + _scalar(value, False), digest_size=8).digest())
    return found


def _keys(texts: list[Any]) -> Items:
    return {b"k" + _text(text) for text in flatten(texts) if text is not None}


_KEY_TESTS: dict[str, Callable[[Any], Groups]] = {
    "?": lambda key: [{b"k" + _text(key)}],
    "?|": lambda texts: [_keys(texts)],
    "?&": lambda texts: _all(_keys(texts)),
}
_JSONB = OperatorClass(_document_items, {"@>": lambda text: _all(_document_items(text)), **_KEY_TESTS})
_JSONB_PATHS = OperatorClass(_path_items, {"@>": lambda text: _all(_path_items(text))})


# ── hstore ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def _member(name: str, text: str | None) -> bytes:
    return b"m" + _text(name) + (b"0" if text is None else b"1" + _text(text))


def _names_and_members(value: str) -> Items:
    pairs = members(value).items()
    return {b"k" + _text(name) for name, _ in pairs} | {_member(*pair) for pair in pairs}


_HSTORE = OperatorClass(
    _names_and_members, {"@>": lambda value: _all({_member(*pair) for pair in members(value).items()}), **_KEY_TESTS}
)


# ── text ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _groups(groups: set[str]) -> Items:
    return {_text(group) for group in groups}


_TRIGRAMS = OperatorClass(
    lambda text: _groups(indexed_trigrams(text)),
    {
        "~~": lambda pattern: _all(_groups(pattern_trigrams(pattern))),
        "~~*": lambda pattern: _all(_groups(pattern_trigrams(pattern))),
        "=": lambda text: _all(_groups(indexed_trigrams(text))),
        "%": lambda text: None if (found := similar_trigrams(text)) is None else [found],
        "% in C": lambda text: [similar_prefixes(text)],
    },
)


def _lexeme_groups(query: bytes) -> Groups:
    """Return the groups for `@@ query`. The item of a prefix has no terminator, so its scan covers all its lexemes."""
    tree = tree_of(query)
    groups = [[]] if tree is None else required_terms(tree)
    return [{term.lexeme + (b"" if term.is_prefix else b"\0") for term in group} for group in groups] or None


_LEXEMES = OperatorClass(
    lambda vector: {lexeme + b"\0" for lexeme in lexemes(vector)},
    {"@@": _lexeme_groups, "@@@": _lexeme_groups},
    needs_only_lexemes,
)


def _value_class(type_oid: int) -> OperatorClass:
    """Return the btree_gin operator class of a type, in which a value is its own only item."""
    encode = column_encoder(KeyColumn(type_oid, nullable=False))
    low, high = INTEGER_RANGES.get(type_oid, (None, None))

    def equal(value: Any) -> Groups:
        """Return the groups for `= value`. The operand can be of a wider integer type than the column."""
        return [set() if low is not None and not low <= value <= high else {encode(value)}]

    return OperatorClass(lambda value: {encode(value)}, {"=": equal})


def with_operand(operator: str, type_oid: int) -> str:
    """Return the key in `OperatorClass.wants` of an operator whose other operand can have several types."""
    return f"{operator} {type_oid}"


@cache
def _spatial_class(type_oid: int) -> OperatorClass:
    """Return the operator class of a spatial type. Each of its operators implies that bounding boxes overlap."""
    curve = spatial.Curve(type_oid)
    operators = ("&&", "@>", "<@", "=" if form_of(type_oid) == CUBE else "~=")
    wants: dict[str, Callable[[Any], Groups]] = {
        with_operand(operator, operand): partial(spatial.window_for, type_oid, operand)
        for operator in operators
        for operand in spatial.TYPES
    }
    return OperatorClass(lambda value: {curve.key(value)}, wants, null_item=spatial.NULL_KEY)


def operator_class(name: str | None, type_oid: int) -> OperatorClass:
    """Return the operator class `name` for values of type `type_oid`; None selects the type's default."""
    element = element_type(type_oid)
    if name in SPATIAL_CLASSES:
        return _spatial_class(SPATIAL_CLASSES[name])
    if name in ("gin_trgm_ops", "gist_trgm_ops"):
        return _TRIGRAMS
    if type_oid == oids.JSONB:
        return _JSONB_PATHS if name == "jsonb_path_ops" else _JSONB
    if form_of(type_oid) == oids.TSVECTOR:
        return _LEXEMES
    if form_of(type_oid) == HSTORE:
        return _HSTORE
    return _array_class(element) if element else _value_class(type_oid)


def index_classes(index: Index) -> list[OperatorClass]:
    """Return the operator class of each key part of an inverted index."""
    return [operator_class(part.operator_class, part.type) for part in index.key]


# ── entries ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def entry_maker(storage: int, index_id: int, classes: Sequence[OperatorClass]) -> Callable[..., Items]:
    """Return a function from an index's key values to the row's entry keys, without the row key suffix."""
    start = prefix(storage, index_id)
    parts = [
        (start + bytes([place]), one.items, [one.null_item] * bool(one.null_item)) for place, one in enumerate(classes)
    ]

    def entries(*values: Any) -> Items:
        return {
            base + item
            for (base, items, of_null), value in zip(parts, values, strict=True)
            for item in (of_null if value is None else items(value))
        }

    return entries


class Search:
    """Finds the candidate rows for a set of conditions in an inverted index. The caller must recheck them.

    Args:
        wants: For each condition, (0-based index column, function from the operand to a list of item sets). A matching
            row has at least one item of each set.
        row_entries: The cost of reading and rechecking a candidate, in index entries.
    """

    def __init__(
        self,
        storage: int,
        index_id: int,
        wants: Sequence[tuple[int, Callable[[Any], Groups]]],
        row_entries: int = ROW_ENTRIES,
    ) -> None:
        self._row_entries = row_entries
        self._rows = prefix(storage, 0)
        self._start = prefix(storage, index_id)
        self._wants = wants

    def __call__(self, reader: Reader, operands: Sequence[Any]) -> Iterator[list[bytes]]:
        """Yield the row key suffixes of the candidates in chunks. Empty chunks serve as yield points."""
        # A matching row is in every list. Without any list, every row is a candidate.
        lists: list[_List | _WindowList] = []
        for (part, want), operand in zip(self._wants, operands, strict=True):
            if operand is None:
                return  # The operators are strict.
            base = self._start + bytes([part])
            if isinstance(groups := want(operand), spatial.Window):
                lists.append(_WindowList(groups.suffixes(reader, base)))
            else:
                lists += [_List(reader, [base + item for item in group]) for group in groups or ()]
        if not lists:
            yield from self._everything(reader)
            return

        # Read the lists in turns until the shortest ends, so that a frequent item costs no more than a rare one.
        while not any(one.done for one in lists):
            for one in lists:
                one.read()
                if one.done:
                    break
            yield []
        best = min([one for one in lists if one.done], key=lambda one: len(one.found))
        candidates = best.found
        rest = [one for one in lists if one is not best]

        # Intersecting with the other lists pays only while it is cheaper than fetching and rechecking the candidates.
        budget = len(candidates) * self._row_entries
        while rest and budget > 0:
            budget -= CHUNK_ENTRIES
            one = rest[0]
            if not one.done:
                one.read()
                yield []
            if one.done:
                candidates &= one.found
                rest.pop(0)

        # `Complete` tells the caller that every list was applied.
        ordered = sorted(candidates)
        for place in range(0, len(ordered), CHUNK_ENTRIES):
            yield (list if rest else Complete)(ordered[place : place + CHUNK_ENTRIES])

    def _everything(self, reader: Reader) -> Iterator[list[bytes]]:
        """Yield the key suffixes of all rows, for conditions that require no item."""
        skip = len(self._rows)
        scan = reader.scan(self._rows, successor(self._rows))
        while not scan.done:
            yield [key[skip:] for key, _ in scan.fetch(CHUNK_ENTRIES)]


class _List:
    """The union of the posting lists of a group of items, as far as it has been read."""

    def __init__(self, reader: Reader, entries: list[bytes]) -> None:
        self.found: set[bytes] = set()
        self._reader = reader
        self._waiting = entries
        self._scan: Scan | None = None
        self.done = not entries

    def read(self) -> None:
        """Read the next chunk of entries into `found`."""
        if self._scan is None:
            low = self._waiting.pop()
            self._scan = self._reader.scan(low, successor(low))
        self.found.update([suffix for _, suffix in self._scan.fetch(CHUNK_ENTRIES)])
        if self._scan.done:
            self._scan = None
            self.done = not self._waiting


class _WindowList:
    """The entries in a window of a spatial index, as far as they have been read."""

    def __init__(self, chunks: Iterator[list[bytes]]) -> None:
        self.found: set[bytes] = set()
        self._chunks = chunks
        self.done = False

    def read(self) -> None:
        """Read the next chunk of entries into `found`. Raises 53200 if there are too many."""
        chunk = next(self._chunks, None)
        self.found.update(chunk or ())
        self.done = chunk is None
        check_memory_limit(2 * ELEMENT_BYTES * len(self.found))
