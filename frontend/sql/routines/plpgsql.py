"""Compiles a PL/pgSQL body into one Python function.

Variables are Python locals, and loops and conditions are Python's. An expression that can be bound now and needs no
table is compiled in place. Every other expression and every statement becomes a site (`sites.py`), which is bound when
it first runs, so that errors appear when PostgreSQL would report them. The code in place is guarded by the scope
(left out below): once search_path, the role, a setting or the catalog has changed, it runs only if the expression still
binds to the same thing, and the site runs otherwise.

    FOR i IN 1..n LOOP           for v3 in counted(session, numbers_of(1, v0, 1, False)):
      total := total + i;            v2 = None if v2 is None else int8_checked(v2 + v3)
      UPDATE t SET …;                count = require_no_rows(query.run(session, (v3,)), False)
    END LOOP;

Python allows 20 nested loops and `try` statements, of which a block with handlers takes two. Deeper bodies raise 54001.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from sys import getrefcount
from typing import TYPE_CHECKING, Any

from frontend.builtin.lookup import is_routine
from frontend.errors import SqlError
from frontend.sql.binder.coercion import unknown_to_text
from frontend.sql.binder.plpgsql_bodies import EVENT_VARIABLES, SPECIAL_VARIABLES, TRIGGER_VARIABLES, parsed_body
from frontend.sql.binder.statement import Query
from frontend.sql.compiler.codegen import Binding, Function, Module
from frontend.sql.compiler.expressions import Expressions
from frontend.sql.compiler.plan import PlanCompiler
from frontend.sql.parser import ast
from frontend.sql.parser.ast import plpgsql as tree
from frontend.sql.parser.plpgsql import STACKED_ITEMS
from frontend.sql.plan import logical
from frontend.sql.routines import conversions, row_variables, sites, statements, trigger_rows
from frontend.sql.routines.results import ALL, ON_DEMAND, WITHOUT_QUERIES
from frontend.sql.routines.stack import PLACES
from frontend.sql.routines.version_variables import find_version_variables
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.members import member_name
from frontend.types import oids
from frontend.types.collations import DEFAULT_COLLATION, require_collation
from frontend.types.user_types import checked_in_domain
from storage.encoding.records import Record
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.evaluation.routines import CallSite
    from frontend.sql.routines.signatures import Body, CallTypes
    from storage.catalog.objects import Routine

_WRITES = (ast.Insert, ast.Update, ast.Delete, ast.Merge)
_USES_SEQUENCE = re.compile(r"\b(?:next|curr|set)val\s*\(", re.IGNORECASE)
_APPENDS = ("array_append", "array_cat")
_CASTING_RESULT = "while casting return value to function's return type"
_WRONG_RECORD = "returned record type does not match expected record type"
_WRONG_QUERY = "structure of query does not match function result type"


def validate(context: Context, routine: Routine, types: CallTypes) -> None:
    """Check the syntax of a new routine's body, and the types of its variables."""
    _variable_columns(context, routine, parsed_body(routine), types, oids.RECORD)


def compile_body(
    context: Context, routine: Routine, types: CallTypes, validity: sites.Validity, site: CallSite
) -> Body:
    """Compile a PL/pgSQL routine for one combination of types."""
    relation = context.catalog.objects.get(site.relation)
    try:
        body = parsed_body(routine)
        columns = _variable_columns(context, routine, body, types, getattr(relation, "type", 0) or oids.RECORD)
    except SqlError as error:
        if error.position is not None:
            error.internal_query, error.internal_position, error.position = routine.body, error.position, None
        raise
    conflict = body.conflict or context.get_setting("plpgsql.variable_conflict") or "error"
    layout = sites.Layout(columns, validity, conflict, site.relation, site.transition_tables)
    if "xmin" in routine.body.lower():
        layout = layout._replace(versions=find_version_variables(context, body, columns))
    if relation is not None:
        types = types._replace(result=oids.RECORD, fields=types.binding.types.fields(columns[0].type))
    replaced: set[tree.Variable] = set()
    compiled = _Compiler(context, routine, body, types, layout, replaced).compile()
    # In a loop, a statement can run after an assignment that the first pass had not reached.
    return _Compiler(context, routine, body, types, layout, replaced).compile() if replaced else compiled


