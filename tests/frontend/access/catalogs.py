"""Small catalogs for the tests of privileges: four roles, and a schema with one table of three columns."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from frontend.access.acl import PUBLIC
from frontend.access.privileges import Principal
from storage.catalog.bootstrap import bootstrap_catalog
from storage.catalog.catalog import Catalog
from storage.catalog.objects import CatalogObject, Column, Membership, Role, Schema, Table

OWNER, ANN, BOB, GROUP, DROPPED = range(20_000, 20_005)
SCHEMA = Schema(oid=20_010, name="s", owner=OWNER, acl=((PUBLIC, OWNER, "U"),))
COLUMNS = tuple([Column(number=number, name=f"c{number}", type=23) for number in (1, 2, 3)])
TABLE = Table(oid=20_011, name="t", owner=OWNER, schema=SCHEMA.oid, storage=1000, columns=COLUMNS)


def role(oid: int, *groups: int | Membership, **attributes: Any) -> Role:
    member_of = tuple([Membership(each) if isinstance(each, int) else each for each in groups])
    return Role(oid=oid, name=f"r{oid}", member_of=member_of, **attributes)


def table(codes: str = "", *, readable: tuple[int, ...] = (), to: int = ANN, **attributes: Any) -> Table:
    """Return the table with these privileges granted on it, and SELECT on the columns that are `readable`."""
    columns = [replace(each, acl=((to, OWNER, "r"),)) if each.number in readable else each for each in COLUMNS]
    return replace(TABLE, acl=((to, OWNER, codes),) if codes else (), columns=tuple(columns), **attributes)


def catalog(*changed: CatalogObject) -> Catalog:
    items = (*map(role, (OWNER, ANN, BOB, GROUP)), SCHEMA, TABLE, *changed)
    return Catalog({**bootstrap_catalog().objects, **{item.oid: item for item in items}}, 1)


def ann(*changed: CatalogObject) -> Principal:
    return Principal(catalog(*changed), ANN)
