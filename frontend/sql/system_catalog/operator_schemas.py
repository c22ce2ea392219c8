"""Adds the schemas of extension operators to stored SQL text that is being printed.

Stored text has no such schemas, because Boreal finds these operators under any search path. PostgreSQL does not, and
pg_dump's scripts run with an empty one. Only binding the text tells which operators it uses.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from frontend.builtin.installed_extensions import schema_of
from frontend.sql.binder import bind_stored
from frontend.sql.binder.statement import StatementBinding, Variables
from frontend.sql.binder.stored_expressions import STORED_PATH
from frontend.sql.deparse.statements import deparse_expression
from frontend.sql.deparse.stored_text import walk
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.system_catalog import registry
from frontend.types import oids
from storage.catalog.objects import Domain, Table, View

if TYPE_CHECKING:
    from frontend.builtin.procs import Operator
    from frontend.evaluation.context import Context


class Inspection(StatementBinding):
    """A binding that records the schema of each operator outside the search path, by its text position."""

    def __init__(self, context: Context, variables: Variables | None = None) -> None:
        super().__init__(context.catalog, STORED_PATH, registry, context, variables=variables)
        self.row_security = False
        # Stored names need no USAGE on their schemas. In a routine's body, `variables` says so.
        self.view_depth = self._own_depth = 0 if variables else 1
        self.schemas: dict[int, str] = {}

    def use_operator(self, operator: Operator, position: int) -> None:
        if self.view_depth == self._own_depth and operator.name != operator.symbol:
            schema = schema_of(self.catalog, operator.name)
            if schema != "pg_catalog" and schema not in self.context.search_path:
                self.schemas[position] = schema

    def add_schemas(self, tree: ast.Node) -> None:
        """Write the recorded schemas into the tree that was bound."""
        for node in walk(tree) if self.schemas else ():
            if isinstance(node, ast.Operator | ast.Quantified) and node.position in self.schemas:
                node.schema = self.schemas[node.position]

    def literal(self, type_oid: int, text: str, typmod: int = -1) -> Any:
        # Reading a value of a user-defined type could run the check of a domain, with the privileges of the reader.
        is_skipped = type_oid >= oids.FIRST_USER_OID or type_oid == oids.REGCLASS
        return None if is_skipped else super().literal(type_oid, text, typmod)


def _has_hidden_extensions(context: Context) -> bool:
    catalog = context.catalog
    return any(schema_of(catalog, name) not in context.search_path for name in catalog.extensions)


def qualify_operators(context: Context, tree: ast.Node, holder: Table | View | Domain | None = None) -> bool:
    """Qualify the operators of a stored query, or of an expression of `holder`, in place. Return whether any was."""
    if not _has_hidden_extensions(context):
        return False
    binding = Inspection(context)
    bind_stored(binding, holder, tree)  # A definition that can no longer be bound must still be printed.
    binding.add_schemas(tree)
    return bool(binding.schemas)


def with_qualified_operators(context: Context, text: str, holder: Table | View | Domain) -> str:
    """Return a stored expression of `holder` with the schemas of the operators that the search path does not find."""
    if _has_hidden_extensions(context) and qualify_operators(context, tree := parse_expression(text), holder):
        return deparse_expression(tree)
    return text