def _variable_columns(
    context: Context, routine: Routine, body: tree.Body, types: CallTypes, row_type: int
) -> list[logical.Column]:
    """Return the name and type of each variable. `row_type` is that of NEW and OLD."""
    declared = {**TRIGGER_VARIABLES, "new": row_type, "old": row_type, "found": oids.BOOL, "$0": types.result}
    declared |= EVENT_VARIABLES
    columns: list[logical.Column] = []
    for variable in body.variables:
        if variable.number < len(types.parameters):
            column = types.variable(variable.name, types.parameters[variable.number].type)
        elif variable.type is None:
            column = types.variable(variable.name, declared[variable.name])
        else:
            try:
                column = _declared(context, types, variable, columns)
            except SqlError as error:
                if error.position is None:
                    error.context = f'compilation of PL/pgSQL function "{routine.name}" near line {variable.line}'
                raise
        type_oid = column.type
        if variable.is_scalar and types.binding.types.is_row(type_oid):
            raise SqlError("42601", f'"{variable.name}" is not a scalar variable')
        if variable.name == tree.CASE_OPERAND:  # Its field inherits the call's collation like a variable.
            column = replace(column, collation=types.collation)
        if variable.collation is not None:
            if not types.binding.types.fact(type_oid).collation:
                raise SqlError("42804", f"collations are not supported by type {types.binding.types.name(type_oid)}")
            column = replace(
                column, collation=require_collation(context.catalog, context.search_path, variable.collation).oid
            )
        columns.append(column)
    return columns


def _declared(
    context: Context, call: CallTypes, variable: tree.Variable, columns: Sequence[logical.Column]
) -> logical.Column:
    """Return the column for a declared variable, resolving %TYPE and %ROWTYPE."""
    types, path, node = call.binding.types, context.search_path, variable.type
    assert node is not None

    # `variable%TYPE` and `variable.field%TYPE` take precedence over a table of the same name.
    if variable.type_of is not None:
        column, fields = columns[variable.type_of[0].number], variable.type_of[1]
        found = (
            [each for each in types.fields(column.type) or () if [each.name] == list(fields)] if fields else [column]
        )
        if found:
            return _like(variable, found[0])

    # `relation%ROWTYPE` and `relation.column%TYPE` may name a system relation, which is not in the user's catalog.
    if variable.is_row_type:
        names = node.names
    else:
        names = node.names[:-1] if node.percent_type else []
    systems = [registry.find(schema, names[-1]) for schema in names[-2:-1] or path] if names else []
    for system in filter(None, systems):
        if variable.is_row_type:
            return call.variable(variable.name, oids.RECORD)
        for name, type_oid, typmod in system.columns:
            if name == node.names[-1]:
                return call.variable(variable.name, type_oid, typmod)

    if node.percent_type:
        return _like(variable, types.referenced_column(node, path))
    if variable.is_row_type:
        types.relation_fields(names, path)  # Raises an error unless the name is that of a relation.
    type_oid, typmod = types.resolve(node, path)
    if types.fact(type_oid).kind == "p" and type_oid != oids.RECORD:
        raise SqlError("0A000", f'variable "{variable.name}" has pseudo-type {types.name(type_oid)}')
    return call.variable(variable.name, type_oid, typmod)


def _like(variable: tree.Variable, source: logical.Column) -> logical.Column:
    """Describe a variable that is declared with %TYPE, which copies the collation as well."""
    return replace(
        source, name=variable.name, collation=0 if source.collation == DEFAULT_COLLATION else source.collation
    )


def _may_query(used: object) -> bool:
    """Check whether an object that a body's code uses can run a query or call a routine."""
    if isinstance(used, sites.Evaluation):
        return used.in_place is None
    return isinstance(used, sites.Query | statements.Dynamic) or used is statements.open_cursor


class _Loop:
    """A Python loop that is being generated.

    Attributes:
        jumps: The EXIT and CONTINUE statements in it whose targets enclose it, as (target, whether it is EXIT).
    """

    def __init__(self, node: tree.Labeled) -> None:
        self.node = node
        self.jumps: set[tuple[tree.Labeled, bool]] = set()


