"""ALTER LARGE OBJECT and COMMENT ON LARGE OBJECT. They write rows, and leave the catalog as it is."""

from __future__ import annotations

from frontend.access.acl import with_owner
from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.kinds import ObjectKind, implements
from frontend.sql.executor.large_objects import LargeObject
from frontend.sql.functions.system.large_objects import require_owner
from frontend.sql.parser import ast


def change_owner(environment: DdlEnvironment, item: LargeObject, owner: int) -> None:
    """Give an object to a role. Raise 42501 unless the current role owns the object and can set that role."""
    if item.owner != owner:
        if not environment.context.principal.has_privileges_of(item.owner):
            raise SqlError("42501", f"must be owner of large object {item.oid}")
        names.require_settable(environment, owner)
        names.large_objects(environment).put(LargeObject(item.oid, owner, with_owner(item.acl, item.owner, owner)))


@implements("large object")
class _LargeObjects(ObjectKind):
    def set_owner(self, environment: DdlEnvironment, node: ast.SetOwner) -> None:
        owner = names.resolve_role(environment, node.role)
        change_owner(environment, names.find_large_object(environment, node.names[0]), owner.oid)

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        require_owner(environment.context, item := names.find_large_object(environment, node.names[0]))
        names.large_objects(environment).set_comment(item.oid, node.text)
