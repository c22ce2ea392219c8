"""The stored form of a definition: SQL text, and the objects that its names meant when it was stored.

    (public.positive(a) AND (m <> 'sad'::public.mood))  NUL  [["object",2,"function",16410],["column",18,16400,1],…]
    └──────────── the text, as first written ─────────┘      └──────────── its references, as JSON ────────────────┘

A reference gives the OID of an object or the number of a column, for the name at one position of the text. The text is
never edited. `frontend.sql.binder.definitions` puts the current names in when a definition is bound or printed, so a
rename changes only the renamed object's record.

A text without references names only built-in objects, or was stored by an earlier release. Its names are looked up, and
DDL adds the references before it changes what any of them means (`frontend.sql.ddl.stored.definitions`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Literal, NamedTuple

import msgspec

from storage.catalog.objects import (
    FIRST_USER_OID,
    AnyView,
    CatalogObject,
    Domain,
    Index,
    Publication,
    Routine,
    Table,
    TableAttachment,
    View,
)

SEPARATOR = "\0"
"""Ends the SQL text, which cannot contain this character."""

USES_CASTS = " /* casts */"
"""Ends a new text that needs the database's user-defined casts, until its DDL statement adds the references."""


class _Reference(msgspec.Struct, frozen=True, array_like=True, tag_field="reference"):
    """The meaning of the syntax node whose 1-based character position in the text is `position`."""

    position: int


class ObjectReference(_Reference, frozen=True, tag="object"):
    """The name of an object.

    Attributes:
        kind: "constructor" is a type that is called like a function. The `oid` of an operator is that of its
            extension. "row" is the table or routine whose name qualifies the definition's own columns or parameters.
        name: For "row", that name.
        shown_casts: For a call, the indexes of the arguments whose casts in the text are implicit.
    """

    kind: Literal["relation", "type", "function", "constructor", "collation", "operator", "row"]
    oid: int
    name: str = ""
    shown_casts: tuple[int, ...] = ()


class ColumnReference(_Reference, frozen=True, tag="column"):
    """The name of a column or field.

    Attributes:
        oid, number: The relation or composite type, and the attribute number. Both are 0 for a whole row.
        item: The position of the FROM item that has the column, or 0 if the column belongs to none.
        is_step: The name is that of a field in a target such as `SET column.field = …`. The references of one target
            are in the order of its fields.
    """

    oid: int
    number: int
    item: int = 0
    is_step: bool = False


class ColumnList(msgspec.Struct, frozen=True, array_like=True):
    """The columns of a relation or composite type as (attribute number, name), or other columns if `oid` is 0."""

    oid: int
    columns: tuple[tuple[int, str], ...]


class ItemReference(_Reference, frozen=True, tag="item", omit_defaults=True):
    """The columns that a FROM item had, under the names by which the text knows them. A function adds one list.

    Attributes:
        row: If the node is a row constructor instead, the fields that its elements fill.
    """

    lists: tuple[ColumnList, ...]
    row: ColumnList | None = None


class ConstraintReference(_Reference, frozen=True, tag="constraint"):
    """The name in ON CONFLICT ON CONSTRAINT. `oid` is that of the table."""

    oid: int
    constraint: int


class ValueReference(_Reference, frozen=True, tag="value"):
    """A literal whose text form has names in it.

    Attributes:
        value: An OID or nested lists of OIDs for the reg* types, unless a lower bound is not 1. Otherwise the stored
            row of one column, in hex.
    """

    type: int
    value: Any


class CastReference(_Reference, frozen=True, tag="cast"):
    """A copy of a `UserCast` that the definition applies anywhere. The definition is bound with no other such casts."""

    source_type: int
    target_type: int
    function: int
    context: str
    method: str


Reference = ObjectReference | ColumnReference | ItemReference | ConstraintReference | ValueReference | CastReference

_decoder = msgspec.json.Decoder(tuple[Reference, ...])


def joined(text: str, references: Sequence[Reference]) -> str:
    """Return the stored form of an SQL text and its references."""
    return text + SEPARATOR + msgspec.json.encode(references).decode() if references else text


def written_text(stored: str) -> str:
    """Return a definition's SQL text, with the names that the objects had when it was stored."""
    return stored.partition(SEPARATOR)[0]


@lru_cache(maxsize=16000)
def references_of(stored: str) -> tuple[Reference, ...]:
    """Return a definition's references, which are () if it has none."""
    encoded = stored.partition(SEPARATOR)[2]
    return _decoder.decode(encoded) if encoded else ()


def used_oids(references: Sequence[Reference]) -> set[int]:
    """Return the OIDs of the objects that a definition depends on. Those of types may be array and row types."""
    named = {each.oid for each in references if isinstance(each, ObjectReference) and each.kind != "row"}
    for cast in [each for each in references if isinstance(each, CastReference)]:
        named |= {cast.function, cast.target_type if cast.target_type >= FIRST_USER_OID else 0} - {0}
    return named | {each.value for each in references if isinstance(each, ValueReference) and type(each.value) is int}