class _Compiler:
    """Generates the function for one body. A method that returns a string returns the source of an expression."""

    def __init__(
        self,
        context: Context,
        routine: Routine,
        body: tree.Body,
        types: CallTypes,
        layout: sites.Layout,
        replaced: set[tree.Variable],
    ) -> None:
        self.replaced = replaced  # NEW and OLD, if the body assigns whole rows to them
        self.context, self.routine, self.body, self.types, self.layout = context, routine, body, types, layout
        self.module = Module(plain=True)
        self.function = Function(self.module, "routine", ["session", "context", "arguments"], "plain")
        self.line = self.function.line
        self.expressions = Expressions(self.function, PlanCompiler(self.module, False))
        self.scope = {variable.number: Binding(f"v{variable.number}") for variable in body.variables}
        self.found = next(
            f"v{each.number}" for each in body.variables[len(routine.parameters) :] if each.name == "found"
        )
        self.is_row = types.binding.types.is_row(types.result)
        is_builtin = not routine.oid  # `Routines.query`
        self.row_type = None if types.fields is None else conversions.RowType(types.fields, takes_domains=is_builtin)
        name = member_name(context.definitions, routine, context.search_path) if routine.oid else routine.name
        self.title = f"PL/pgSQL function {name}"
        self.places: list[str] = [self.title] * 2  # Python numbers lines from 1, and the first is the `def`.
        self.place = self.title
        self.loops: list[_Loop] = []
        self.jump_numbers: dict[tuple[tree.Labeled, bool], int] = {}
        self.caught: str | None = None
        self.rows = [
            each
            for each in body.variables
            if row_variables.has_fields(context.catalog, layout.columns[each.number].type)
        ]

    def compile(self) -> Body:
        routine, variables = self.routine, self.body.variables
        inputs = [
            each for each, parameter in zip(variables, routine.parameters, strict=False) if parameter.mode in "ibv"
        ]
        if routine.type in SPECIAL_VARIABLES:
            inputs = variables[: len(SPECIAL_VARIABLES[routine.type])]
        self.line(" = ".join([*[f"v{each.number}" for each in variables if each not in inputs], "None"]))
        self.line(f"{self.values(inputs)} = arguments")
        self.line(f"{self.found} = has_returned = False; count = jump = 0")
        self.line(f"valid_scope = {self.name(self.layout.validity)}.scope")
        for variable in self.replaced:
            self.line(f"assigned{variable.number} = None")
        if self.rows:
            self.line("row_scope, row_catalog = valid_scope, context.catalog")
        if routine.returns_set:
            self.line("output = session.new_rows()")
        self.statement(self.body.block)
        self.at(self.title)
        if routine.returns_set or routine.outputs or routine.type in (oids.VOID, oids.EVENT_TRIGGER):
            self.return_statement(tree.Return(None))
        else:
            what = "trigger procedure" if routine.type == oids.TRIGGER else "function"
            self.fail("2F005", f"control reached end of {what} without RETURN")
        self.at(self.title)
        self.function.finish()
        self.module.names[PLACES] = self.places
        body: Body = self.module.execute("routine")["routine"]
        if not any(map(_may_query, self.module.names.values())):
            WITHOUT_QUERIES.add(body)
        return body

    # ── pieces of source ───────────────────────────────────────────────────────────────────────────────────────────

    def at(self, place: str) -> None:
        """Make `place` the line of CONTEXT for the code that follows."""
        self.places += [self.place] * (len(self.function.lines) + 2 - len(self.places))
        self.place = place

    def name(self, value: Any) -> str:
        return self.module.bind(value, getattr(value, "__name__", "k").strip("<>"))

    def call(self, function: Callable[..., Any], *arguments: object) -> str:
        return f"{self.name(function)}({', '.join(map(str, arguments))})"

    def fail(self, sqlstate: str, message: str, hint: str | None = None) -> None:
        self.line(f"raise {self.call(statements.failure, repr(sqlstate), repr(message), repr(hint))}")

    def values(self, variables: Sequence[tree.Variable]) -> str:
        return _tuple([f"v{variable.number}" for variable in variables])

    def value(self, sql: tree.Sql, finish: sites.Finish, *, is_test: bool = False) -> str:
        return self.evaluated(sites.Evaluation(self.layout, sql, finish), is_test=is_test)

    def evaluated(self, site: sites.Evaluation, *, is_test: bool = False) -> str:
        name = self.name(site)
        # A restart of the sequence would discard the whole body instead of this site.
        if not (site.sql and _USES_SEQUENCE.search(site.sql.text)):
            site.in_place = site.bind_in_place(self.context)
        call = f"{name}.evaluate(session, {self.values(site.variables)})"
        if site.in_place is None:
            return call
        try:
            code = (self.expressions.test if is_test else self.expressions.code)(site.in_place, self.scope)
        except SqlError:
            return call  # The site raises the error again if the expression runs.
        return f"(({code}) if context.known_scope == valid_scope or {name}.holds(session) else {call})"

    def typed(self, sql: tree.Sql, type_oid: int) -> str:
        return self.value(sql, lambda query, value: conversions.assigned(query, value, type_oid))

    def test(self, sql: tree.Sql) -> str:
        return self.value(sql, lambda query, value: conversions.assigned(query, value, oids.BOOL), is_test=True)

    def text(self, sql: tree.Sql) -> str:
        return self.value(sql, conversions.as_text)

    def using(self, source: tree.Dynamic) -> str:
        return _tuple([self.value(argument, conversions.with_type) for argument in source.arguments])

    def result(self, source: tree.Sql | tree.Dynamic, rows_max: int, computed_max: int = ALL) -> tuple[str, str]:
        """Emit a statement, and return (the local for its `Result`, the arguments of `shown_parameters` for it).

        The numbers are those of `sites.Query`. As in PostgreSQL, EXECUTE computes all rows in any case.
        """
        result = self.module.fresh("result")
        if isinstance(source, tree.Sql):
            query = sites.Query(self.layout, source, rows_max, computed_max=computed_max)
            values = self.values(query.variables)
            self.line(f"{result} = {self.name(query)}.run(session, {values})")
            return result, f"{self.name([self.layout.columns[each.number] for each in query.variables])}, {values}"
        site = self.name(statements.Dynamic(self.layout, rows_max))
        self.line(f"text = {self.text(source.text)}; using = {self.using(source)}")
        self.line(f"{result} = {site}.run(session, text, using)")
        return result, f"{self.call(statements.using_columns, 'using')}, [each[0] for each in using]"

    def set(self, variable: tree.Variable, code: str) -> None:
        checked = self.call(statements.not_null, code, repr(variable.name)) if variable.not_null else code
        self.line(f"v{variable.number} = {checked}")

    def set_all(self, variables: Sequence[tree.Variable], code: str) -> None:
        self.line(f"new = {code}")
        for place, variable in enumerate(variables):
            self.set(variable, f"new[{place}]")

    def is_trigger_row(self, target: tree.Target) -> bool:
        """Check whether a target is the whole of NEW or OLD."""
        return bool(self.layout.relation) and target.variable.number < 2 and not target.steps

    def assign(self, target: tree.Target, sql: tree.Sql) -> None:
        if self.is_trigger_row(target):

            def as_row(query: Query, value: logical.Expression) -> logical.Expression:
                if not query.binding.types.is_row(value.type):
                    value = conversions.assigned(query, value, self.layout.columns[target.variable.number].type)
                return conversions.assigned(query, value, oids.RECORD)

            self.line(f"new = {self.value(sql, as_row)}")
            self.store([target], "new", oids.RECORD, as_whole=True)
            return
        subscripts = [step for step in target.steps if isinstance(step, list)]
        if len(target.steps) == 1 and subscripts and self.assign_element(target.variable, subscripts[0], sql):
            return

        variable = target.variable
        may_append = not target.steps and self.in_place_element(variable) and _may_append(sql)

        def finish(query: Query, value: logical.Expression) -> logical.Expression:
            whole = conversions.stored(query, [target], [value])[0]
            return _addition(whole) if may_append else whole

        code = self.evaluated(sites.Evaluation(self.layout, sql, finish, [variable], subscripts))
        if may_append:
            self.line(f"new = {code}")
            name = f"v{variable.number}"
            code = self.call(statements.with_addition, self.call(getrefcount, name), name, "new")
        self.set(variable, code)

    def in_place_element(self, variable: tree.Variable) -> int:
        """Return the element type of a variable if it is an array that may be changed in place, or else 0."""
        type_oid, types = self.layout.columns[variable.number].type, self.types.binding.types
        element = types.element(type_oid)  # A domain or an oidvector has elements too, but restricts them.
        return element if element and types.array(element) == type_oid and ENABLED.in_place_arrays else 0

    def assign_element(self, variable: tree.Variable, subscripts: Sequence[ast.Index], sql: tree.Sql) -> bool:
        """Emit `array[i] := value` so that it does not copy the array each time. Return False for any other form."""
        column, element, index = self.layout.columns[variable.number], self.in_place_element(variable), subscripts[0]
        if not element or len(subscripts) > 1 or index.slice or index.upper is None:
            return False
        number = self.typed(replace(sql, statement=ast.Select(targets=[ast.Target(index.upper)])), oids.INT4)
        value = self.value(sql, lambda query, value: conversions.assigned(query, value, element, column.typmod))
        self.line(f"number = {number}; new = {value}")
        name = f"v{variable.number}"
        self.line(f"{name} = {self.call(statements.with_element, self.call(getrefcount, name), name, 'number', 'new')}")
        return True

    def store(self, targets: Sequence[tree.Target], code: str, type_code: object, *, as_whole: bool = False) -> None:
        """Emit the assignment of a value to one target, or of a row's fields to the targets."""
        site = statements.into(self.layout, targets, as_whole)
        if as_whole and self.is_trigger_row(targets[0]):
            self.replaced.add(targets[0].variable)
            code = f"(assigned{targets[0].variable.number} := {self.name(self.row_type)}.unconverted(context, {code}))"
        self.set_all(
            site.variables, f"{self.name(site)}.apply(session, {self.values(site.variables)}, {code}, {type_code})"
        )

    def store_row(self, targets: Sequence[tree.Target], row: str) -> None:
        """Emit the assignment of a result row, as for INTO."""
        variable, steps = targets[0]
        type_oid = self.layout.columns[variable.number].type if len(targets) == 1 and not steps else oids.VOID
        if type_oid == oids.RECORD:
            self.set(variable, row)
        else:
            self.store(targets, row, oids.RECORD, as_whole=self.types.binding.types.is_row(type_oid))

    # ── control flow ───────────────────────────────────────────────────────────────────────────────────────────────

    def statements(self, nodes: Sequence[tree.Statement]) -> None:
        for node in nodes:
            self.statement(node)

    def statement(self, node: tree.Statement) -> None:
        outer = self.place
        self.at(f"{self.title} line {node.line} at {node.kind}")
        if self.rows:
            with self.function.block("if context.known_scope != row_scope and session.scope() != row_scope:"):
                types = tuple([self.layout.columns[variable.number].type for variable in self.rows])
                rows = self.values(self.rows)
                self.line(f"{rows} = {self.call(row_variables.reshaped, 'context', 'row_catalog', types, rows)}")
                self.line("row_scope, row_catalog = session.scope(), context.catalog")
        for variable in self.replaced:
            if used := trigger_rows.names_used(node, variable):
                columns = [field.name for field in self.types.fields or ()]
                self.line(self.call(trigger_rows.require_names, f"assigned{variable.number}", columns, used))
        _STATEMENTS[type(node)](self, node)
        self.at(outer)

    @contextmanager
    def loop(self, node: tree.Labeled, header: str, found: str = "") -> Iterator[None]:
        """Emit a Python loop, and after it the code that passes on jumps to enclosing loops.

        Python has no labels, so such a jump sets the local `jump` and leaves one loop after another.
        """
        loop = _Loop(node)
        self.loops.append(loop)
        with self.function.block(header):
            yield
        self.loops.pop()
        if found:
            self.line(f"{self.found} = {found}")
        for target, is_exit in loop.jumps:
            if target is self.loops[-1].node:
                self.line(f"if jump == {self.jump_numbers[target, is_exit]}: jump = 0; {_JUMPS[is_exit]}")
            else:
                self.loops[-1].jumps.add((target, is_exit))
        if loop.jumps:
            self.line("if jump: break")

    def jump(self, node: tree.Jump) -> None:
        key = node.target, node.kind == "EXIT"
        code = _JUMPS[key[1]]
        if node.target is not self.loops[-1].node:
            self.loops[-1].jumps.add(key)
            code = f"jump = {self.jump_numbers.setdefault(key, len(self.jump_numbers) + 1)}; break"
        self.line(code if node.condition is None else f"if {self.test(node.condition)}: {code}")

    def block(self, node: tree.Block) -> None:
        place = self.place
        for variable in node.variables:
            self.at(f"{self.title} line {variable.line} during statement block local variable initialization")
            self.line(f"v{variable.number} = None")
            type_oid = self.layout.columns[variable.number].type
            if variable.default is not None:
                self.assign(tree.Target(variable), variable.default)
            elif self.types.binding.types.base(type_oid)[0] != type_oid:
                self.line(self.call(checked_in_domain, type_oid, None, "context"))
        self.at(place)
        if node.is_left:
            with self.loop(node, "for _ in (0,):"):
                self.guarded(node)
        else:
            self.guarded(node)

    def guarded(self, node: tree.Block) -> None:
        """Emit the statements of a block, and its exception handlers."""
        if not node.handlers:
            self.statements(node.body)
            return
        function, outer = self.function, self.caught
        level, caught, chosen = map(self.module.fresh, ("level", "caught", "handler"))
        conditions = self.name([handler.conditions for handler in node.handlers])
        self.line(f"{chosen} = None; {level} = session.begin_block()")
        with function.block("try:"):
            self.statements(node.body)
        with function.block("except BaseException as error:"):
            self.line("if has_returned: raise")
            self.line(f"{chosen}, {caught} = session.catch(error, {level}, {conditions})")
        with function.block("finally:"):
            self.line(f"session.end_block({level})")
        self.caught = caught
        for place, handler in enumerate(node.handlers):
            with function.block(f"{'el' if place else ''}if {chosen} == {place}:"):
                self.line(f"{self.values(node.error_variables)} = {caught}.sqlstate, {caught}.message")
                self.statements(handler.body)
        self.caught = outer

    def choice(self, node: tree.Choice) -> None:
        if node.operand is not None:
            self.set(node.operand[0], self.value(node.operand[1], conversions.with_type))
        for place, (condition, body) in enumerate(node.branches):
            with self.function.block(f"{'el' if place else ''}if {self.test(condition)}:"):
                self.statements(body)
        with self.function.block("else:"):
            if node.otherwise is None:
                self.fail("20000", "case not found", "CASE statement is missing ELSE part.")
            self.statements(node.otherwise or ())

    def while_loop(self, node: tree.While) -> None:
        with self.loop(node, f"for _ in {self.call(statements.forever, 'session')}:"):
            if node.condition is not None:
                self.line(f"if not ({self.test(node.condition)}): break")
            self.statements(node.body)

    def for_range(self, node: tree.ForRange) -> None:
        numbers, variable = self.module.fresh("numbers"), node.variable
        bounds = [1 if sql is None else self.typed(sql, oids.INT4) for sql in (node.first, node.last, node.step)]
        self.line(f"{numbers} = {self.call(statements.numbers_of, *bounds, node.reverse)}")
        self.scope[variable.number] = Binding(f"v{variable.number}", variable.is_assigned)
        header = f"for v{variable.number} in {self.call(statements.counted, 'session', numbers)}:"
        with self.loop(node, header, f"bool({numbers})"):
            self.statements(node.body)

    def for_rows(self, node: tree.ForRows) -> None:
        source = node.source
        if isinstance(source, tree.Open):
            for parameter, sql in source.arguments:
                self.assign(tree.Target(parameter), sql)
            source = source.source
        result, record, found = self.result(source, ON_DEMAND)[0], self.module.fresh("record"), self.module.fresh("any")
        self.line(f"{record} = {self.call(statements.record_class_of, result)}; {found} = False")
        rows = f"{result}.fetch({source is node.source}) if {result}.fetch else {result}.rows"
        with self.loop(node, f"for row in {rows}:", f"{found}; {result} = None"):
            self.line(f"session.tick(); {found} = True")
            self.store_row(node.targets, f"{record}(row)")
            self.statements(node.body)
        with self.function.block(f"if not {found}:"):
            self.store_row(node.targets, f"{record}((None,) * len({record}.types))")

    def foreach(self, node: tree.Foreach) -> None:
        parts, type_oid = self.module.fresh("parts"), self.module.fresh("type")
        variable, steps = node.targets[0]
        is_single = len(node.targets) == 1
        target = self.layout.columns[variable.number].type if is_single and not steps else oids.RECORD
        array = self.value(node.array, conversions.with_type)
        self.line(f"{parts}, {type_oid} = {self.call(statements.slices_of, 'context', array, node.slice, target)}")
        with self.loop(node, f"for part in {parts}:", f"bool({parts})"):
            self.line("session.tick()")
            self.store(node.targets, "part", type_oid, as_whole=is_single)
            self.statements(node.body)

    # ── results ────────────────────────────────────────────────────────────────────────────────────────────────────

    def return_statement(self, node: tree.Return) -> None:
        if node.kind == "RETURN QUERY":
            self.return_query(node)
        elif node.kind == "RETURN NEXT":
            self.line(f"output.extend(({self.returned(node, 'wrong record type supplied in RETURN NEXT')},))")
        elif self.routine.returns_set:
            self.line("return output.rows")
        elif self.routine.type == oids.TRIGGER:
            message = "returned row structure does not match the structure of the triggering table"
            self.line(f"return {self.returned(node, message, 'during function exit')}")
        else:
            self.line(f"return {self.returned(node, _WRONG_RECORD, _CASTING_RESULT)}")

    def returned(self, node: tree.Return, mismatch: str, leaving: str = "") -> str:
        """Emit the evaluation of a result, and return the code that checks it against the declared type.

        Args:
            mismatch: The message for a row of another structure.
            leaving: For RETURN, the CONTEXT of that code. The body's exception handlers do not catch its errors.
        """
        routine, result, types = self.routine, self.types.result, self.types.binding.types
        if node.value is None:
            pairs = zip(self.body.variables, routine.parameters, strict=False)
            outputs = [variable for variable, parameter in pairs if parameter.mode in "obt"]
            if len(outputs) > 1 or (outputs and routine.kind == "p"):
                assert self.row_type is not None
                return self.call(self.row_type.record, self.values(outputs))
            return f"v{outputs[0].number}" if outputs else "''"
        assert isinstance(node.value, tree.Sql)
        self.line(f"new = {self.value(node.value, self.result_value)}")
        if leaving:
            self.line("has_returned = True")
            self.at(f"{self.title} {leaving}")
        if not self.is_row:
            cast = sites.Conversion(self.layout, lambda query, value: conversions.assigned(query, value, result))
            is_wrapped = self.call(isinstance, "new", self.name(Record))
            return f"{self.name(cast)}.apply(session, (), new[0], new.types[0]) if {is_wrapped} else new"
        row = "new" if self.row_type is None else f"{self.name(self.row_type)}.conform(context, new, {mismatch!r})"
        return self.call(checked_in_domain, result, row, "context") if types.base(result)[0] != result else row

    def result_value(self, query: Query, value: logical.Expression) -> logical.Expression:
        """Prepare the expression of RETURN for `returned`. A scalar that needs a cast is wrapped by `with_type`."""
        types = query.binding.types
        if not self.is_row:
            value = unknown_to_text(query.binding, value)
            return value if value.type == self.types.result else conversions.with_type(query, value)
        if value != conversions.NULL and not types.is_row(value.type):
            raise SqlError("42804", "cannot return non-composite value from function returning composite type")
        return value if types.fields(value.type) == self.types.fields else conversions.self_describing(query, value)

    def return_query(self, node: tree.Return) -> None:
        assert node.value is not None
        result, result_type = self.result(node.value, ALL)[0], self.types.result
        self.line(f"record = {self.call(statements.record_class_of, result, True)}")
        row_type = (
            self.row_type if self.is_row else conversions.RowType([logical.Column(id=0, name="", type=result_type)])
        )
        if row_type is not None:
            place = self.place
            self.at(f'SQL statement "{node.value.text}"\n{place}' if isinstance(node.value, tree.Sql) else place)
            self.line(f"{self.name(row_type)}.require(context, record.types, record.typmods, {_WRONG_QUERY!r})")
            self.at(place)
            self.line(f"record = {self.name(row_type.record)}")
        rows = f"map(record, {result}.rows)" if self.is_row else f"(row[0] for row in {result}.rows)"
        if self.is_row and self.types.binding.types.base(result_type)[0] != result_type:
            rows = f"({self.call(checked_in_domain, result_type, 'row', 'context')} for row in {rows})"
        self.line(f"output.extend({rows}); count = {result}.processed; {self.found} = count > 0; {result} = None")

    # ── other statements ───────────────────────────────────────────────────────────────────────────────────────────

    def run(self, node: tree.Run) -> None:
        source, into = node.source, node.into
        statement = source.statement if isinstance(source, tree.Sql) else None
        if isinstance(source, tree.Sql) and isinstance(statement, ast.Call):
            call = statements.ProcedureCall(self.layout, source)
            self.set_all(call.assigned, f"{self.name(call)}.run(session, {self.values(call.variables)})")
            return
        if node.kind == "PERFORM" and isinstance(statement, ast.CreateTable) and statement.is_select_into:
            self.fail("42601", "query is SELECT INTO, but it should be plain SELECT")
        needs_one = into is not None and (into.strict or isinstance(statement, _WRITES))
        if into is None:
            result, parameters = self.result(source, 0)
        else:
            result, parameters = self.result(source, 1, computed_max=2 if needs_one else 1)
        if node.kind == "SQL statement" and into is None:
            self.line(f"count = {self.call(statements.require_no_rows, result, isinstance(statement, ast.Select))}")
        else:
            self.line(f"count = {result}.processed")
        if isinstance(statement, (ast.Select, *_WRITES)):
            self.line(f"{self.found} = count > 0")
        if into is None:
            return
        if needs_one:
            prints: bool | str | None = self.body.prints_parameters  # or the code that reads the setting
            if prints is None:
                prints = self.call(statements.is_on, "context", "'plpgsql.print_strict_params'", False)
            detail = f"{self.call(statements.shown_parameters, 'context', parameters)} if {prints} else None"
            self.line(
                f"if count != 1: {self.call(statements.require_one_row, result, into.strict, not statement, detail)}"
            )
        self.store_row(into.targets, self.call(statements.first_row, result))

    def assignment(self, node: tree.Assign) -> None:
        self.assign(node.target, node.value)

    def raise_statement(self, node: tree.Raise) -> None:
        if node.severity:
            arguments, options = map(self.text, node.arguments), [self.text(value) for _, value in node.options]
            self.line(
                self.call(
                    statements.raise_or_send, "session", self.name(node), _tuple(list(arguments)), _tuple(options)
                )
            )
        elif self.caught is not None:
            self.line(f"raise {self.caught}")
        else:
            self.fail("0Z002", "RAISE without parameters cannot be used outside an exception handler")

    def assertion(self, node: tree.Assert) -> None:
        is_on = self.call(statements.is_on, "context", "'plpgsql.check_asserts'", True)
        with self.function.block(f"if {is_on} and not ({self.test(node.condition)}):"):
            self.line(f"text = {None if node.message is None else self.text(node.message)}")
            self.line(
                "raise " + self.call(statements.failure, "'P0004'", "'assertion failed' if text is None else text")
            )

    def get_diagnostics(self, node: tree.GetDiagnostics) -> None:
        if node.kind == "GET STACKED DIAGNOSTICS" and self.caught is None:
            self.fail("0Z002", "GET STACKED DIAGNOSTICS cannot be used outside an exception handler")
            return
        current = {
            "row_count": ("count", oids.INT8),
            "pg_routine_oid": (str(self.routine.oid), oids.OID),
            "pg_context": (self.call(statements.current_context), oids.TEXT),
        }
        for target, item in node.items:
            code, type_oid = current.get(item) or (f"{self.caught}.{STACKED_ITEMS[item]} or ''", oids.TEXT)
            self.store([target], code, type_oid, as_whole=True)

    def cursor_name(self, variable: tree.Variable) -> str:
        if self.layout.columns[variable.number].type != oids.REFCURSOR:
            self.fail("42804", f'variable "{variable.name}" must be of type cursor or refcursor')
        return f"v{variable.number}"

    def open(self, node: tree.Open) -> None:
        name, source = self.cursor_name(node.variable), node.source
        for parameter, sql in node.arguments:
            self.assign(tree.Target(parameter), sql)
        if node.variable.is_constant:
            with self.function.block(f"if {name} is None:"):
                self.fail("22005", f'variable "{node.variable.name}" is declared CONSTANT')
        if isinstance(source, tree.Sql):
            query = sites.Query(self.layout, source, ALL)
            arguments = name, node.scroll, self.name(query), self.values(query.variables)
            self.line(f"{name} = {self.call(statements.open_cursor, 'session', *arguments)}")
        else:
            site = self.name(statements.Dynamic(self.layout, ALL))
            self.line(
                f"{name} = {site}.open(session, {name}, {node.scroll}, {self.text(source.text)}, {self.using(source)})"
            )

    def fetch(self, node: tree.Fetch) -> None:
        name = self.cursor_name(node.variable)
        count = self.typed(node.count, oids.INT4) if isinstance(node.count, tree.Sql) else node.count
        self.line(f"fetched = {self.call(statements.fetch, 'session', self.name(node), name, count)}")
        self.line(f"count = fetched.processed; {self.found} = count > 0")
        if node.targets:
            self.store_row(node.targets, self.call(statements.first_row, "fetched"))

    def close(self, node: tree.Close) -> None:
        self.line(self.call(statements.close, "session", self.name(node.variable), self.cursor_name(node.variable)))

    def end_transaction(self, node: tree.EndTransaction) -> None:
        self.line(f"session.end_transaction({node.kind == 'COMMIT'}, {node.chains})")


