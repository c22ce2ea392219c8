"""Deparsing of types and expressions in PostgreSQL's format. A subclass prints the subqueries inside them."""

from __future__ import annotations

from collections.abc import Callable

from frontend.builtin.keywords import KEYWORDS, PLAIN_IDENTIFIER, quote_identifier, quote_string
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression, Select, TypeName


def qualified(names: list[str]) -> str:
    return ".".join(quote_identifier(name) for name in names)


_TYPE_WORDS = {
    "int4": "integer",
    "int2": "smallint",
    "int8": "bigint",
    "float4": "real",
    "float8": "double precision",
    "bool": "boolean",
    "numeric": "numeric",
    "varchar": "character varying",
    "bpchar": "character",
    "bit": "bit",
    "varbit": "bit varying",
    "interval": "interval",
    "time": "time",
    "timetz": "time",
    "timestamp": "timestamp",
    "timestamptz": "timestamp",
}


_ZONES = {
    "time": " without time zone",
    "timestamp": " without time zone",
    "timetz": " with time zone",
    "timestamptz": " with time zone",
}


# Nodes that need no parentheses inside another expression, following PostgreSQL's isSimpleNode.
_PRIMARIES = (
    ast.ColumnReference,
    ast.Constant,
    ast.Parameter,
    ast.SqlValue,
    ast.Case,
    ast.ArrayConstructor,
    ast.Row,
    ast.Subscript,
    ast.FieldSelection,
    ast.SubqueryExpression,
    ast.JsonConstructor,
    ast.JsonFormat,
    ast.JsonFunction,
    ast.Coalesce,
    ast.NullIf,
    ast.MinMax,
    ast.Grouping,
    ast.SetToDefault,
    ast.CurrentOf,
)
# Nodes that are always parenthesized unless pretty-printing is on.
_OPERATIONS = (
    ast.Operator,
    ast.Quantified,
    ast.BooleanExpression,
    ast.IsTest,
    ast.JsonTest,
    ast.Between,
    ast.In,
    ast.Like,
    ast.Collate,
)
_SUMS = ("+", "-")
_PRODUCTS = ("*", "/", "%")


def _operator_name(name: str, schema: str | None) -> str:
    if schema is None:
        return name
    return f"OPERATOR({qualified(schema.split('.'))}.{name})"


PARENTHESISED_SYNTAX = ("is normalized", "at time zone", "overlaps")


def _is_wordy(node: ast.FunctionCall) -> bool:
    """Check whether the call is written as a keyword operator, which needs parentheses when nested."""
    return node.syntax in PARENTHESISED_SYNTAX


def _is_simple(node: Expression, parent: Expression) -> bool:
    """Check whether pretty-printing omits the parentheses around `node` in `parent` (isSimpleNode)."""
    if isinstance(parent, ast.BooleanExpression):
        if isinstance(node, ast.BooleanExpression):
            # AND inside AND, or OR inside OR, keeps its parentheses, because the original was nested.
            return parent.kind != "not" and (node.kind == "not" or (node.kind, parent.kind) == ("and", "or"))
        return isinstance(node, _OPERATIONS)
    if isinstance(node, ast.Operator) and isinstance(parent, ast.Operator):
        if node.left is None or parent.left is None or node.schema or parent.schema:
            return False
        if node.name in _PRODUCTS and parent.name in _SUMS:
            return True
        same_rank = (node.name in _SUMS and parent.name in _SUMS) or (
            node.name in _PRODUCTS and parent.name in _PRODUCTS
        )
        return same_rank and parent.left is node
    return False


