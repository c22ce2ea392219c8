"""DROP OPERATOR and RULE. Boreal cannot create these, so the object is either missing or built in."""

from __future__ import annotations

from frontend.builtin.installed_extensions import extension_operators
from frontend.builtin.procs import operator_named
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.kinds import ObjectKind, implements, missing_on_relation, skip_missing
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry


@implements("rule")
class _Rules(ObjectKind):
    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        with skip_missing(environment, node.if_exists):
            names.require_relation(environment, names.relation_name(node.objects[0][:-1]))
            raise missing_on_relation(node)


@implements("operator")
class _Operators(ObjectKind):
    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        for signature in node.functions:
            _drop_operator(environment, node, signature)


def _drop_operator(environment: DdlEnvironment, node: ast.Drop, signature: ast.FunctionSignature) -> None:
    """Report that an operator does not exist. Raise 0A000 if it does, because it is then built in."""
    context, arguments, name = environment.context, signature.arguments or [], ".".join(signature.names)
    binding = StatementBinding(environment.draft.catalog, context.search_path, registry, context)

    # IF EXISTS also skips a missing schema (3F000) or argument type (42704).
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
    left, right = [0, *found][-2:]  # A prefix operator has no left operand.
    if schema is None:
        keys = [name]
    else:
        keys = signature.names[1:] if schema == "pg_catalog" else []
    keys += extension_operators(binding.catalog, signature.names[-1], schema)
    if any(operator_named(key, left, right) for key in keys):
        raise unsupported("dropping a built-in operator")
    if not node.if_exists:
        raise SqlError("42883", f"operator does not exist: {' '.join([*shown[:-1], name, shown[-1]])}")
    context.notice("00000", f"operator {name} does not exist, skipping")
