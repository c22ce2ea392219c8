"""Prints a bound expression as PostgreSQL would show it: without implicit casts, and with typed literals.

The catalog stores this text and binds it again on use, so it must have the same meaning under any search path. Objects
in pg_catalog need no schema; relations in regclass constants are schema-qualified. Forms that this module cannot print
(special call syntax, subscripts, row values) are printed from the syntax tree, which gives equivalent text.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from decimal import Decimal
from typing import Any

from frontend.builtin.keywords import quote_identifier, quote_literal
from frontend.builtin.lookup import function_by_oid, is_routine, written_name
from frontend.builtin.procs import procs_by_name
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import plain_context
from frontend.sql.binder.collations import is_key
from frontend.sql.binder.column_names import label
from frontend.sql.binder.definitions import range_name, replace_node
from frontend.sql.binder.statement import ResolvedShorthand, StatementBinding
from frontend.sql.binder.stored_expressions import has_changing_text
from frontend.sql.binder.types import Types
from frontend.sql.deparse.statements import deparse_expression
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.plan import logical
from frontend.sql.plan.walk import expressions_of
from frontend.sql.plan.walk import walk as walk_bound
from frontend.sql.system_catalog.object_ddl import qualified_name
from frontend.types import oids
from frontend.types.collations import collation_names, require_collation, written_collation
from frontend.types.registry import is_known_type, type_by_oid
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Relation
from storage.catalog.references import USES_CASTS
from storage.catalog.type_oids import is_user_type
from storage.encoding.arrays import ShiftedArray

_SPECIAL_FUNCTIONS = frozenset(
    {"extract", "overlay", "position", "substring", "btrim", "ltrim", "rtrim", "normalize", "is_normalized", "timezone"}
    | {"overlaps", "pg_collation_for", "xmlexists", "like_escape", "similar_to_escape", "date_part"}
)
_TRIM_SIDES = {"btrim": "BOTH", "ltrim": "LEADING", "rtrim": "TRAILING"}


class Word(str):
    """A name that is printed without quoting, such as VALUE in a domain constraint."""


class _NotPrinted(Exception):
    """The expression contains a form that must be printed from the syntax tree instead."""


def canonical_text(
    expression: logical.Expression,
    columns: Mapping[int, str],
    catalog: Catalog,
    node: ast.Expression,
    search_path: Sequence[str],
    *,
    keeps_qualifiers: bool = False,
) -> str:
    """Return the text that the catalog stores for a bound expression.

    Args:
        columns: Column names by column id.
        node: The syntax tree from which `expression` was bound.
        search_path: The search path under which it was bound.
        keeps_qualifiers: Columns are qualified by something other than a table's name, such as OLD or NEW.
    """
    nodes, suffix = list(ast.nodes(node)), casts_suffix(expression)
    # CURRENT_DATE and similar keywords keep their spelling. The name of an argument can select an overload.
    has_spelling = any(isinstance(item, ast.SqlValue | ast.NamedArgument) or _is_sql_json(item) for item in nodes)
    # tableoid is bound as a constant, but has another value in a child, or in a copy of the table.
    has_tableoid = any(isinstance(item, ast.ColumnReference) and item.names[-1:] == ["tableoid"] for item in nodes)
    if not (has_spelling or has_tableoid):
        trims = {item.position for item in nodes if isinstance(item, ast.FunctionCall) and item.syntax == "trim"}
        with suppress(_NotPrinted):
            return str(_Printer(columns, catalog, trims).top(expression)) + suffix  # It may be a `Word`.
    return _as_written(node, expression, catalog, search_path, keeps_qualifiers) + suffix


def _is_sql_json(node: ast.Node) -> bool:
    """Check for an SQL/JSON function, whose bound form does not show its clauses. A plain json(…) is a cast."""
    if isinstance(node, ast.FunctionCall):
        return node.names[0] != "json" and node.names[0] in ast.JSON_FUNCTIONS
    return isinstance(node, ast.JsonFunction)


def casts_suffix(expression: logical.Expression) -> str:
    """Return `USES_CASTS` if an expression applies a user-defined cast, and otherwise an empty string."""
    return USES_CASTS * any(isinstance(each, logical.Cast) and each.path.is_defined for each in walk_bound(expression))


def _operand_of(cast: logical.Cast) -> logical.Expression:
    """Return the value that a cast converts, without the call of a user-defined cast's function."""
    call = cast.operand
    if not cast.path.function:
        return call
    # A function's third argument tells an implicit cast from a printed one, and a relabeled value has other casts.
    if not isinstance(call, logical.Call) or len(call.arguments) > 2 or getattr(call.arguments[0], "implicit", False):
        raise _NotPrinted
    return call.arguments[0]


