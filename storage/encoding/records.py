"""Composite (row) values: tuples that carry the types of their fields."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, ClassVar


class Record(tuple[Any, ...]):
    """A composite value. Subclasses set `types`, and `names` if the fields are named (for row_to_json and similar)."""

    __slots__ = ()
    types: ClassVar[tuple[int, ...]] = ()
    names: ClassVar[tuple[str, ...]] = ()

    def __reduce__(self) -> tuple[Any, ...]:
        """Support pickling: the generated subclasses cannot be looked up by name."""
        return _restored, (self.types, self.names, tuple(self))


def _restored(types: tuple[int, ...], names: tuple[str, ...], fields: tuple[Any, ...]) -> Record:
    return record_class(types, names)(fields)


@lru_cache(4096)
def record_class(types: tuple[int, ...], names: tuple[str, ...] = ()) -> type[Record]:
    """Return the `Record` subclass for these field types, as in `record_class((INT4, TEXT))((1, "a"))`."""
    return type("Record", (Record,), {"__slots__": (), "types": types, "names": names})
