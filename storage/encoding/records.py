"""Rows as values: tuples that know the types of their fields."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, ClassVar


class Record(tuple[Any, ...]):
    """A row value; subclasses fix `types`, and `names` where the fields have names (for row_to_json and its like)."""

    __slots__ = ()
    types: ClassVar[tuple[int, ...]] = ()
    names: ClassVar[tuple[str, ...]] = ()

    def __reduce__(self) -> tuple[Any, ...]:
        """For pickle, which finds classes by their names."""
        return _restored, (self.types, self.names, tuple(self))


def _restored(types: tuple[int, ...], names: tuple[str, ...], fields: tuple[Any, ...]) -> Record:
    return record_class(types, names)(fields)


@lru_cache(4096)
def record_class(types: tuple[int, ...], names: tuple[str, ...] = ()) -> type[Record]:
    """The class of rows with fields of these types: `record_class((INT4, TEXT))((1, "a"))`."""
    return type("Record", (Record,), {"__slots__": (), "types": types, "names": names})