def _as_written(
    node: ast.Expression, expression: logical.Expression, catalog: Catalog, search_path: Sequence[str], keeps: bool
) -> str:
    """Return the text of the syntax tree, with columns unqualified because the table may be renamed."""
    tree = deepcopy(node)
    if isinstance(tree, ast.Constant) and catalog.relation_of_type(expression.type) is not None:
        tree = _cast(tree, expression.type, Types(catalog))
    constants = [item for item in walk_bound(expression) if isinstance(item, logical.Constant) and item.position]
    normalize_literals(tree, constants, catalog, search_path)
    calls = [item for item in walk_bound(expression) if isinstance(item, logical.Call) and not item.operator]
    called = {item.position: written_name(catalog, function_by_oid(catalog, item.proc_oid)) for item in calls}
    qualify_functions(tree, {position: schema for position, (schema, _) in called.items() if schema is not None})
    for item in ast.nodes(tree):
        schema, name = called.get(item.position, (None, None))
        if isinstance(item, ast.ColumnReference | ast.FieldSelection) and label(item, {}) == name:
            if schema is not None:
                raise unsupported(
                    f"a call of {name}() in field notation in a stored definition", position=item.position
                )
        elif isinstance(item, ast.ColumnReference) and not (item.star or keeps):
            item.names = item.names[-1:]
    return deparse_expression(tree)


def spell_out(tree: ast.Node, binding: StatementBinding) -> None:
    """Rewrite a statement that `binding` has bound, in place, so that new columns and settings cannot affect it.

    Column references are qualified, NATURAL joins become USING joins, and literals are normalized.
    """
    assert binding.spelling is not None
    normalize_literals(tree, binding.spelling.constants, binding.catalog, binding.search_path)
    qualify_functions(tree, binding.spelling.functions)
    pin_overloads(tree, binding.spelling.routines, binding.catalog)
    for node, qualifier, query in binding.spelling.columns:
        # With a single source, a column added later cannot capture the name.
        alone = query.parent is None and len(query.sources) < 2
        if len(node.names) == 1 and not alone:
            node.names = [qualifier, *node.names]
    for item, using in binding.spelling.natural:
        item.natural = False
        item.using = using
        if not using and item.kind != "inner":
            item.condition = ast.Constant(kind="boolean", value="true")


def qualify_functions(tree: ast.Node, schemas: Mapping[int, str]) -> None:
    """Schema-qualify calls of functions outside pg_catalog in place. `schemas` maps call positions to schemas."""
    for node in ast.nodes(tree) if schemas else ():
        if isinstance(node, ast.FunctionCall) and node.position in schemas:
            node.names = [schemas[node.position], node.names[-1]]


def pin_overloads(tree: ast.Node, routines: Mapping[int, tuple[int, list[int]]], catalog: Catalog) -> None:
    """Write out the implicit casts in calls of routines, so that an overload that is added later cannot capture them.

    Args:
        routines: As in `frontend.sql.binder.statement.ResolvedShorthand`.
    """
    types = Types(catalog)

    def cast(value: ast.Expression, oid: int) -> ast.Expression:
        if isinstance(value, ast.NamedArgument):
            return ast.NamedArgument(value.name, cast(value.value, oid))
        has_type = isinstance(value, ast.Cast) and value.position == value.operand.position  # from `write_types`
        if has_type or not oid or isinstance(value, ast.ArrayConstructor):  # A cast would apply to each element.
            return value
        return value if _may_truncate(types, oid) else _cast(value, oid, types)

    for node in list(ast.nodes(tree)) if routines else ():
        if isinstance(node, ast.FunctionCall) and node.position in routines:
            node.arguments = list(map(cast, node.arguments, routines[node.position][1], strict=False))


def show_casts(tree: ast.Node, binding: StatementBinding) -> None:
    """Add `FunctionCall.shown_casts` for the arguments of routines that are still converted implicitly."""
    assert binding.spelling is not None
    routines = binding.spelling.routines
    for node in list(ast.nodes(tree)):
        if isinstance(node, ast.FunctionCall) and node.position in routines:
            node.oid, casts = routines[node.position]
            added = [at for at, oid in enumerate(casts[: len(node.arguments)]) if oid and at not in node.shown_casts]
            node.shown_casts += tuple(added)
            for at in added:
                if isinstance(each := node.arguments[at], ast.NamedArgument):
                    each.value = _cast(each.value, casts[at], binding.types)
                else:
                    node.arguments[at] = _cast(each, casts[at], binding.types)