class ExpressionDeparser:
    """Converts expression syntax trees to SQL text.

    Args:
        pretty: Omit redundant parentheses, like pg_get_expr(…, true), which psql uses. Otherwise print all of them, as
            for pg_dump and for stored text.
        is_one_line: Do not break the lines of CASE.
    """

    __slots__ = ("indentation", "is_one_line", "pretty")

    def __init__(self, *, pretty: bool = False, is_one_line: bool = False) -> None:
        self.is_one_line = is_one_line
        self.pretty = pretty
        self.indentation = 0

    def type_name(self, name: TypeName) -> str:
        """Format a type name as format_type does."""
        modifiers = f"({','.join(self.expression(item) for item in name.modifiers)})" if name.modifiers else ""
        names = name.names
        if len(names) == 2 and names[0] == "pg_catalog" and names[1] in _TYPE_WORDS and not name.percent_type:
            kind = names[1]
            text = _TYPE_WORDS[kind]
            if kind in ("bpchar", "bit") and not modifiers:
                text = f"pg_catalog.{kind}"  # `character` without a length would mean character(1)
            if kind == "interval" and name.interval_fields:
                text += " " + name.interval_fields
            text += modifiers + _ZONES.get(kind, "")
        else:
            text = qualified(names) + ("%TYPE" if name.percent_type else modifiers)
        text += "".join("[]" if size < 0 else f"[{size}]" for size in name.dimensions)
        return "SETOF " + text if name.setof else text

    def expression(self, node: Expression) -> str:
        """Format a standalone expression or list item. Operations are parenthesized unless `pretty` is set."""
        text = self._bare(node)
        return f"({text})" if not self.pretty and isinstance(node, _OPERATIONS) else text

    def _bare(self, node: Expression) -> str:
        """Format an expression without enclosing parentheses.

        Node types that need a method of their own are in `_WRITERS`. The cases here are those with a fixed form.
        """
        if (writer := _WRITERS.get(type(node))) is not None:
            return writer(self, node)
        match node:
            case ast.Parameter():
                return f"${node.number}"
            case ast.NamedArgument():
                return f"{quote_identifier(node.name)} => {self.expression(node.value)}"
            case ast.JsonFormat():
                return f"{self.expression(node.operand)} FORMAT JSON"
            case ast.Collate():
                return f"{self._operand(node.operand)} COLLATE {qualified(node.names)}"
            case ast.ArrayConstructor():
                return f"ARRAY[{self._list(node.elements)}]"
            case ast.Row():
                return f"{'ROW' if node.explicit else ''}({self._list(node.elements)})"
            case ast.Coalesce() | ast.Grouping():
                return f"{type(node).__name__.upper()}({self._list(node.arguments)})"
            case ast.NullIf():
                return f"NULLIF({self._list([node.left, node.right])})"
            case ast.MinMax():
                return f"{node.kind.upper()}({self._list(node.arguments)})"
            case ast.SetToDefault():
                return "DEFAULT"
            case ast.CurrentOf():
                return f"CURRENT OF {quote_identifier(node.cursor)}"
        raise TypeError(f"no text form for {type(node).__name__}")

    def _list(self, nodes: list[Expression]) -> str:
        return ", ".join(self.expression(node) for node in nodes)

    def _operand(self, node: Expression, parent: Expression | None = None) -> str:
        """Format an operand of `parent`, in parentheses unless it is unambiguous without them."""
        text = self._bare(node)
        if isinstance(node, _PRIMARIES) or (isinstance(node, ast.FunctionCall) and not _is_wordy(node)):
            return text
        if isinstance(node, ast.Cast) and (self.pretty or not isinstance(parent, ast.Cast)):
            return text
        if self.pretty and parent is not None and _is_simple(node, parent):
            return text
        return f"({text})"

    def _operator(self, node: ast.Operator) -> str:
        name = _operator_name(node.name, node.schema)
        right = self._operand(node.right, node)
        if node.left is None:
            return f"{name} {right}"
        gap = "" if right.startswith("\n") else " "
        return f"{self._operand(node.left, node)} {name}{gap}{right}"

    def _quantified(self, node: ast.Quantified) -> str:
        inside = self.query(node.query) if node.query is not None else ""
        if node.array is not None:
            inside = self.expression(node.array)
            if isinstance(node.array, ast.SubqueryExpression) and node.array.kind == "scalar":
                inside = f"({inside})"  # with only one pair, this would parse as ANY (subquery)
        name = _operator_name(node.name, node.schema)
        return f"{self._operand(node.left)} {name} {node.kind.upper()} ({inside})"

    def _boolean(self, node: ast.BooleanExpression) -> str:
        if node.kind == "not":
            return f"NOT {self._operand(node.arguments[0], node)}"
        return f" {node.kind.upper()} ".join(self._operand(argument, node) for argument in node.arguments)

    def _is_test(self, node: ast.IsTest) -> str:
        negation = "NOT " if node.negated else ""
        if node.other is not None:
            return f"{self._operand(node.operand)} IS {negation}DISTINCT FROM {self._operand(node.other)}"
        return f"{self._operand(node.operand)} IS {negation}{node.kind.upper()}"

    def _json_test(self, node: ast.JsonTest) -> str:
        text = f"{self._operand(node.operand)} IS {'NOT ' if node.negated else ''}JSON"
        if node.kind != "value":
            text += " " + node.kind.upper()
        return text + (" WITH UNIQUE KEYS" if node.unique_keys else "")

    def _json_constructor(self, node: ast.JsonConstructor) -> str:
        texts = [self.expression(argument) for argument in node.arguments]
        is_array = node.kind in ("json_array", "json_arrayagg")
        if node.query is not None:
            inside = self.query(node.query)
        elif is_array:
            inside = ", ".join(texts)
        else:
            inside = ", ".join([f"{key} : {value}" for key, value in zip(texts[::2], texts[1::2], strict=True)])
        if node.order_by:
            inside += " ORDER BY " + self._sort_items(node.order_by)
        if node.arguments and node.absent_on_null != is_array:
            inside += " NULL ON NULL" if is_array else " ABSENT ON NULL"
        if node.unique_keys:
            inside += " WITH UNIQUE KEYS"
        if node.returning is not None:
            inside += f" RETURNING {self.type_name(node.returning)}"
        return f"{node.kind.upper()}({inside}){self._call_suffix(node)}"

    def _json_function(self, node: ast.JsonFunction) -> str:
        text = self._list(node.arguments) + self._json_passing(node.passing)
        if node.clauses.returning is not None:
            text += " RETURNING " + self._json_type(node.clauses)
        if node.kind == "json" and (node.unique_keys or not isinstance(node.arguments[0], ast.JsonFormat)):
            text += " WITH UNIQUE KEYS" if node.unique_keys else " WITHOUT UNIQUE KEYS"
        return f"{node.kind.upper()}({text}{self._json_clauses(node.clauses)})"

    def _json_passing(self, variables: list[ast.JsonVariable]) -> str:
        texts = [f"{self.expression(each.value)} AS {quote_identifier(each.name)}" for each in variables]
        return " PASSING " + ", ".join(texts) if texts else ""

    def _json_type(self, clauses: ast.JsonClauses) -> str:
        assert clauses.returning is not None
        return self.type_name(clauses.returning) + (" FORMAT JSON" if clauses.format else "")

    def _json_clauses(self, clauses: ast.JsonClauses) -> str:
        """Format the clauses that follow the type and the path."""
        text = ""
        if clauses.wrapper is not None:
            text += " WITHOUT WRAPPER" if clauses.wrapper == "without" else f" WITH {clauses.wrapper.upper()} WRAPPER"
        if clauses.quotes is not None:
            text += f" {clauses.quotes.upper()} QUOTES"
        for event, behavior in (("EMPTY", clauses.on_empty), ("ERROR", clauses.on_error)):
            if behavior is not None:
                value = "" if behavior.value is None else " " + self.expression(behavior.value)
                text += f" {behavior.kind.upper()}{value} ON {event}"
        return text

    def _json_table(self, node: ast.JsonTable) -> str:
        document, path = node.arguments
        text = f"{self.expression(document)}, {self._json_path(path, node.name)}{self._json_passing(node.passing)}"
        on_error = self._json_clauses(ast.JsonClauses(on_error=node.on_error))
        return f"JSON_TABLE({text} {self._json_columns(node.columns)}{on_error})"

    def _json_path(self, path: Expression, name: str = "") -> str:
        """Format a path of JSON_TABLE. The grammar allows no cast there, which other literals get for display."""
        text = self.expression(path.operand if isinstance(path, ast.Cast) else path)
        return f"{text} AS {quote_identifier(name)}" if name else text

    def _json_columns(self, columns: list[ast.JsonColumn]) -> str:
        return f"COLUMNS ({', '.join(map(self._json_column, columns))})"

    def _json_column(self, column: ast.JsonColumn) -> str:
        if column.kind == "nested":
            assert column.path is not None
            return f"NESTED PATH {self._json_path(column.path, column.name)} {self._json_columns(column.columns)}"
        if column.kind == "ordinality":
            return f"{quote_identifier(column.name)} FOR ORDINALITY"
        text = f"{quote_identifier(column.name)} {self._json_type(column.clauses)}"
        if column.kind == "exists":
            text += " EXISTS"
        if column.path is not None:
            text += f" PATH {self._json_path(column.path)}"
        return text + self._json_clauses(column.clauses)

    def _between(self, node: ast.Between) -> str:
        negation = "NOT " if node.negated else ""
        symmetric = " SYMMETRIC" if node.symmetric else ""
        bounds = f"{self._operand(node.low)} AND {self._operand(node.high)}"
        return f"{self._operand(node.operand)} {negation}BETWEEN{symmetric} {bounds}"

    def _in(self, node: ast.In) -> str:
        negation = "NOT " if node.negated else ""
        if node.query is not None:
            return f"{self._operand(node.operand)} {negation}IN ({self.query(node.query)})"
        items = self._list(node.items)
        alone = node.items[0] if len(node.items) == 1 else None
        if isinstance(alone, ast.SubqueryExpression) and alone.kind == "scalar":
            items = f"({items})"
        return f"{self._operand(node.operand)} {negation}IN ({items})"

    def _like(self, node: ast.Like) -> str:
        word = {"like": "LIKE", "ilike": "ILIKE", "similar": "SIMILAR TO"}[node.kind]
        text = f"{self._operand(node.operand)} {'NOT ' if node.negated else ''}{word} {self._operand(node.pattern)}"
        return text if node.escape is None else f"{text} ESCAPE {self._operand(node.escape)}"

    def _case(self, node: ast.Case) -> str:
        """Format CASE on multiple lines, as PostgreSQL does with or without pretty-printing."""
        edge = " " if self.is_one_line else "\n" + " " * self.indentation
        self.indentation += 4
        inside = " " if self.is_one_line else "\n" + " " * self.indentation
        text = "CASE" if self.is_one_line else f"{edge}CASE"
        if node.operand is not None:
            text += " " + self.expression(node.operand)
        for when in node.whens:
            text += f"{inside}WHEN {self.expression(when.condition)} THEN {self.expression(when.result)}"
        if node.default is not None:
            text += f"{inside}ELSE {self.expression(node.default)}"
        self.indentation -= 4
        return f"{text}{edge}END"

    def _cast(self, node: ast.Cast) -> str:
        name = self.type_name(node.type)
        if node.literal and isinstance(node.operand, ast.Constant):
            # Keep the typed-literal syntax. A cast would be shorter, but would change the tree and the handling of
            # INTERVAL fields.
            return self._typed_literal(node, node.operand)
        operand = node.operand
        literal = isinstance(operand, ast.Parameter) or (
            isinstance(operand, ast.Constant) and operand.kind in ("string", "null", "bit")
        )
        if isinstance(operand, ast.ArrayConstructor) and not operand.elements:
            return f"ARRAY[]::{name}"
        text = self._operand(operand, node) if self.pretty or literal else f"({self.expression(operand)})"
        return f"{text}::{name}"

    def _typed_literal(self, node: ast.Cast, constant: ast.Constant) -> str:
        value = quote_string(constant.value)
        name = node.type
        if name.names == ["pg_catalog", "interval"] and name.interval_fields:
            precision = f"({self._list(name.modifiers)})" if name.modifiers else ""
            return f"interval {value} {name.interval_fields}{precision}"
        if name.names in (["pg_catalog", "bpchar"], ["pg_catalog", "bit"]) and not name.modifiers:
            return f"{qualified(name.names)} {value}"
        return f"{self.type_name(name)} {value}"

    def _indirection_base(self, node: Expression) -> str:
        """Format the operand of a subscript or field selection, in parentheses where required."""
        text = self._bare(node)
        if isinstance(node, ast.Parameter | ast.Subscript | ast.FieldSelection):
            return text
        if isinstance(node, ast.SubqueryExpression) and node.kind == "scalar":
            return text
        return f"({text})"

    def _subscript(self, node: ast.Subscript) -> str:
        base = node.operand
        text = self._column(base) if isinstance(base, ast.ColumnReference) else self._indirection_base(base)
        if isinstance(base, ast.Subscript):  # Adjacent subscripts would address the dimensions of one array.
            text = f"({text})"
        return text + self._indexes(node.indexes)

    def _indexes(self, indexes: list[ast.Index]) -> str:
        text = ""
        for index in indexes:
            upper = "" if index.upper is None else self.expression(index.upper)
            lower = "" if index.lower is None else self.expression(index.lower)
            text += f"[{lower}:{upper}]" if index.slice else f"[{upper}]"
        return text

    def _field(self, node: ast.FieldSelection) -> str:
        name = "*" if node.name is None else quote_identifier(node.name)
        return f"{self._indirection_base(node.operand)}.{name}"

    def _subquery(self, node: ast.SubqueryExpression) -> str:
        word = {"scalar": "", "exists": "EXISTS ", "array": "ARRAY"}[node.kind]
        text = f"{word}({self.query(node.query)})"
        return f"({text})" if node.kind == "exists" else text

    def _grouping_set(self, node: ast.GroupingSet) -> str:
        if node.kind == "empty":
            return "()"
        word = {"rollup": "ROLLUP", "cube": "CUBE", "sets": "GROUPING SETS"}[node.kind]
        return f"{word} ({self._list(node.items)})"

    def _function(self, node: ast.FunctionCall) -> str:
        if node.syntax:
            return self._special(node)
        name = qualified(node.names)
        inside = "*" if node.star else self._list(node.arguments)
        if node.variadic:
            inside = ", ".join(
                [*map(self.expression, node.arguments[:-1]), f"VARIADIC {self.expression(node.arguments[-1])}"]
            )
        if node.distinct:
            inside = "DISTINCT " + inside
        if node.order_by:
            inside += " ORDER BY " + self._sort_items(node.order_by)
        text = f"{name}({inside})"
        if node.within_group:
            text += f" WITHIN GROUP (ORDER BY {self._sort_items(node.within_group)})"
        return text + self._call_suffix(node)

    def _call_suffix(self, node: ast.FunctionCall | ast.JsonConstructor) -> str:
        text = ""
        if node.filter is not None:
            text += f" FILTER (WHERE {self.expression(node.filter)})"
        if node.over is not None:
            over = node.over
            text += " OVER " + (quote_identifier(over.name) if over.name is not None else self._window(over))
        return text

    def _special(self, node: ast.FunctionCall) -> str:
        """Format a call that has special SQL syntax. `node.arguments` is in the function's parameter order."""
        function = node.names[-1]
        arguments = node.arguments
        text = [self.expression(argument) for argument in arguments]

        # `closed` has the parentheses that an operand needs next to a keyword operator, such as AT TIME ZONE.
        closed = [self._operand(argument) for argument in arguments]
        if node.syntax == "extract":
            # The field is a string in the tree. It is printed as a bare word if it parses back as one.
            field = arguments[0]
            name = quote_string(field.value) if isinstance(field, ast.Constant) else text[0]
            if isinstance(field, ast.Constant) and PLAIN_IDENTIFIER.match(field.value) and field.value not in KEYWORDS:
                name = field.value
            return f"EXTRACT({name} FROM {text[1]})"
        if node.syntax == "substring":
            return f"SUBSTRING({text[0]} FROM {text[1]}" + (f" FOR {text[2]})" if len(text) > 2 else ")")
        if node.syntax == "substring similar":
            return f"SUBSTRING({text[0]} SIMILAR {text[1]} ESCAPE {text[2]})"
        if node.syntax == "overlay":
            length = f" FOR {text[3]}" if len(text) > 3 else ""
            return f"OVERLAY({text[0]} PLACING {text[1]} FROM {text[2]}{length})"
        if node.syntax == "position":  # position(string, substring) has the reverse order of the syntax.
            return f"POSITION(({text[1]}) IN ({text[0]}))"
        if node.syntax == "trim":
            side = {"btrim": "BOTH", "ltrim": "LEADING", "rtrim": "TRAILING"}[function]
            if len(text) == 2:
                return f"TRIM({side} {text[1]} FROM {text[0]})"
            return f"TRIM({side} FROM {', '.join(text)})"
        if node.syntax == "normalize":
            # The normal form is a string in the tree, and a keyword in the syntax.
            form = arguments[1] if len(arguments) > 1 else None
            return f"NORMALIZE({text[0]}{f', {form.value}' if isinstance(form, ast.Constant) else ''})"
        if node.syntax == "is normalized":
            form = arguments[1] if len(arguments) > 1 else None
            return f"({closed[0]} IS {f'{form.value} ' if isinstance(form, ast.Constant) else ''}NORMALIZED)"
        if node.syntax == "at time zone":  # timezone([zone,] value)
            return f"({closed[1]} AT TIME ZONE {closed[0]})" if closed[1:] else f"({closed[0]} AT LOCAL)"
        if node.syntax == "overlaps":
            return f"(({text[0]}, {text[1]}) OVERLAPS ({text[2]}, {text[3]}))"
        if node.syntax == "collation for":
            return f"COLLATION FOR ({text[0]})"
        raise TypeError(f"no text form for the function syntax {node.syntax}")

    def _sort_items(self, items: list[ast.SortItem]) -> str:
        return ", ".join(self._sort_item(item) for item in items)

    def _sortable(self, node: Expression) -> str:
        """Format an ORDER BY or GROUP BY item, parenthesizing complex expressions as PostgreSQL does."""
        text = self.expression(node)
        if isinstance(node, ast.ColumnReference | ast.Constant | ast.Parameter | ast.GroupingSet):
            return text
        return f"({text})" if self.pretty or isinstance(node, ast.FunctionCall) else text

    def _sort_item(self, item: ast.SortItem) -> str:
        text = self._sortable(item.expression)
        if item.using is not None:
            name = item.using
            text += f" USING {_operator_name(name.name, name.schema)}"
        elif item.descending:
            text += " DESC"
        if item.nulls_first is not None:
            text += " NULLS FIRST" if item.nulls_first else " NULLS LAST"
        return text

    def _window(self, window: ast.WindowDefinition) -> str:
        parts = []
        if window.reference is not None:
            parts.append(quote_identifier(window.reference))
        if window.partition_by:
            parts.append("PARTITION BY " + self._list(window.partition_by))
        if window.order_by:
            parts.append("ORDER BY " + self._sort_items(window.order_by))
        if window.frame is not None:
            parts.append(self._frame(window.frame))
        return f"({' '.join(parts)})"

    def _frame(self, frame: ast.Frame) -> str:
        text = frame.mode.upper() + " "
        start = self._bound(frame.start)
        text += start if frame.end is None else f"BETWEEN {start} AND {self._bound(frame.end)}"
        return text if frame.exclusion is None else f"{text} EXCLUDE {frame.exclusion.upper()}"

    def _bound(self, bound: ast.FrameBound) -> str:
        if bound.offset is None:
            return bound.kind.upper()
        return f"{self._operand(bound.offset)} {bound.kind.split()[1].upper()}"

    def query(self, query: Select) -> str:
        """Format a query. Subclasses must implement this."""
        raise NotImplementedError

    def _column(self, node: ast.ColumnReference) -> str:
        parts = [quote_identifier(name) for name in node.names]
        if node.star:
            parts.append("*")
        return ".".join(parts)

    def _constant(self, node: ast.Constant) -> str:
        if node.kind == "string":
            return quote_string(node.value)
        if node.kind == "bit":
            return f"{node.value[0].upper()}'{node.value[1:]}'"
        if node.kind == "null":
            return "NULL"
        return node.value

    def _sql_value(self, node: ast.SqlValue) -> str:
        precision = "" if node.precision is None else f"({node.precision})"
        return node.name.upper() + precision


