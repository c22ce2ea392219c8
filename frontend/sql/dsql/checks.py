"""Application of DSQL's rules to syntax trees and catalogs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.dsql import rules
from frontend.sql.parser import ast
from storage.catalog.catalog import Catalog
from storage.catalog.objects import CatalogObject

_UNCONFIRMED = "No source says whether DSQL accepts this. Try it on a cluster of DSQL."


def _nodes(tree: ast.Node) -> Iterator[ast.Node]:
    """Yield the nodes of a tree like `ast.nodes`, but without recursion, so that no tree is too deep."""
    waiting: list[object] = [tree]
    while waiting:
        item = waiting.pop()
        if isinstance(item, ast.Node):
            yield item
            waiting += [getattr(item, name) for name in reversed(item.__struct_fields__)]
        elif isinstance(item, list):
            waiting += reversed(item)


@cache
def _syntax_rules(kind: type) -> list[rules.Rule]:
    return [rule for rule in rules.SYNTAX_RULES if issubclass(kind, rule.kind)]


def syntax_refusals(tree: ast.Node) -> Iterator[SqlError]:
    """Yield an error for each node of the tree that DSQL refuses, including those of nested statements.

    Its severity is WARNING if DSQL only may refuse the node.
    """
    for node in _nodes(tree):
        kind: type = type(node)
        for rule in _syntax_rules(kind):
            if found := rule.matches(node):
                error = rule.error(found)
                error.position = node.position or None
                yield error
                break


def enforce(context: Context, refusals: Iterable[SqlError]) -> bool:
    """Raise the first error among the refusals. Otherwise send their warnings, and return whether there are any."""
    warnings = {}
    for refusal in refusals:
        if refusal.severity != "WARNING":
            raise refusal
        warnings[refusal.message] = refusal.sqlstate

    for message, sqlstate in warnings.items():
        context.notice(sqlstate, message, severity="WARNING", detail=_UNCONFIRMED)
    return bool(warnings)


def check_syntax(context: Context, tree: ast.Node) -> bool:
    """Apply `enforce` to the tree's `syntax_refusals`."""
    return enforce(context, syntax_refusals(tree))


def check_parameter(name: str) -> None:
    """Raise 0A000 or 42602 unless DSQL lets a client set the parameter."""
    if rules.is_reserved(name):
        raise rules.RESERVED_PARAMETER.error(name)
    if not rules.is_settable(name):
        raise rules.PARAMETER.error(name)


def apply_numeric_default(statement: ast.Statement) -> None:
    """Give DSQL's default precision and scale to the `numeric` columns that a DDL statement declares without them."""
    for node in _nodes(statement):
        declared = node.type if isinstance(node, ast.ColumnDefinition) else None
        if declared is not None and declared.names in (["numeric"], ["pg_catalog", "numeric"]):
            declared.modifiers = declared.modifiers or [ast.Constant("integer", str(n)) for n in rules.NUMERIC_DEFAULT]


def schema_refusals(
    catalog: Catalog, changed: Iterable[int], before: Catalog | None = None
) -> Iterator[tuple[CatalogObject, SqlError]]:
    """Yield (object, error) for each rule that an object of `catalog` breaks.

    Args:
        changed: The OIDs of the objects to check. Dropped ones are skipped.
        before: The catalog before the DDL. What it already held is not refused, so that a schema from another profile
            remains usable. With None, every object counts as new.
    """
    created = []
    for item in [catalog.objects[oid] for oid in sorted(changed) if oid in catalog.objects]:
        change = rules.Change(item, before.objects.get(item.oid) if before is not None else None, catalog)
        if change.before is None:
            created.append(item)
        for rule in rules.SCHEMA_RULES:
            if isinstance(item, rule.kind) and (found := rule.matches(change)):
                yield item, rule.error(found)
                break
    for rule in rules.OBJECT_COUNTS:
        new = _counted(rule, created)
        if new and len(_counted(rule, catalog.objects.values())) > rule.maximum:
            yield new[-1], rule.error()


def _counted(rule: rules.Rule, objects: Iterable[CatalogObject]) -> list[CatalogObject]:
    return [item for item in objects if isinstance(item, rule.kind) and rule.matches(item)]
