"""Evaluates JSON_EXISTS, JSON_VALUE, JSON_QUERY and JSON_TABLE (PostgreSQL manual, 9.16.3 and 9.16.4).

    document ──path──▶ items ──one result──▶ conversion to the SQL type
                         └─ none: ON EMPTY        └─ an error here or in the path: ON ERROR

A `logical.JsonRule` describes one function, or one column of a table. A table parses its document once, and its columns
read the parsed items.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any

from frontend.builtin.registry import JSON_UNIQUE_KEYS, SCALARS, scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import joined
from frontend.sql.binder.types import Types
from frontend.sql.functions.json.json_construction import to_jsonb_text
from frontend.sql.functions.json.json_paths import Datetime, PathError, PathRunner, item_text
from frontend.sql.functions.json.json_records import columns_of_row_type, converted_member
from frontend.sql.plan.logical import JsonQuery, JsonRule, JsonTable
from frontend.types import oids
from frontend.types.character_types import ASCII
from frontend.types.json_types import is_document, parse_json
from frontend.types.registry import type_by_oid
from frontend.types.user_types import checked_in_domain

Defaults = Sequence[Callable[[], Any]]
"""The DEFAULT expressions of a call, which are computed only if they are needed."""

_DATETIME_TYPES = (oids.DATE, oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ)
_CONSTANTS: dict[str, Any] = {"true": True, "false": False, "empty array": [], "empty object": {}}


def query_value(call: JsonQuery, context: Context, defaults: Defaults, *arguments: Any) -> Any:
    """Return the result of JSON_EXISTS, JSON_VALUE or JSON_QUERY for the values of `call.arguments`."""
    document, path, *values = arguments
    evaluation = _Evaluation(call, context, defaults, values)
    if document is None or path is None:
        return evaluation.null(call.rule)
    return evaluation.result(call.rule, parse_json(document), path)


def table_rows(call: JsonTable, context: Context, defaults: Defaults, *arguments: Any) -> Iterator[tuple[Any, ...]]:
    """Return the rows of JSON_TABLE for the values of `call.arguments`."""
    document, path, *values = arguments
    if document is None:
        return iter(())
    return _Evaluation(call, context, defaults, values).rows(call.rule, parse_json(document), path)


@scalar(JSON_UNIQUE_KEYS)
def with_unique_keys(document: str) -> str:
    """Return a json value. Raise 22030 if one of its objects has a key twice."""
    if not is_document(document, "value", unique_keys=True):
        raise SqlError("22030", "duplicate JSON object key value")
    return document


class _Evaluation:
    """One evaluation of a call, with the values of its PASSING clause."""

    def __init__(
        self, call: JsonQuery | JsonTable, context: Context, defaults: Defaults, values: Sequence[Any]
    ) -> None:
        self._context, self._defaults, self._types = context, defaults, Types(context.catalog)

        variables: dict[str, Any] = {}
        for name, argument, value in zip(call.variables, call.arguments[2:], values, strict=True):
            variables.setdefault(name, self._item(value, self._types.plain(argument.type)))
        ctype = ASCII if call.collator is None else call.collator.character_type("like_regex")
        self._paths = PathRunner(context, variables, ctype)

    def _item(self, value: Any, oid: int) -> Any:
        if value is not None and oid in _DATETIME_TYPES:
            return Datetime(oid, value, -value[1] if oid == oids.TIMETZ else 0)
        return parse_json(to_jsonb_text(value, oid, self._context))

    def rows(self, level: JsonRule, root: Any, path: str) -> Iterator[tuple[Any, ...]]:
        """Yield the rows of a table or NESTED PATH. Siblings follow each other, each in an outer join with `level`."""
        try:
            items = self._paths.items(root, path)
        except PathError:
            if level.on_error.kind == "error":
                raise
            return

        own = [column for column in level.columns if column.kind != "rows"]
        nested = [column for column in level.columns if column.kind == "rows"]
        padding = [(None,) * _width(each) for each in nested]
        for number, found in enumerate(items, 1):
            # The columns see each item as a document of its own, in which a date is a string again.
            item = parse_json(item_text(found)) if type(found) is Datetime else found
            values = tuple(
                [number if each.kind == "ordinality" else self.result(each, item, each.path) for each in own]
            )

            # A nested row has NULLs for its siblings' columns. An item without nested rows appears once, with all NULL.
            is_joined = False
            for place, each in enumerate(nested):
                before, after = (*values, *chain(*padding[:place])), (*chain(*padding[place + 1 :]),)
                for row in self.rows(each, item, each.path):
                    is_joined = True
                    yield before + row + after
            if not is_joined:
                yield (*values, *chain(*padding))

    def result(self, rule: JsonRule, root: Any, path: str) -> Any:
        """Return the SQL value of a function or column."""
        try:
            items = [self._paths.exists(root, path)] if rule.kind == "exists" else self._paths.items(root, path)
            if items and rule.kind != "exists":
                _check_result(rule, items)
        except PathError as error:
            return self._on_error(rule, error)

        if not items:
            if rule.on_empty.kind == "error":  # ON ERROR does not apply to this error.
                column = f' of column "{rule.column}"' if rule.column else ""
                raise SqlError("22035", f"no SQL/JSON item found for specified path{column}")
            return self._fallback(rule, "EMPTY")

        try:
            return self._converted(rule, items)
        except SqlError as error:
            if not error.is_soft:
                raise
            return self._on_error(rule, error)

    def _on_error(self, rule: JsonRule, error: SqlError) -> Any:
        if rule.on_error.kind == "error":
            raise error
        return self._fallback(rule, "ERROR")

    def _fallback(self, rule: JsonRule, event: str) -> Any:
        """Return the value of ON EMPTY or ON ERROR. Raise 42804 if the result type rejects it."""
        kind, place, is_document = rule.on_empty if event == "EMPTY" else rule.on_error
        is_computed = False
        try:
            value = self._defaults[place]() if kind == "default" else _CONSTANTS.get(kind)
            is_computed = True
            if value is None:
                return self.null(rule)
            if kind == "default":
                return self._from_document(rule, parse_json(value)) if is_document else value
            return self._from_truth(rule, value) if type(value) is bool else self._from_document(rule, value)
        except SqlError as error:
            # With ERROR ON ERROR, PostgreSQL reports the error of ON EMPTY's value as it is.
            is_rejected = error.is_soft if is_computed else error.sqlstate in ("23502", "23514")
            if not is_rejected or rule.on_error.kind == "error":
                raise
            message = f"could not coerce ON {event} expression ({kind.upper()}) to the RETURNING type"
            raise SqlError("42804", message, detail=error.message) from None

    def null(self, rule: JsonRule) -> Any:
        """Return NULL, unless the result type is a domain that rejects it."""
        return self._in_domain(rule, None)

    def _in_domain(self, rule: JsonRule, value: Any) -> Any:
        is_domain = rule.type >= oids.FIRST_USER_OID and self._types.base(rule.type)[0] != rule.type
        return checked_in_domain(rule.type, value, self._context) if is_domain else value

    def _converted(self, rule: JsonRule, items: list[Any]) -> Any:
        item = items[0]
        if rule.kind == "exists":
            return self._from_truth(rule, item)
        if rule.kind == "query":
            is_wrapped = rule.wrapper == "unconditional" or len(items) > 1
            return self._from_document(rule, items if is_wrapped else item)

        # JSON_VALUE passes the text of an SQL value to the type's input function, such as "t" for true.
        if item is None:
            return self.null(rule)
        if rule.type in (oids.JSON, oids.JSONB):
            return item_text(item)
        if self._types.has_constraints(rule.type):
            return self._from_document(rule, item)
        if type(item) is Datetime:
            return self._from_text(rule, type_by_oid(item.type).output(item.value, self._context))
        return self._from_text(rule, "ft"[item] if type(item) is bool else str(item))

    def _from_truth(self, rule: JsonRule, truth: bool) -> Any:
        if self._types.base(rule.type)[0] == oids.INT4:
            return self._in_domain(rule, int(truth))
        return truth if rule.type == oids.BOOL else self._from_document(rule, truth)

    def _from_document(self, rule: JsonRule, item: Any) -> Any:
        """Convert a JSON item. An array or object can fill an SQL array or row, and other types parse its text."""
        text = f"[{joined(', ', [*map(item_text, item)])}]" if type(item) is list else item_text(item)
        if rule.omits_quotes:
            return self._from_text(rule, parse_json(text) if text[0] == '"' else text)
        if rule.type == oids.JSONB:
            return text

        base = self._types.base(rule.type)[0]
        if self._types.element(base) and text[0] != "[":
            raise SqlError("22P02", "expected JSON array")
        if self._types.is_row(base) and type(item) not in (dict, list):
            raise SqlError("22023", "cannot call populate_composite on a scalar")
        if self._types.element(base) or self._types.is_row(base):
            return converted_member(self._context, text, rule.type, rule.typmod, "")
        return self._from_text(rule, text)

    def _from_text(self, rule: JsonRule, text: str) -> Any:
        base, typmod = self._types.base(rule.type, rule.typmod)
        value = self._types.input(base, text, typmod, self._context)
        return self._in_domain(rule, type_by_oid(base).apply_typmod(value, typmod, False) if typmod >= 0 else value)


def _check_result(rule: JsonRule, items: list[Any]) -> None:
    """Raise 22034 or 2203F if the items are not what JSON_VALUE or JSON_QUERY can return."""
    subject = f'for column "{rule.column}"' if rule.column else f"in JSON_{rule.kind.upper()}"
    if rule.kind == "value" and (len(items) > 1 or type(items[0]) in (dict, list)):
        sqlstate = "22034" if len(items) > 1 else "2203F"
        raise PathError(sqlstate, f"JSON path expression {subject} must return single scalar item")
    if len(items) > 1 and rule.wrapper == "without":
        message = f"JSON path expression {subject} must return single item when no wrapper is requested"
        raise PathError("22034", message, hint="Use the WITH WRAPPER clause to wrap SQL/JSON items into an array.")


def _width(rule: JsonRule) -> int:
    return sum(map(_width, rule.columns)) if rule.kind == "rows" else 1


@scalar("jsonb_populate_record_valid(anyelement,jsonb)", context=True, typed=True)
def is_populated(context: Context, base: Any, document: str | None, *, argument_types: tuple[int, ...]) -> bool:
    """Check whether jsonb_populate_record would accept the document."""
    columns_of_row_type(context, argument_types[0], "jsonb_populate_record", base)  # These errors are not the data's.
    try:
        SCALARS["jsonb_populate_record(anyelement,jsonb)"].call(context, base, document, argument_types=argument_types)
    except SqlError as error:
        if not error.is_soft:
            raise
        return False
    return True
