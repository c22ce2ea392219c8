"""The table of object kinds, and the statements that work on any kind: DROP, RENAME, SET SCHEMA, OWNER TO and COMMENT.

    ObjectKind            implements each statement itself: columns, triggers, routines, roles, …
    └─ RecordKind         defines `find`, and inherits DROP and COMMENT: relations, schemas, extensions, …
       └─ MemberKind      also inherits RENAME, SET SCHEMA and OWNER TO: collations, types, …

A module adds its kinds to `KINDS` with `@implements`. What the layers below DDL know of a kind is declared with its
record, in `storage.catalog.objects.TRAITS`. CONTRIBUTING.md lists the steps for a new kind.

Clients see the first check that fails, and the order differs by kind. A kind overrides a method where its order does.
Stored definitions refer to objects by OID (`storage.catalog.references`), so a rename changes only the object itself.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import TypeVar

from msgspec.structs import replace

from frontend.access.acl import owned_by
from frontend.access.privileges import Principal
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names
from frontend.sql.ddl.dependencies import DropTarget, Removal
from frontend.sql.ddl.environment import DdlEnvironment, Steps, Work, executes
from frontend.sql.parser import ast
from storage.catalog.objects import CatalogObject, Member, Schema, Table, UserType

Movable = TypeVar("Movable", bound=Member | UserType)

_NEVER_EXISTING = (
    "foreign table", "subscription", "foreign data wrapper", "server", "language", "access method",
)  # fmt: skip
"""Kinds that PostgreSQL has and Boreal cannot create, whose objects DROP reports as missing."""


class ObjectKind:
    """A kind of object, which statements call `keyword`. The defaults are those of a kind that Boreal lacks."""

    def __init__(self, keyword: str) -> None:
        self.keyword = keyword

    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        """Execute DROP."""
        if self.keyword not in _NEVER_EXISTING:
            raise unsupported(f"DROP {self.keyword.upper()}")
        noun = self.keyword.replace("foreign data", "foreign-data")
        for parts in node.objects:
            with skip_missing(environment, node.if_exists):
                raise missing(noun, parts, "42P01" if noun == "foreign table" else "42704")

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> Work | None:
        """Execute ALTER … RENAME. A kind that has to wait implements this as a generator."""
        raise unsupported(f"ALTER {self.keyword.upper()} RENAME")

    def set_schema(self, environment: DdlEnvironment, node: ast.SetSchema) -> None:
        """Execute ALTER … SET SCHEMA."""
        raise unsupported(f"ALTER {self.keyword.upper()} SET SCHEMA")

    def set_owner(self, environment: DdlEnvironment, node: ast.SetOwner) -> None:
        """Execute ALTER … OWNER TO."""
        raise unsupported(f"ALTER {self.keyword.upper()} OWNER")

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        """Execute COMMENT ON."""
        raise unsupported(f"COMMENT ON {self.keyword.upper()}")

    def copy_like(
        self, environment: DdlEnvironment, source: int, table: Table, numbers: Mapping[int, int], *, with_comments: bool
    ) -> None:
        """Execute `LIKE source INCLUDING keyword` for a new table. `numbers` maps the attribute numbers."""
        raise unsupported(f"INCLUDING {self.keyword.upper()}")


class RecordKind[Item: CatalogObject](ObjectKind, ABC):
    """A kind whose objects have their own catalog record and owner, and are identified by a dotted name."""

    @abstractmethod
    def find(self, environment: DdlEnvironment, parts: list[str]) -> Item:
        """Return the object with this name. Raise 42704, 42P01 or 3F000 if there is none."""

    def find_owned(self, environment: DdlEnvironment, parts: list[str], command: str = "ALTER") -> Item:
        """Return the object for ALTER, COMMENT or DROP. Raise 42501 unless the current role owns it."""
        item = self.find(environment, parts)
        names.require_owner(environment, item)
        return item

    def find_droppable(self, environment: DdlEnvironment, parts: list[str], node: ast.Drop) -> Item:
        """Return one object of a DROP statement. Raise an error if the current role may not drop it."""
        return self.find_owned(environment, parts, "DROP")

    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        removal = Removal(environment, cascade=node.cascade)
        for parts in node.objects:
            with skip_missing(environment, node.if_exists):
                removal.add(DropTarget.of(self.find_droppable(environment, parts, node)))
        removal.run()

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        environment.draft.put(replace(self.find_owned(environment, node.names, "COMMENT"), comment=node.text))


class MemberKind(RecordKind[Movable]):
    """A kind whose objects are in a schema, and are not relations."""

    def require_free_name(self, environment: DdlEnvironment, item: Movable, schema: Schema) -> None:
        """Raise 42710 if another object in the schema has the name of `item`."""
        if type(item) in map(type, environment.draft.catalog.in_schema(schema.oid, item.name)):
            raise SqlError("42710", f'{item.kind_name} "{item.name}" already exists in schema "{schema.name}"')

    def move(self, environment: DdlEnvironment, item: Movable) -> None:
        """Store an object that has a new name or schema. The caller has checked its ownership."""
        schema = names.schema_of(environment, item)
        environment.context.principal.require_schema(schema, "C")
        self.require_free_name(environment, item, schema)
        environment.draft.put(item)

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        self.move(environment, replace(self.find_owned(environment, node.names), name=node.new_name))

    def set_schema(self, environment: DdlEnvironment, node: ast.SetSchema) -> None:
        self.find(environment, node.names)  # PostgreSQL checks the schema after the lookup and before the ownership.
        schema = names.find_schema(environment, node.schema)
        environment.context.principal.require_schema(schema, "C")
        item = self.find_owned(environment, node.names)
        if schema.oid != item.schema:
            self.move(environment, replace(item, schema=schema.oid))

    def set_owner(self, environment: DdlEnvironment, node: ast.SetOwner) -> None:
        change_member_owner(environment, self.find_owned(environment, node.names), node.role)


KINDS: dict[str, ObjectKind] = {}
"""The kinds by keyword. It is complete when all modules of this package are imported."""


def implements[Declared: type[ObjectKind]](*keywords: str) -> Callable[[Declared], Declared]:
    """Add an instance of the decorated class to `KINDS` for each keyword."""

    def register(kind: Declared) -> Declared:
        assert KINDS.keys().isdisjoint(keywords)
        KINDS.update({keyword: kind(keyword) for keyword in keywords})
        return kind

    return register


@executes(ast.Drop, ast.Comment, ast.Rename, ast.SetSchema, ast.SetOwner)
def _execute(
    environment: DdlEnvironment, node: ast.Drop | ast.Comment | ast.Rename | ast.SetSchema | ast.SetOwner
) -> Steps:
    kind = KINDS.get(node.kind) or ObjectKind(node.kind)
    match node:
        case ast.Drop():
            kind.drop(environment, node)
            return f"DROP {node.kind.upper()}"
        case ast.Comment():  # An empty string removes the comment, as NULL does.
            kind.comment(environment, replace(node, text=node.text or None))
            return "COMMENT"
        case ast.Rename():
            yield from kind.rename(environment, node) or ()
            if node.kind in ("column", "constraint"):
                return f"ALTER {node.relation_kind.upper()}"
        case ast.SetSchema():
            kind.set_schema(environment, node)
        case ast.SetOwner():
            kind.set_owner(environment, node)
    return f"ALTER {node.kind.upper()}"


def missing(noun: str, parts: list[str], sqlstate: str = "42704") -> SqlError:
    """Build the error for an object that does not exist."""
    return SqlError(sqlstate, f'{noun} "{".".join(parts)}" does not exist')


@contextmanager
def skip_missing(environment: DdlEnvironment, if_exists: bool) -> Iterator[None]:
    """With IF EXISTS, turn the error for a missing object or schema into a notice, and skip the rest of the block."""
    try:
        yield
    except SqlError as error:
        if not if_exists or error.sqlstate not in ("42704", "42P01", "3F000"):
            raise
        environment.context.notice("00000", f"{error.message}, skipping")


def missing_on_relation(node: ast.Drop) -> SqlError:
    """Build the error for the missing trigger, policy or rule of a DROP statement."""
    *relation, name = node.objects[0]
    return SqlError("42704", f'{node.kind} "{name}" for relation "{".".join(relation)}" does not exist')


def change_member_owner(environment: DdlEnvironment, item: Member | UserType, role: ast.RoleName) -> None:
    """Give an object in a schema to a role. Raise 42501 unless the current role may, and that role could create it."""
    owner, principal = names.resolve_role(environment, role).oid, environment.context.principal
    if owner == item.owner:
        return
    if not principal.is_superuser:
        names.require_owner(environment, item)
        names.require_settable(environment, owner)
        Principal(principal.catalog, owner).require_schema(names.schema_of(environment, item), "C")
    environment.draft.put(owned_by(item, owner))
