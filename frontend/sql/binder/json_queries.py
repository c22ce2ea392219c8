"""Binding of the SQL/JSON query functions, JSON_TABLE, and the conversions JSON, JSON_SCALAR and JSON_SERIALIZE.

Their names are not keywords here. A call without special clauses is an ordinary `ast.FunctionCall`, which gets to
`bind_plain_call` only if no function matches it. A user's own `json_value(…)` therefore keeps working.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from json.encoder import encode_basestring
from typing import Any, Literal

from frontend.builtin.procs import procs_by_name
from frontend.builtin.registry import JSON_UNIQUE_KEYS
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import cannot_cast, coerce, coerce_to, unknown_to_text
from frontend.sql.binder.collations import collator_for, derive
from frontend.sql.binder.expressions import bind, binds
from frontend.sql.binder.json_syntax import as_text_type, check_result_encoding
from frontend.sql.binder.operations import call_by_name
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.stored_expressions import has_changing_text
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import contains, references
from frontend.types import oids
from frontend.types.jsonpath import depends_on_time_zone

_Kind = Literal["exists", "value", "query"]

_KINDS: dict[str, _Kind] = {"json_exists": "exists", "json_value": "value", "json_query": "query"}
_DEFAULT_TYPES = {"exists": oids.BOOL, "value": oids.TEXT, "query": oids.JSONB}
_BEHAVIORS = {
    "exists": (("error", "true", "false", "unknown"), "ERROR, TRUE, FALSE, or UNKNOWN", "EXISTS"),
    "value": (("error", "null", "default"), "ERROR, NULL, or DEFAULT expression", "scalar"),
    "query": (
        ("error", "null", "empty array", "empty object", "default"),
        "ERROR, NULL, EMPTY ARRAY, EMPTY OBJECT, or DEFAULT expression", "formatted",
    ),
}  # fmt: skip
"""For each kind: the behaviors that it allows, their list in an error, and the word for its columns."""

_IS_ZONED = {oids.DATE: False, oids.TIME: False, oids.TIMESTAMP: False, oids.TIMETZ: True, oids.TIMESTAMPTZ: True}
_DEFAULT_NODES = (ast.Constant, ast.FunctionCall, ast.Operator, ast.Like)


def bind_plain_call(
    query: Query, name: str, arguments: Sequence[logical.Expression], position: int
) -> logical.Expression | None:
    """Bind a call without special clauses. Return None unless it is an SQL/JSON function with these arguments."""
    if len(arguments) != (2 if name in _KINDS else 1) or name not in ast.JSON_FUNCTIONS:
        return None
    return _bind_function(query, ast.JsonFunction(name, [], ast.JsonClauses(), position=position), arguments)


@binds(ast.JsonFunction)
def bind_function(query: Query, node: ast.JsonFunction) -> logical.Expression:
    """Bind an SQL/JSON function with special clauses."""
    return _bind_function(query, node, [bind(query, each) for each in node.arguments])


@binds(ast.JsonTable)
def bind_misplaced_table(query: Query, node: ast.JsonTable) -> logical.Expression:
    """Reject JSON_TABLE as an expression (42601)."""
    raise SqlError("42601", "JSON_TABLE is allowed only as an item of FROM", position=node.position)


def _bind_function(query: Query, node: ast.JsonFunction, arguments: Sequence[logical.Expression]) -> logical.Expression:
    binding = query.binding
    if node.kind == "json_scalar":
        value = unknown_to_text(binding, arguments[0])
        made = call_by_name(binding, "to_json", (oids.ANYELEMENT,), [value], node.position)
        return made if has_changing_text(value.type) else replace(made, volatile="i")
    if node.kind not in _KINDS:
        return _bind_conversion(query, node, unknown_to_text(binding, arguments[0]))

    rules = _Rules(query)
    rule = rules.value_rule(_KINDS[node.kind], node.clauses)
    fields = rules.call_fields(node, arguments, rule)
    collation = binding.types.fact(rule.type).collation
    return logical.JsonQuery(type=rule.type, typmod=rule.typmod, collation=collation, **fields)


def _bind_conversion(query: Query, node: ast.JsonFunction, value: logical.Expression) -> logical.Expression:
    """Bind JSON(value) or JSON_SERIALIZE(value)."""
    binding, types = query.binding, query.binding.types
    if value.type == oids.BYTEA:
        utf8 = logical.Constant(type=oids.NAME, value="UTF8")
        value = call_by_name(binding, "convert_from", (oids.BYTEA, oids.NAME), [value, utf8])
    is_text = value.type == oids.TEXT or isinstance(next(iter(node.arguments), None), ast.JsonFormat)
    if node.unique_keys and not is_text:
        message = "cannot use non-string types with WITH UNIQUE KEYS clause"
        raise SqlError("42804", message, position=node.position)
    if (
        node.kind == "json_serialize"
        and types.category(value.type) != "S"
        and value.type not in (oids.JSON, oids.JSONB)
    ):
        message = "cannot use non-string types with implicit FORMAT JSON clause"
        raise SqlError("42804", message, position=value.position)

    document = _cast(binding, value, oids.JSON)
    if node.unique_keys:
        stand_in = call_by_name(binding, "json_strip_nulls", (oids.JSON,), [document], node.position)
        return replace(stand_in, signature=JSON_UNIQUE_KEYS)
    if node.kind == "json":
        return document

    target, typmod = _result_type(binding, node.clauses, oids.TEXT)
    if target != oids.BYTEA and types.category(target) != "S":
        message = f"cannot use type {types.name(target)} in RETURNING clause of JSON_SERIALIZE()"
        raise SqlError("42804", message, hint="Try returning a string type or bytea.")
    return as_text_type(binding, document, target, typmod)


def bind_table(query: Query, node: ast.JsonTable) -> logical.JsonTable:
    """Bind JSON_TABLE. Its columns are those of each level, followed by those of the level's nested paths."""
    on_error = node.on_error
    if on_error is not None and on_error.kind not in ("error", "empty array"):
        detail = "Only EMPTY [ ARRAY ] or ERROR is allowed in the top-level ON ERROR clause."
        raise SqlError("42601", "invalid ON ERROR behavior", detail=detail, position=on_error.position)

    names = {node.name}
    for column in ast.nodes(node.columns):
        if isinstance(column, ast.JsonColumn) and column.name:
            if column.name in names:
                message = f"duplicate JSON_TABLE column or path name: {column.name}"
                raise SqlError("42712", message, position=column.position)
            names.add(column.name)

    rules = _Rules(query)
    arguments = [bind(query, each) for each in node.arguments]
    rule = rules.level_rule(
        node.columns, "", logical.JsonFallback("empty array" if on_error is None else on_error.kind)
    )
    columns = [logical.Column(id=0, name=each.column, type=each.type, typmod=each.typmod) for each in _leaves(rule)]
    return logical.JsonTable(type=oids.RECORD, columns=tuple(columns), **rules.call_fields(node, arguments, rule))


