"""The error for members of PostgreSQL's extensions that Boreal lacks (`AvailableExtension.missing`)."""

from __future__ import annotations

import re

from frontend.builtin.extensions import EXTENSIONS
from frontend.errors import SqlError
from storage.catalog.catalog import Catalog


class MissingMember(SqlError):
    """An extension lacks a member that it has in PostgreSQL. `to_regtype` and similar functions return NULL."""

    sqlstate = "0A000"


def refuse_missing(catalog: Catalog, kind: str, name: str, position: int = 0) -> None:
    """Raise 0A000 if a name that was not found is that of an object which an installed extension has in PostgreSQL."""
    for extension in filter(EXTENSIONS.__contains__, catalog.extensions):
        fact = EXTENSIONS[extension]
        if name and re.fullmatch(fact.missing, name):
            hint = f"ALTER EXTENSION {extension} UPDATE adds it." if name in dict(fact.types) else None
            message = f"the {kind} {name} of extension {extension} is not supported"
            raise MissingMember("0A000", message, hint=hint, position=position)
