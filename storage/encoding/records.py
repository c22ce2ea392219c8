"""Composite (row) values: tuples that carry the types of their fields."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, ClassVar


class Record(tuple[Any, ...]):
    """A composite value. Subclasses set `types`, and `names` if the fields are named (for row_to_json and similar).

    The value of a PL/pgSQL record variable also has `collations`, unless all its fields have those of their types.
    """

    __slots__ = ()
    types: ClassVar[tuple[int, ...]] = ()
    names: ClassVar[tuple[str, ...]] = ()
    collations: ClassVar[tuple[int, ...]] = ()

    def __reduce__(self) -> tuple[Any, ...]:
        """Support pickling: the generated subclasses cannot be looked up by name."""
        return _restored, (self.types, self.names, self.collations, tuple(self))


def _restored(
    types: tuple[int, ...], names: tuple[str, ...], collations: tuple[int, ...], fields: tuple[Any, ...]
) -> Record:
    return record_class(types, names, collations)(fields)


def record_class(types: tuple[int, ...], names: tuple[str, ...] = (), collations: tuple[int, ...] = ()) -> type[Record]:
    """Return the `Record` subclass for these field types, as in `record_class((INT4, TEXT))((1, "a"))`."""
    return _subclass(types, names, collations)


@lru_cache(4096)
def _subclass(types: tuple[int, ...], names: tuple[str, ...], collations: tuple[int, ...]) -> type[Record]:
    return type("Record", (Record,), {"__slots__": (), "types": types, "names": names, "collations": collations})