def _may_truncate(types: Types, oid: int) -> bool:
    base, typmod = types.base(oid)
    member, member_typmod = types.base(types.element(base) or base)
    return types.is_row(member) or (max(typmod, member_typmod) >= 0 and _has_length(types, member))


def _has_length(types: Types, oid: int) -> bool:
    """Check whether an explicit cast to a type with a modifier truncates values that an implicit cast rejects."""
    return types.category(types.element(oid) or oid) in "SV"


def _cast(value: ast.Expression, oid: int, types: Types) -> ast.Cast:
    typed = parse_expression(f"NULL::{types.written(oid, (), -1)}")
    assert isinstance(typed, ast.Cast)
    return ast.Cast(value, typed.type)


def replace_shorthand(tree: ast.Node, binding: StatementBinding) -> None:
    """Replace the forms that could mean something else after later DDL, or in a dump.

    Literals of relations' row types become constructors, whose elements can have references. Calls of types become
    casts, and variadic arguments an array, which no overload can capture.

    Raises:
        SqlError: 0A000 for a literal of type aclitem, whose role names cannot have any.
    """
    assert binding.spelling is not None
    types, catalog, nodes = binding.types, binding.catalog, list(ast.nodes(tree))

    def constructed(oid: int, value: Any) -> ast.Expression:
        if value is None:
            return ast.Constant("null")
        if types.row_relation(oid) is not None:
            fields = [field.type for field in types.fields(oid) or ()]
            return _cast(ast.Row(list(map(constructed, fields, value, strict=False)), explicit=True), oid, types)
        if catalog.relation_of_type(oid) is not None:
            if isinstance(value, ShiftedArray):  # No constructor has lower bounds.
                raise unsupported("a stored literal of an array of a table's rows with a lower bound other than 1")
            rows = [constructed(oid if isinstance(each, list) else types.element(oid), each) for each in value]
            return _cast(ast.ArrayConstructor(rows), oid, types)
        literal = ast.Constant("string", type_by_oid(oid).output(value, plain_context(catalog)))
        return _cast(literal, oid, types) if is_user_type(oid) else literal

    labels = [(node, label(node.expression, {})) for node in nodes if isinstance(node, ast.Target) and not node.alias]
    if binding.spelling.casts:
        _write_user_casts(nodes, binding.spelling, types)
        nodes = list(ast.nodes(tree))
    casts = {id(node.operand): [node] for node in nodes if isinstance(node, ast.Cast)}  # The usual parent.
    for node in nodes:
        if isinstance(node, ast.Constant) and node.position in binding.spelling.literals:
            oid, value = binding.spelling.literals[node.position]
            if value and (types.element(oid) or oid) == oids.ACLITEM:
                raise unsupported("a stored literal of type aclitem", hint="Use makeaclitem().")
            if catalog.relation_of_type(oid) is not None:
                replace_node(casts.get(id(node), nodes), node, constructed(oid, value))
    items = [(node, range_name(node)) for node in nodes if isinstance(node, ast.FunctionItem)]
    for node in reversed(nodes):
        if not isinstance(node, ast.FunctionCall):
            continue
        oid = binding.spelling.cast_calls.get(node.position, -1)
        if not oid and not any(each.call is node for item, _ in items for each in item.calls):
            replace_node(nodes, node, ast.FieldSelection(node.arguments[0], node.names[-1]))
        elif oid >= oids.FIRST_USER_OID:
            replace_node(nodes, node, _cast(node.arguments[0], oid, types))
        elif count := binding.spelling.variadic_counts.get(node.position):
            node.oid, wanted = binding.spelling.routines[node.position]
            pairs = list(zip(node.arguments[-count:], wanted[-count:], strict=True))
            if any(_may_truncate(types, each) for value, each in pairs if each and deparse_expression(value) != "NULL"):
                feature = "a stored call whose variadic arguments are converted implicitly to a row or a limited length"
                raise unsupported(feature, hint="Cast the arguments.")
            array = ast.ArrayConstructor([_cast(value, each, types) if each else value for value, each in pairs])
            node.arguments[-count:], node.variadic = [array], True
    for item, alias in items:
        if alias and range_name(item) != alias:
            item.alias = ast.Alias(alias)
    for target, name in labels:
        if label(target.expression, {}) != name:
            target.alias = name