def _leaves(level: logical.JsonRule) -> Iterator[logical.JsonRule]:
    yield from [each for each in level.columns if each.kind != "rows"]
    for each in level.columns:
        yield from _leaves(each)


def _cast(binding: StatementBinding, value: logical.Expression, target: int) -> logical.Expression:
    converted = coerce_to(binding, value, target, -1, "e")
    if converted is None:
        raise cannot_cast(binding, value.type, target, value.position)
    return converted


def _result_type(binding: StatementBinding, clauses: ast.JsonClauses, default: int) -> tuple[int, int]:
    if clauses.returning is None:
        return default, -1
    types = binding.types
    target, typmod = types.resolve(clauses.returning, binding.search_path)
    if clauses.returning.setof or types.fact(target).kind == "p":
        kind = "SETOF types" if clauses.returning.setof else "pseudo-types"
        raise SqlError("0A000", f"returning {kind} is not supported in SQL/JSON functions")
    if clauses.format and target not in (oids.BYTEA, oids.JSON, oids.JSONB) and types.category(target) != "S":
        raise SqlError("0A000", "cannot use JSON format with non-string output types", position=clauses.format.position)
    check_result_encoding(clauses.format, target)
    return target, typmod


class _Rules:
    """Builds the rules of one call, and collects their DEFAULT expressions."""

    def __init__(self, query: Query) -> None:
        self._query, self._binding, self._types = query, query.binding, query.binding.types
        self._defaults: list[logical.Expression] = []

    def call_fields(
        self, node: ast.JsonFunction | ast.JsonTable, arguments: Sequence[logical.Expression], rule: logical.JsonRule
    ) -> dict[str, Any]:
        """Return the fields that `JsonQuery` and `JsonTable` share. `arguments` are the document and the path."""
        binding = self._binding
        document = _cast(binding, arguments[0], oids.JSONB)
        path = coerce_to(binding, arguments[1], oids.JSONPATH, -1, "e")
        if path is None:
            message = (
                f"JSON path expression must be of type jsonpath, not of type {self._types.name(arguments[1].type)}"
            )
            raise SqlError("42804", message, position=arguments[1].position)

        names = tuple([each.name for each in node.passing])
        values = [unknown_to_text(binding, bind(self._query, each.value)) for each in node.passing]
        zoned = {name: _IS_ZONED.get(self._types.plain(each.type)) for name, each in zip(names, values, strict=True)}
        if isinstance(path, logical.Constant):
            is_immutable = path.value is None or not depends_on_time_zone(path.value, zoned)
        else:
            is_immutable = False

        return {
            "proc_oid": procs_by_name("jsonb_path_query_first_tz")[0].oid,  # A stand-in, which has the same needs.
            "signature": f"{getattr(node, 'kind', 'json_table')}(jsonb,jsonpath)",
            "arguments": (document, path, *values),
            "strict": False,
            "volatile": "i" if is_immutable else "s",
            "collator": collator_for(binding, [document]),
            "position": node.position,
            "rule": rule,
            "variables": names,
            "defaults": tuple(self._defaults),
        }

    def level_rule(
        self, columns: Sequence[ast.JsonColumn], path: str, on_error: logical.JsonFallback
    ) -> logical.JsonRule:
        """Return the rule of a table or NESTED PATH."""
        counters = [each for each in columns if each.kind == "ordinality"]
        if len(counters) > 1:
            raise SqlError("42601", "only one FOR ORDINALITY column is allowed", position=counters[1].position)
        rules = tuple([self._column_rule(each, on_error) for each in columns])
        return logical.JsonRule("rows", path=path, on_error=on_error, columns=rules)

    def _column_rule(self, column: ast.JsonColumn, on_error: logical.JsonFallback) -> logical.JsonRule:
        if column.kind == "ordinality":
            return logical.JsonRule("ordinality", oids.INT4, column=column.name)
        written = column.path or ast.Constant("string", f"$.{encode_basestring(column.name)}")
        path = coerce(self._binding, bind(self._query, written), oids.JSONPATH, "i")
        assert isinstance(path, logical.Constant)
        if column.kind == "nested":
            return self.level_rule(column.columns, path.value, on_error)

        # A column is a JSON_QUERY if it has one of that function's clauses, or a type that can hold more than a scalar.
        clauses, types = column.clauses, self._types
        base = types.base(_result_type(self._binding, clauses, oids.TEXT)[0])[0]
        is_container = base in (oids.JSON, oids.JSONB) or types.is_row(base) or types.category(base) == "A"
        kind: _Kind = "query" if is_container or clauses.format or clauses.wrapper or clauses.quotes else "value"
        return self.value_rule("exists" if column.kind == "exists" else kind, clauses, column.name)._replace(
            path=path.value
        )

    def value_rule(self, kind: _Kind, clauses: ast.JsonClauses, column: str = "") -> logical.JsonRule:
        """Return the rule of a query function, or of the column with this name."""
        if clauses.format and kind == "value":
            message = "cannot specify FORMAT JSON in RETURNING clause of JSON_VALUE()"
            raise SqlError("42601", message, position=clauses.format.position)
        wrapper = clauses.wrapper or "without"
        if clauses.quotes == "omit" and wrapper != "without":
            message = "SQL/JSON QUOTES behavior must not be specified when WITH WRAPPER is used"
            raise SqlError("42601", message, position=clauses.position)

        allowed, listed, adjective = _BEHAVIORS[kind]
        for event, behavior in (("ON EMPTY", clauses.on_empty), ("ON ERROR", clauses.on_error)):
            if behavior is not None and behavior.kind not in allowed:
                subject = f"{adjective} columns" if column else f"JSON_{kind.upper()}()"
                message = f"invalid {event} behavior" + (f' for column "{column}"' if column else "")
                detail = f"Only {listed} is allowed in {event} for {subject}."
                raise SqlError("42601", message, detail=detail, position=behavior.position)

        target, typmod = _result_type(self._binding, clauses, _DEFAULT_TYPES[kind])
        if target >= oids.FIRST_USER_OID:
            self._binding.may_check_any_domain()
        return logical.JsonRule(
            kind,
            target,
            typmod,
            column,
            wrapper=wrapper,
            omits_quotes=kind == "value" or clauses.quotes == "omit",
            on_empty=self._fallback(clauses.on_empty, "null", target, typmod),
            on_error=self._fallback(clauses.on_error, "false" if kind == "exists" else "null", target, typmod),
        )

    def _fallback(self, node: ast.JsonBehavior | None, default: str, target: int, typmod: int) -> logical.JsonFallback:
        if node is None or node.value is None:
            return logical.JsonFallback(default if node is None else node.kind)
        binding, types = self._binding, self._types
        value = self._default_value(node.value)

        # A jsonb value or a Boolean is converted like an item of the document, and NULL needs no conversion.
        if isinstance(value, logical.Constant) and value.value is None:
            value, is_document = logical.Constant(type=target, value=None), False
        elif value.type == oids.BOOL and types.base(target)[0] not in (oids.BOOL, oids.INT4):
            value, is_document = call_by_name(binding, "to_jsonb", (oids.ANYELEMENT,), [value]), True
            value = replace(value, volatile="i")
        elif not (is_document := value.type == oids.JSONB and target != oids.JSONB):
            # An explicit cast would truncate a string silently.
            is_string = types.category(target) in "SV"
            converted = coerce_to(binding, value, target, typmod, "a" if is_string else "e")
            if converted is None:
                message = f"cannot cast behavior expression of type {types.name(value.type)} to {types.name(target)}"
                hint = f"You will need to explicitly cast the expression to type {types.name(target)}."
                raise SqlError("42846", message, hint=hint if is_string else None, position=value.position)
            found, wanted = derive(binding, value).oid, types.fact(target).collation
            if found and wanted and found != wanted:
                message = "collation of DEFAULT expression conflicts with RETURNING clause"
                raise SqlError("42P21", message, position=value.position)
            value = converted
        self._defaults.append(value)
        return logical.JsonFallback("default", len(self._defaults) - 1, is_document)

    def _default_value(self, node: ast.Expression) -> logical.Expression:
        """Bind the expression after DEFAULT. Raise 42804 unless it is a call or constant that reads no column."""
        query, core = self._query, node
        while isinstance(core, ast.Cast | ast.Collate):
            core = core.operand
        aggregates, sets = len(query.aggregates) + len(query.windows), len(query.set_returning)
        value = bind(query, node)

        is_call = isinstance(value, logical.Call | logical.Constant) or (
            isinstance(value, logical.Cast) and value.path.method == "function"
        )
        is_literal = isinstance(core, ast.Parameter) and core.lifted
        is_aggregate = len(query.aggregates) + len(query.windows) > aggregates
        if is_aggregate or not (is_call or is_literal or isinstance(core, _DEFAULT_NODES)):
            message = "can only specify a constant, non-aggregate function, or operator expression for DEFAULT"
        elif len(query.set_returning) > sets:
            message = "DEFAULT expression must not return a set"
        elif contains(value, logical.Plan):
            raise unsupported("a subquery in the DEFAULT of an SQL/JSON function", position=value.position)
        elif references(value):
            message = "DEFAULT expression must not contain column references"
        else:
            return value
        raise SqlError("42804", message, position=value.position)
