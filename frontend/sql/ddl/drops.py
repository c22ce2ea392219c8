"""DROP OPERATOR, CAST and RULE. Boreal cannot create these, so the object is either missing or built in."""

from __future__ import annotations

from frontend.builtin.installed_extensions import extension_operators
from frontend.builtin.procs import operator_named
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import cast_path
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.kinds import ObjectKind, implements, missing_on_relation, skip_missing
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from storage.catalog.objects import FIRST_USER_OID


@implements("rule")
class _Rules(ObjectKind):
    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        with skip_missing(environment, node.if_exists):
            names.require_relation(environment, names.relation_name(node.objects[0][:-1]))
            raise missing_on_relation(node)


@implements("operator", "cast")
class _OperatorsAndCasts(ObjectKind):
    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        for signature in node.functions:
            _drop_operator_or_cast(environment, node, signature)


def _drop_operator_or_cast(environment: DdlEnvironment, node: ast.Drop, signature: ast.FunctionSignature) -> None:
    """Report that an operator or cast does not exist. Raise 0A000 if it does, because it is then built in."""
    context, arguments, name = environment.context, signature.arguments or [], ".".join(signature.names)
    binding = StatementBinding(environment.draft.catalog, context.search_path, registry, context)
    try:
        schema = signature.names[0] if len(signature.names) > 1 else None
        if schema is not None and schema not in registry.SYSTEM_SCHEMAS:
            names.find_schema(environment, schema)
        found = [binding.types.resolve(argument, binding.search_path)[0] for argument in arguments]
    except SqlError as error:
        error.position = None
        if not node.if_exists or error.sqlstate not in ("3F000", "42704"):
            raise
        context.notice("00000", f"{error.message}, skipping")
        return
    shown = [binding.types.name(oid) for oid in found]
    if node.kind == "cast":
        path = cast_path(binding, found[0], found[1], "e")
        exists = path is not None and path.method != "io" and max(found) < FIRST_USER_OID
        missing = SqlError("42704", "cast from type {} to type {} does not exist".format(*shown))
        written = [".".join(each.names) + "[]" * len(each.dimensions) for each in arguments]
        skipped = "cast from type {} to type {}".format(*written)
    else:
        left, right = [0, *found][-2:]
        keys = [name] if schema is None else signature.names[1:] if schema == "pg_catalog" else []
        keys += extension_operators(binding.catalog, signature.names[-1], schema)
        exists = any(operator_named(key, left, right) for key in keys)
        missing = SqlError("42883", f"operator does not exist: {' '.join([*shown[:-1], name, shown[-1]])}")
        skipped = f"operator {name}"
    if exists:
        raise unsupported(f"dropping a built-in {node.kind}")
    if not node.if_exists:
        raise missing
    context.notice("00000", f"{skipped} does not exist, skipping")