def _may_append(sql: tree.Sql) -> bool:
    node = sites.only_expression(sql.statement)
    return node.names[-1] in _APPENDS if isinstance(node, ast.FunctionCall) else isinstance(node, ast.Operator)


def _addition(value: logical.Expression) -> logical.Expression:
    """Replace a call that appends to the site's first variable by the pair that `with_addition` takes."""
    match value:
        case logical.Call(arguments=(logical.ParameterRef(number=1), added)) if not is_routine(value.proc_oid):
            name = value.signature.partition("(")[0]
            if name in _APPENDS:
                is_element = logical.Constant(type=oids.BOOL, value=name == "array_append")
                return logical.RowConstructor(type=oids.RECORD, fields=(is_element, added))
    return value


def _tuple(codes: Sequence[str]) -> str:
    return f"({''.join([f'{code}, ' for code in codes])})"


_JUMPS = {True: "break", False: "continue"}

_STATEMENTS: dict[type, Callable[[_Compiler, Any], None]] = {
    tree.Block: _Compiler.block,
    tree.Choice: _Compiler.choice,
    tree.While: _Compiler.while_loop,
    tree.ForRange: _Compiler.for_range,
    tree.ForRows: _Compiler.for_rows,
    tree.Foreach: _Compiler.foreach,
    tree.Jump: _Compiler.jump,
    tree.Return: _Compiler.return_statement,
    tree.Run: _Compiler.run,
    tree.Assign: _Compiler.assignment,
    tree.Raise: _Compiler.raise_statement,
    tree.Assert: _Compiler.assertion,
    tree.GetDiagnostics: _Compiler.get_diagnostics,
    tree.Open: _Compiler.open,
    tree.Fetch: _Compiler.fetch,
    tree.Close: _Compiler.close,
    tree.EndTransaction: _Compiler.end_transaction,
}
