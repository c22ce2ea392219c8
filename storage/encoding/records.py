"""Composite (row) values: tuples that carry the types of their fields."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, ClassVar


class Record(tuple[Any, ...]):
    """A composite value. Subclasses set `types`, and `names` if the fields are named (for row_to_json and similar).

    A value of the type `record` also has `collations`, unless all its fields have those of their types.
    `typmods` are the type modifiers that the fields satisfy. They are empty if unknown, as for a stored value.
    """

    __slots__ = ()
    types: ClassVar[tuple[int, ...]] = ()
    names: ClassVar[tuple[str, ...]] = ()
    collations: ClassVar[tuple[int, ...]] = ()
    typmods: ClassVar[tuple[int, ...]] = ()

    def __reduce__(self) -> tuple[Any, ...]:
        """Support pickling: the generated subclasses cannot be looked up by name."""
        return _restored, ((self.types, self.names, self.collations, self.typmods), tuple(self))


def _restored(description: tuple[Any, ...], fields: tuple[Any, ...]) -> Record:
    return _subclass(*description)(fields)


def record_class(
    types: tuple[int, ...], names: tuple[str, ...] = (), collations: tuple[int, ...] = (), typmods: tuple[int, ...] = ()
) -> type[Record]:
    """Return the `Record` subclass for these field types, as in `record_class((INT4, TEXT))((1, "a"))`."""
    return _subclass(types, names, collations, typmods)


def record_class_for(fields: Sequence[Any], collations: tuple[int, ...] = ()) -> type[Record]:
    """Return the `Record` subclass for columns of a catalog or a plan, which have a name, a type and a typmod."""
    types, names = tuple([field.type for field in fields]), tuple([field.name for field in fields])
    return _subclass(types, names, collations, tuple([field.typmod for field in fields]))


@lru_cache(4096)
def _subclass(
    types: tuple[int, ...], names: tuple[str, ...], collations: tuple[int, ...], typmods: tuple[int, ...]
) -> type[Record]:
    attributes = {"types": types, "names": names, "collations": collations, "typmods": typmods}
    return type("Record", (Record,), {"__slots__": (), **attributes})