def _write_user_casts(nodes: list[ast.Node], spelling: ResolvedShorthand, types: Types) -> None:
    """Make the user-defined casts of operands explicit, because other casts may be implicit when a dump is restored."""
    bound = [(node, spelling.values[id(node)][2]) for node in nodes if id(node) in spelling.values]
    written = {id(value): node for node, value in reversed(bound)}
    for parent, value in bound:
        for cast in (
            expressions_of(value) if isinstance(value, logical.Call | logical.Coalesce | logical.MinMax) else ()
        ):
            if isinstance(cast, logical.Cast) and cast.implicit and cast.path.is_defined:
                with suppress(_NotPrinted):
                    operand = written.pop(id(_operand_of(cast)), None)
                    if isinstance(operand, ast.Expression) and not _may_truncate(types, cast.type):
                        replace_node(list(ast.nodes(parent)), operand, _cast(operand, cast.type, types))


_NAMED_TYPES = frozenset({oids.REGCLASS, oids.REGCONFIG, oids.REGDICTIONARY})


def normalize_literals(
    tree: ast.Node, constants: Sequence[logical.Constant], catalog: Catalog, search_path: Sequence[str]
) -> None:
    """Rewrite literals and type names in place so that they do not depend on settings or the current time.

    This covers collations and all types whose text form can vary. Literals of a user-defined type and of `_NAMED_TYPES`
    get an explicit cast, so that they can be found when an enum label or a sequence is renamed.

    Args:
        constants: What the binder has made of the literals.

    Raises:
        SqlError: 0A000 if a literal was converted to several types, and no such text has all their values.
    """
    _qualify_types(tree, catalog, search_path)
    values: dict[int, dict[int, Any]] = {}
    typed = {}
    for each in constants:
        if each.value is not None:
            values.setdefault(each.position, {})[each.type] = each.value
            if each.type >= oids.FIRST_USER_OID or each.type in _NAMED_TYPES:
                typed[each.position] = each.type
    if typed:
        write_types(tree, typed, Types(catalog))
    for node in ast.nodes(tree):
        if written := ast.collation_of(node):
            written[:] = collation_names(catalog, require_collation(catalog, search_path, written).oid)
        if isinstance(node, ast.Constant) and node.kind == "string" and node.position in values:
            node.value = _fixed_text(node, values[node.position], catalog)


def _fixed_text(node: ast.Constant, values: Mapping[int, Any], catalog: Catalog) -> str:
    """Return a text that has the literal's value in each of its types (the keys of `values`), under fixed settings."""
    types, plain, texts = Types(catalog), plain_context(catalog), set()
    for oid, value in values.items():
        if has_changing_text(types.element(oid) or oid):
            name = _qualified(catalog, value) if oid == oids.REGCLASS else None
            texts.add(name or type_by_oid(oid).output(value, plain))
        else:
            texts.add(node.value)
    if len(texts) == 1:
        return texts.pop()
    for text in sorted(texts) if max(values) < oids.FIRST_USER_OID else ():
        with suppress(SqlError):  # The text of one type need not be valid for another.
            if all(type_by_oid(oid).input(text, -1, plain) == value for oid, value in values.items()):
                return text
    feature = "a stored literal that is compared with values of different types"
    raise unsupported(feature, position=node.position, hint="Cast the literal to one type.")


def _qualify_types(tree: ast.Node, catalog: Catalog, search_path: Sequence[str]) -> None:
    types = Types(catalog)
    for node in ast.nodes(tree):
        if isinstance(node, ast.TypeName) or (
            isinstance(node, ast.FunctionCall)
            and not procs_by_name(node.names[-1])  # The call may be the constructor of a user-defined range type.
        ):
            oid = types.lookup(node.names, search_path, is_call=isinstance(node, ast.FunctionCall))
            is_row = oid is not None and isinstance(node, ast.TypeName) and catalog.relation_of_type(oid) is not None
            if oid is not None and (is_row or is_user_type(oid)):
                node.names = types.qualified_name(oid)