class Definition(NamedTuple):
    """One stored definition of a catalog object.

    Attributes:
        part: What the definition belongs to. "object" is the object as a whole: an index key or predicate, a
            partition key, a `TableAttachment`, or the default of a domain or parameter.
        number: The attribute number for "default" and "column" (a generation expression), or else the part's OID.
        table: The OID of the relation whose row the definition can read, or 0.
    """

    part: Literal[
        "object", "query", "body", "default", "column", "constraint", "policy", "trigger", "publication entry"
    ]
    number: int
    stored: str
    table: int = 0


def definitions_of(item: CatalogObject) -> Iterator[Definition]:
    """Yield all stored definitions of an object."""
    found = [*_relation_definitions(item), *_other_definitions(item)]
    return (Definition(part, number, stored, table) for part, number, stored, table in found if stored is not None)


_Candidate = tuple[Any, int, str | None, int]
"""The fields of a `Definition`, with None as the text if the object does not have this one."""


def _relation_definitions(item: CatalogObject) -> Iterator[_Candidate]:
    """Yield the definitions that a table or a view can have. A relation may belong to several of the cases."""
    oid = item.oid
    if isinstance(item, Table | View):
        # A generation expression is stored in place of the default. Unlike a default, it can read the row.
        for column in item.columns:
            if not column.dropped and column.default is not None:
                part, table = ("column", oid) if column.generated else ("default", 0)
                yield part, column.number, column.default, table
        yield from [("trigger", each.oid, each.condition, oid) for each in item.triggers]

    if isinstance(item, AnyView):
        yield "query", 0, item.query, 0

    # The expressions of a partition key, of CHECK constraints and of policies all read the table's row.
    if isinstance(item, Table):
        if item.partition_key:
            yield from [("object", 0, part.expression, oid) for part in item.partition_key.parts]
        yield from [("constraint", each.oid, each.expression, oid) for each in item.constraints]
        yield from [("policy", each.oid, text, oid) for each in item.policies for text in (each.using, each.check)]


def _other_definitions(item: CatalogObject) -> Iterator[_Candidate]:
    """Yield the definitions that an object other than a table or a view can have."""
    if isinstance(item, Index):
        # Like attachments and row filters below, an index reads the row of the table that it is defined on.
        texts = item.predicate, *[part.expression for part in item.key]
        yield from [("object", 0, text, item.table) for text in texts]
    elif isinstance(item, Domain):
        yield "object", 0, item.default, 0
        yield from [("constraint", each.oid, each.expression, 0) for each in item.constraints]
    elif isinstance(item, Routine):
        yield from [("object", 0, each.default, 0) for each in item.parameters]
        # As in PostgreSQL, a body in quotes is only a string, which depends on nothing.
        if item.is_standard_body:
            yield "body", 0, item.body, 0
    elif isinstance(item, TableAttachment):
        yield from [("object", 0, text, item.table) for text in item.expressions]
    elif isinstance(item, Publication):
        yield from [("publication entry", each.oid, each.filter, each.table) for each in item.tables]


def unresolved_texts(item: CatalogObject) -> list[str]:
    """Return the object's definitions that have no references, and yet may use other objects.

    A default has no row, so one for a built-in type can use an object only by its qualified name.
    """
    columns = item.columns if isinstance(item, Table | View) else ()
    return [
        each.stored
        for each in definitions_of(item)
        if SEPARATOR not in each.stored
        and (each.part != "default" or "." in each.stored or columns[each.number - 1].type >= FIRST_USER_OID)
    ]


def with_definitions(item: CatalogObject, changed: dict[Definition, str]) -> CatalogObject:
    """Return the object with some of `definitions_of(item)` replaced by new stored forms."""
    by_part = {(each.number, each.stored): stored for each, stored in changed.items()}

    def visit(value: Any, number: int) -> Any:
        if isinstance(value, tuple):
            return tuple([visit(each, number) for each in value])
        if isinstance(value, str):
            return by_part.get((number, value), value)
        if not isinstance(value, msgspec.Struct):
            return value
        number = 0 if value is item else getattr(value, _PART_NUMBERS.get(type(value).__name__, ""), 0)
        fields = {name: visit(getattr(value, name), number) for name in value.__struct_fields__ if name in _FIELDS}
        return msgspec.structs.replace(value, **fields)

    replaced: CatalogObject = visit(item, 0)
    return replaced


_PART_NUMBERS = {"Column": "number", **dict.fromkeys(("Constraint", "Policy", "Trigger", "PublishedRelation"), "oid")}
_FIELDS = {
    "default",
    "expression",
    "expressions",
    "predicate",
    "query",
    "body",
    "using",
    "check",
    "condition",
    "filter",
}
_FIELDS |= {"columns", "constraints", "policies", "triggers", "tables", "key", "partition_key", "parts", "parameters"}
"""The fields of records that are definitions, or lead to some."""