_WRITERS: dict[type[Expression], Callable[..., str]] = {
    ast.ColumnReference: ExpressionDeparser._column,
    ast.Constant: ExpressionDeparser._constant,
    ast.FunctionCall: ExpressionDeparser._function,
    ast.SqlValue: ExpressionDeparser._sql_value,
    ast.Operator: ExpressionDeparser._operator,
    ast.Quantified: ExpressionDeparser._quantified,
    ast.BooleanExpression: ExpressionDeparser._boolean,
    ast.IsTest: ExpressionDeparser._is_test,
    ast.JsonTest: ExpressionDeparser._json_test,
    ast.JsonConstructor: ExpressionDeparser._json_constructor,
    ast.JsonFunction: ExpressionDeparser._json_function,
    ast.JsonTable: ExpressionDeparser._json_table,
    ast.Between: ExpressionDeparser._between,
    ast.In: ExpressionDeparser._in,
    ast.Like: ExpressionDeparser._like,
    ast.Case: ExpressionDeparser._case,
    ast.Cast: ExpressionDeparser._cast,
    ast.Subscript: ExpressionDeparser._subscript,
    ast.FieldSelection: ExpressionDeparser._field,
    ast.SubqueryExpression: ExpressionDeparser._subquery,
    ast.GroupingSet: ExpressionDeparser._grouping_set,
}