def write_types(node: object, typed: Mapping[int, int], types: Types) -> None:
    """Add a cast to each string literal that has none and whose position is in `typed`."""

    def with_type(child: object) -> object:
        if isinstance(child, ast.Cast) and child.type.names[-1] == "unknown" and child.operand.position in typed:
            child = child.operand
        if isinstance(child, ast.Constant) and child.kind == "string" and child.position in typed:
            return ast.Cast(child, _cast(child, typed[child.position], types).type, position=child.position)
        write_types(child, typed, types)
        return child

    if isinstance(node, ast.Node) and not (isinstance(node, ast.Cast) and isinstance(node.operand, ast.Constant)):
        for name in node.__struct_fields__:
            setattr(node, name, with_type(getattr(node, name)))
    elif isinstance(node, list):
        node[:] = [with_type(item) for item in node]


def _qualified(catalog: Catalog, oid: int) -> str | None:
    """Return a relation's schema-qualified name, or None for a system relation, which needs no schema."""
    item = catalog.objects.get(oid)
    return qualified_name(catalog, item) if isinstance(item, Relation) else None


class _Printer:
    def __init__(self, columns: Mapping[int, str], catalog: Catalog, trims: Collection[int] = ()) -> None:
        self.columns = columns
        self.trims = trims  # the positions of the calls that were written as TRIM
        self.catalog = catalog
        self.types = Types(catalog)

    def top(self, node: logical.Expression) -> str:
        """Print a whole expression. Top-level implicit casts are omitted; those of operands are printed."""
        while (isinstance(node, logical.Cast) and node.implicit) or (
            isinstance(node, logical.ApplyTypmod) and not node.explicit
        ):
            node = _operand_of(node) if isinstance(node, logical.Cast) else node.operand
        for each in walk_bound(node):
            if isinstance(each, logical.ApplyTypmod) and not each.explicit and _has_length(self.types, each.type):
                raise _NotPrinted
        return self.text(node)

    def text(self, node: logical.Expression) -> str:
        """Return the text of an expression, in which every operator has its own parentheses.

        Raise `_NotPrinted` for a node or a form that has no case here.
        """
        match node:
            case logical.Constant():
                return self.constant(node)
            case logical.ColumnRef(id=identifier) if identifier in self.columns:
                name = self.columns[identifier]
                return name if isinstance(name, Word) else quote_identifier(name)
            case logical.Collate(operand=operand, collation=collation):
                return f"({self.text(operand)} COLLATE {written_collation(self.catalog, collation)})"
            case logical.Call(arguments=(operand,)) if is_key(node):  # A collation key that the binder added.
                return self.text(operand)
            case logical.Call():
                return self.call(node)
            # A conversion and its type modifier are two nodes, but one cast in the text.
            case logical.Cast(operand=logical.ApplyTypmod(operand=operand, typmod=typmod)) if (
                typmod == self.types.base(node.type)[1]
            ):
                return self.cast(operand, node.type, node.typmod)  # The domain already implies the type modifier.
            case logical.Cast():
                return self.cast(_operand_of(node), node.type, node.typmod)
            case logical.ApplyTypmod(operand=operand):
                inner = _operand_of(operand) if isinstance(operand, logical.Cast) else operand
                return self.cast(inner, node.type, node.typmod)
            # Boolean operators and tests.
            case logical.BooleanOperation(operator=operator, arguments=arguments):
                return "(" + f" {operator.upper()} ".join(self.text(item) for item in arguments) + ")"
            case logical.Not(operand=operand):
                return f"(NOT {self.text(operand)})"
            case logical.NullTest(operand=operand, negated=negated, row=False):
                if self.types.is_row(self.types.plain(operand.type)):  # IS NULL would test the fields.
                    return f"({self.text(operand)} IS {'' if negated else 'NOT '}DISTINCT FROM NULL)"
                return f"({self.text(operand)} IS {'NOT ' if negated else ''}NULL)"
            case logical.BooleanTest(operand=operand, test=test, negated=negated):
                return f"({self.text(operand)} IS {'NOT ' if negated else ''}{test.upper()})"
            case logical.DistinctTest(left=left, right=right, negated=negated):
                return f"({self.text(left)} IS {'NOT ' if negated else ''}DISTINCT FROM {self.text(right)})"
            # Constructs with syntax of their own.
            case logical.Coalesce(arguments=arguments):
                return f"COALESCE({self.list(arguments)})"
            case logical.NullIf(left=left, right=right):
                return f"NULLIF({self.text(left)}, {self.text(right)})"
            case logical.MinMax(greatest=greatest, arguments=arguments):
                return f"{'GREATEST' if greatest else 'LEAST'}({self.list(arguments)})"
            case logical.ArrayConstructor(type=oids.INT2VECTOR | oids.OIDVECTOR):
                raise _NotPrinted
            case logical.ArrayConstructor(elements=elements, nested=False) if elements:
                return f"ARRAY[{self.list(elements)}]"
            case logical.ArrayConstructor(elements=()):  # An empty array has no elements to show its type.
                empty = f"ARRAY[]::{self.type(node.type, -1)}"
                return empty if node.typmod < 0 else f"({empty})::{self.type(node.type, node.typmod)}"
            case logical.InList():
                return self.in_list(node)
            case logical.Quantified(
                operand=operand, array=array, comparison=logical.Call(operator=operator), all=every
            ) if operator:
                return f"({self.text(operand)} {operator} {'ALL' if every else 'ANY'} ({self.text(array)}))"
            case logical.CaseExpression(operand=None, branches=branches, otherwise=otherwise):
                parts = [f"WHEN {self.text(condition)} THEN {self.text(result)}" for condition, result in branches]
                return f"CASE {' '.join(parts)} ELSE {self.text(otherwise)} END"
        raise _NotPrinted

    def list(self, items: tuple[logical.Expression, ...]) -> str:
        return ", ".join(self.text(item) for item in items)

    def cast(self, operand: logical.Expression, type_oid: int, typmod: int) -> str:
        return f"({self.text(operand)})::{self.type(type_oid, typmod)}"

    def type(self, oid: int, typmod: int) -> str:
        if not (is_known_type(oid) or is_user_type(oid)):
            raise _NotPrinted  # The row type of a relation.
        return self.types.written(oid, (), typmod)

    def in_list(self, node: logical.InList) -> str:
        """Print `x IN (…)` as `x = ANY (ARRAY[…])`, and `x NOT IN (…)` as `x <> ALL (ARRAY[…])`."""
        comparison = node.comparison
        if not isinstance(comparison, logical.Call) or comparison.operator not in ("=", "<>"):
            raise _NotPrinted
        items = self.list(node.items)
        operator = "<> ALL" if node.negated else "= ANY"
        return f"({self.text(node.operand)} {operator} (ARRAY[{items}]))"

    def call(self, node: logical.Call) -> str:
        if node.operator:
            if len(node.arguments) == 1:
                return f"({node.operator} {self.text(node.arguments[0])})"
            left, right = node.arguments
            return f"({self.text(left)} {node.operator} {self.text(right)})"
        proc = function_by_oid(self.catalog, node.proc_oid)
        schema, name = written_name(self.catalog, proc)
        if node.position and node.position in self.trims and proc.name in _TRIM_SIDES:
            characters = "".join([f"{self.text(each)} " for each in node.arguments[1:]])
            return f"TRIM({_TRIM_SIDES[proc.name]} {characters}FROM {self.text(node.arguments[0])})"
        if proc.name in _SPECIAL_FUNCTIONS or node.variadic or proc.variadic:
            raise _NotPrinted
        if is_routine(proc.oid) and not all(argument.position for argument in node.arguments):
            raise _NotPrinted  # An omitted argument must follow later changes of its default.
        if not name.isidentifier():
            raise _NotPrinted
        if is_user_type(node.type) and schema is None and name in ("numrange", "nummultirange"):  # See `construct`.
            return f"{self.types.written(node.type)}({self.list(node.arguments)})"
        qualifier = "" if schema is None else f"{quote_identifier(schema)}."
        return f"{qualifier}{quote_identifier(name)}({self.list(node.arguments)})"

    def constant(self, node: logical.Constant) -> str:
        value, type_oid = node.value, node.type
        shown = self.type(type_oid, node.typmod)
        if value is None:
            return f"NULL::{shown}"
        if type_oid == oids.BOOL:
            return "true" if value else "false"
        if type_oid == oids.INT4:
            return str(value) if value >= 0 else f"'{value}'::integer"
        if type_oid == oids.NUMERIC and isinstance(value, Decimal) and value.is_finite() and node.typmod == -1:
            text = format(value, "f")
            if "." in text or value.copy_abs() > 2**63:
                return text if value >= 0 else f"'{text}'::numeric"
            return f"'{text}'::numeric"
        if type_oid == oids.REGCLASS:
            return self.regclass(int(value))
        text = type_by_oid(type_oid).output(value, plain_context(self.catalog))
        return f"{quote_literal(text)}::{shown}"

    def regclass(self, oid: int) -> str:
        name = _qualified(self.catalog, oid)
        if name is None:
            raise _NotPrinted
        return f"{quote_literal(name)}::regclass"
