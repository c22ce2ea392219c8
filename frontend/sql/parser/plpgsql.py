"""Parser for PL/pgSQL (PostgreSQL manual, chapter 43). The tree is defined in `frontend.sql.parser.ast.plpgsql`.

As in PostgreSQL, this grammar does not parse SQL itself. It collects the tokens up to the next semicolon, THEN or LOOP
outside parentheses and passes that text to the SQL parser. The syntax of the whole body is therefore checked before any
of it runs. The parser also resolves the names of variables and labels, because they decide what kind a statement is.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from importlib.resources import files
from typing import Literal

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.ast import plpgsql as tree
from frontend.sql.parser.ast.plpgsql import Namespace, Sql, Target, Variable
from frontend.sql.parser.lexer import tokenize
from frontend.sql.parser.statements import parse, parse_expression, parse_type
from frontend.sql.parser.token_stream import LABELS, TokenStream

_LEVELS = ("debug", "log", "info", "notice", "warning", "exception")
_RAISE_OPTIONS = ("errcode", "message", "detail", "hint", "column", "constraint", "datatype", "table", "schema")
_CURRENT_ITEMS = ("row_count", "pg_context", "pg_routine_oid")
STACKED_ITEMS = {
    "returned_sqlstate": "sqlstate", "message_text": "message", "pg_exception_detail": "detail",
    "pg_exception_hint": "hint", "pg_exception_context": "context", "column_name": "column",
    "constraint_name": "constraint", "pg_datatype_name": "datatype", "table_name": "table", "schema_name": "schema",
}  # fmt: skip
"""The items of GET STACKED DIAGNOSTICS, each with its attribute of `SqlError`."""

_RESERVED = frozenset({
    "all", "begin", "by", "case", "declare", "else", "end", "execute", "for", "foreach", "from", "if", "in", "into",
    "loop", "not", "null", "or", "strict", "then", "to", "using", "when", "while",
})  # fmt: skip
_SELECT = "SELECT "
_OPENING, _CLOSING = frozenset("(["), frozenset(")]")
SQLSTATE = re.compile(r"[0-9A-Z]{5}")


@cache
def _conditions() -> dict[str, list[str]]:
    data: dict[str, list[str]] = msgspec.json.decode(files("frontend.builtin").joinpath("conditions.json").read_bytes())
    return data


def sqlstates_of(condition: str) -> list[str]:
    """Return the SQLSTATEs of a condition name, such as unique_violation. Raise 42704 if there is none."""
    if condition not in _conditions():
        raise SqlError("42704", f'unrecognized exception condition "{condition}"')
    return _conditions()[condition]


class _Parser(TokenStream):
    """Parser for one body. PL/pgSQL keywords that are not SQL keywords arrive as IDENT tokens."""

    __slots__ = ("enclosing", "namespace", "signature", "variables")

    def __init__(self, text: str, signature: tree.Signature) -> None:
        super().__init__(tokenize(text))
        self.signature = signature
        self.variables: list[Variable] = []
        self.enclosing: list[tree.Labeled] = []
        self.namespace = Namespace(None, signature.name)
        for place, name in enumerate(signature.parameters, 1):
            variable = self.declare(f"${place}")
            if name:
                variable.name = name
                self.namespace = Namespace(self.namespace, name, variable)
        for name in (*signature.special, "found"):
            self.declare(name)

    # ── tokens ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def word(self) -> str:
        """Return the current token as a keyword: the text of an unquoted name or an operator, or else its type."""
        is_quoted = self.text.startswith('"', self.starts[self.index])
        return self.values[self.index] if self.type in ("IDENT", "OP") and not is_quoted else self.type

    def take(self, *words: str) -> str:
        """Consume the current token if it is one of the keywords and return it; otherwise return ""."""
        word = self.word
        if word not in words:
            return ""
        self.advance()
        return word

    def require(self, *words: str) -> None:
        for word in words:
            if not self.take(word):
                raise self.error()

    @property
    def line(self) -> int:
        return self.text.count("\n", 0, self.starts[self.index]) + 1

    def near(self, message: str) -> SqlError:
        """Build a 42601 error that ends with "at or near" and the current token."""
        error = self.error()
        if error.message.startswith("syntax error"):
            return self.failure(message + error.message.removeprefix("syntax error"), error.position)
        return error

    @property
    def at_name(self) -> bool:
        return self.type == "PARAMETER" or (self.type in LABELS and self.word not in _RESERVED)

    def identifier(self) -> str:
        if not self.at_name:
            raise self.error()
        name = ("$" if self.type == "PARAMETER" else "") + self.values[self.index]
        self.advance()
        return name

    def dotted_name(self) -> list[str]:
        names = [self.identifier()]
        while self.accept("."):
            names.append(self.label())
        return names

    # ── embedded SQL ───────────────────────────────────────────────────────────────────────────────────────────────

    def skip_to(self, ends: Sequence[str], what: str = "expression") -> tuple[int, int]:
        """Advance to the next of the keywords `ends` outside parentheses, and return the skipped text's offsets."""
        first, depth = self.index, 0
        while depth or self.word not in ends:
            depth += (self.type in _OPENING) - (self.type in _CLOSING)
            if self.type == "ERROR":
                raise self.error()
            if depth < 0 or (depth and self.type in ("EOF", ";")):
                raise self.near("mismatched parentheses")
            if self.type in ("EOF", ";"):
                raise self.failure(f'missing "{ends[0].upper()}" at end of SQL {what}', self.position)
            self.advance()
        if first == self.index:
            raise self.near("missing expression" if what == "expression" else f"missing SQL {what}")
        return self.starts[first], self.ends[self.index - 1]

    def sql(self, text: str, start: int, before: str = "") -> Sql:
        """Parse `before` + `text`. The text is at offset `start` of the body."""
        try:
            statements = parse(before + text)
        except SqlError as error:
            error.position = error.position and start + max(error.position - len(before), 1)
            raise
        return Sql(statements[0].statement, text, self.namespace, len(before))

    def expression(self, *ends: str) -> Sql:
        start, end = self.skip_to(ends)
        return self.sql(self.text[start:end], start, _SELECT)

    def query(self, *ends: str) -> Sql:
        start, end = self.skip_to(ends, "statement")
        return self.sql(self.text[start:end], start)

    def expressions(self, *ends: str) -> list[Sql]:
        return self.list_of(self.expression, *ends, ",")

    def dynamic(self, end: str) -> tree.Dynamic:
        """Parse `text [USING argument, …]` after EXECUTE."""
        text = self.expression(end, "using")
        return tree.Dynamic(text, self.expressions(end) if self.take("using") else [])

    # ── variables ──────────────────────────────────────────────────────────────────────────────────────────────────

    def add(self, variable: Variable) -> Variable:
        """Add a variable to the current scope, and give it its number."""
        variable.number = len(self.variables)
        self.variables.append(variable)
        self.namespace = Namespace(self.namespace, variable.name, variable)
        return variable

    def declare(self, name: str, type_name: str | None = None) -> Variable:
        """Add a variable that the body does not declare itself, such as a parameter or a loop's counter."""
        return self.add(Variable(0, name, self.line, ast.TypeName(["pg_catalog", type_name]) if type_name else None))

    @contextmanager
    def scope(self, label: str = "") -> Iterator[None]:
        outer = self.namespace
        self.namespace = Namespace(outer, label)
        yield
        self.namespace = outer

    def new_name(self) -> str:
        """Parse the name in a declaration. Raise 42601 if the current block has already declared it."""
        entry: Namespace | None = self.namespace
        while entry is not None and entry.variable is not None:
            if entry.name == self.values[self.index] and self.at_name:
                raise self.near("duplicate declaration")
            entry = entry.outer
        return self.identifier()

    def declaration(self) -> Variable | None:
        """Parse one declaration, and return its variable, or None for an alias."""
        line, name = self.line, self.new_name()
        if self.take("alias"):
            self.require("for")
            position, names = self.position, self.dotted_name()
            found = self.namespace.find(names)
            if found is None or found[1]:
                raise SqlError("42704", f'variable "{".".join(names)}" does not exist', position=position)
            self.namespace = Namespace(self.namespace, name, found[0])
            self.require(";")
            return None
        made = Variable(0, name, line)
        if self.word in ("cursor", "scroll", "no"):
            made.type, made.cursor = ast.TypeName(["pg_catalog", "refcursor"]), self.cursor(name)
        else:
            made.is_constant = bool(self.take("constant"))
            self.declared_type(made, ("collate", "not", ":=", "=", "default", ";"))
            if self.take("collate"):
                made.collation = self.qualified_name()
            position = self.position
            made.not_null = self.accept("not", "null")
            if self.take(":=", "=", "default"):
                made.default = self.expression(";")
            elif made.not_null:
                message = f'variable "{name}" must have a default value, since it\'s declared NOT NULL'
                raise SqlError("22004", message, position=position)
        self.require(";")
        return self.add(made)

    def declared_type(self, variable: Variable, ends: Sequence[str]) -> None:
        first = self.index
        if self.word in ends:
            raise self.near("missing data type declaration")
        if self.at_name:
            names = self.dotted_name()
            if self.accept("%") and (word := self.take("type", "rowtype")):
                variable.is_row_type = word == "rowtype"
                variable.type_of = None if variable.is_row_type else self.namespace.find(names)
                variable.type = ast.TypeName(names, percent_type=word == "type")
                if self.type in ("[", "array"):
                    raise unsupported(f"an array of %{word.upper()}", position=self.position)
                return
            self.move(first)
        start, end = self.skip_to((";", *ends))
        try:
            variable.type = parse_type(self.text[start:end])
        except SqlError as error:
            error.position = error.position and start + error.position
            raise
        variable.type.position = start + 1

    def scroll_option(self) -> bool | None:
        if self.take("no"):
            self.require("scroll")
            return False
        return True if self.take("scroll") else None

    def cursor(self, name: str) -> tree.Cursor:
        scroll = self.scroll_option()
        self.require("cursor")
        parameters: list[Variable] = []
        with self.scope(name):
            if self.accept("("):
                while not parameters or self.accept(","):
                    parameter = Variable(0, self.new_name(), self.line)
                    self.declared_type(parameter, (",", ")"))
                    parameters.append(self.add(parameter))
                self.require(")")
            if not self.take("is", "for"):
                raise self.error()
            return tree.Cursor(self.query(";"), parameters, scroll)

    def variable(self) -> tuple[Variable, Sequence[str]]:
        """Parse a dotted name that begins with a variable, and return the variable and the field names."""
        position, names = self.position, self.dotted_name()
        found = self.namespace.find(names)
        if found is None:
            raise self.failure(f'"{".".join(names)}" is not a known variable', position)
        return found

    def target(self) -> Target:
        position = self.position
        variable, fields = self.variable()
        if variable.is_constant:
            raise SqlError("22005", f'variable "{variable.name}" is declared CONSTANT', position=position)
        variable.is_assigned = True
        return Target(variable, tuple(fields))

    def targets(self) -> list[Target]:
        found = self.list_of(self.target)
        for variable, steps in found:
            variable.is_scalar |= len(found) > 1 and not steps
        return found

    def into(self) -> tree.Into:
        strict = bool(self.take("strict"))
        return tree.Into(self.targets(), strict)

    def cursor_variable(self) -> Variable:
        position = self.position
        variable, fields = self.variable()
        if fields or self.type == "[":
            raise SqlError("42804", "cursor variable must be a simple variable", position=position)
        return variable

    # ── blocks and loops ───────────────────────────────────────────────────────────────────────────────────────────

    def body(self) -> tree.Body:
        options = {"variable_conflict": "", "print_strict_params": "", "option": ""}
        allowed = {"variable_conflict": ("error", "use_variable", "use_column"), "print_strict_params": ("on", "off")}
        while self.take("#"):
            name = self.take(*options)
            options[name] = self.take(*allowed.get(name, ("dump",)))
            if not name or not options[name]:
                raise self.error()
        block = self.block(self.opening_label())
        self.take(";")
        if self.type != "EOF":
            raise self.error()
        prints = options["print_strict_params"]
        return tree.Body(block, self.variables, options["variable_conflict"], prints == "on" if prints else None)

    def opening_label(self) -> str:
        if not self.take("<<"):
            return ""
        label = self.identifier()
        self.require(">>")
        return label

    def closing_label(self, label: str) -> None:
        if not self.at_name:
            return
        position, name = self.position, self.identifier()
        if not label:
            raise self.failure(f'end label "{name}" specified for unlabeled block', position)
        if name != label:
            raise self.failure(f'end label "{name}" differs from block\'s label "{label}"', position)

    def block(self, label: str) -> tree.Block:
        block = tree.Block(label=label, kind="statement block")
        with self.scope(label):
            if self.take("declare"):
                while self.word != "begin":
                    if self.word == "<<":
                        raise self.failure("block label must be placed before DECLARE, not after", self.position)
                    if not self.take("declare") and (variable := self.declaration()) is not None:
                        block.variables.append(variable)
            block.line = self.line
            self.require("begin")
            self.enclosing.append(block)
            block.body = self.statements("end", "exception")
            if self.take("exception"):
                block.error_variables = self.declare("sqlstate", "text"), self.declare("sqlerrm", "text")
                for variable in block.error_variables:
                    variable.is_constant = True
                while not block.handlers or self.word == "when":
                    self.require("when")
                    block.handlers.append(tree.Handler(self.conditions(), self.statements("when", "end")))
            self.enclosing.pop()
        self.require("end")
        self.closing_label(label)
        return block

    def sqlstate(self) -> str:
        if self.type == "STRING" and not SQLSTATE.fullmatch(self.values[self.index]):
            raise self.near("invalid SQLSTATE code")
        return self.string()

    def conditions(self) -> frozenset[str]:
        """Parse `condition [OR condition …] THEN`."""
        found: set[str] = set()
        while not found or self.take("or"):
            if self.take("sqlstate"):
                found.add(self.sqlstate())
            else:
                found.update(["others"] if self.take("others") else sqlstates_of(self.identifier()))
        self.require("then")
        return frozenset(found)

    def statements(self, *ends: str) -> list[tree.Statement]:
        """Parse statements up to one of the keywords `ends`, which is not consumed."""
        found = []
        while self.word not in ends or (self.at_name and self.at_assignment):
            if not self.accept("null", ";"):
                found.append(self.statement())
        return found

    @property
    def at_assignment(self) -> bool:
        start = self.index
        names = self.dotted_name()
        following = self.type
        self.move(start)
        return following in (":=", "=", "[") or (len(names) > 1 and self.namespace.find(names) is not None)

    def statement(self) -> tree.Statement:
        """Parse one statement, including its semicolon."""
        label = self.opening_label()
        word, line = self.word, self.line
        result: tree.Statement
        if word in ("begin", "declare"):
            result = self.block(label)
        elif word in ("loop", "while", "for", "foreach"):
            result = self.loop(label)
        elif label:
            raise self.error()
        elif self.at_name and self.at_assignment:
            result = self.assignment()
        elif word in _STATEMENTS:
            self.advance()
            result = _STATEMENTS[word](self, word)
        elif self.at_name:
            result = self.sql_statement()
        else:
            raise self.error()
        self.require(";")
        result.line, result.kind = result.line or line, result.kind or word.upper()
        return result

    def loop(self, label: str) -> tree.Labeled:
        loop: tree.Labeled
        with self.scope(label):
            word = self.take("while", "for", "foreach")
            if word == "for":
                loop = self.for_head()
            elif word == "foreach":
                targets = self.targets()
                count = self.integer() if self.take("slice") else 0
                self.require("in", "array")
                loop = tree.Foreach(targets, count, self.expression("loop"), kind="FOREACH over array")
            else:
                loop = tree.While(self.expression("loop") if word else None)
            self.require("loop")
            loop.label = label
            self.enclosing.append(loop)
            loop.body = self.statements("end")
            self.enclosing.pop()
        self.require("end", "loop")
        self.closing_label(label)
        return loop

    def for_head(self) -> tree.Labeled:
        """Parse the part of a FOR loop between FOR and LOOP."""
        first, position = self.index, self.position
        names = self.list_of(self.dotted_name)
        self.require("in")

        # What follows IN decides the kind of loop: EXECUTE, a bound cursor, `low .. high`, or else a query.
        source: Sql | tree.Dynamic
        cursor = self.namespace.find([self.values[self.index]]) if self.at_name else None
        if self.take("execute"):
            source, kind = self.dynamic("loop"), "FOR over EXECUTE statement"
        elif cursor is not None and cursor[0].cursor is not None:
            if len(names) > 1:
                raise self.failure("cursor FOR loop must have only one target variable", position)
            opening = self.bound_open(self.cursor_variable())
            return tree.ForRows([Target(self.declare(names[0][-1], "record"))], opening, kind="FOR over cursor")
        elif cursor is not None and self.ahead() == "loop":
            raise self.failure("cursor FOR loop must use a bound cursor variable", self.position)
        else:
            # A range and a query can only be told apart by whether `..` comes before LOOP.
            reverse_position, reverse = self.position, bool(self.take("reverse"))
            start, end = self.skip_to(("loop", ".."))
            if self.take(".."):
                if len(names) > 1:
                    raise self.failure("integer FOR loop must have only one target variable", position)
                low, high = self.sql(self.text[start:end], start, _SELECT), self.expression("loop", "by")
                step = self.expression("loop") if self.take("by") else None
                variable = self.declare(names[0][-1], "int4")
                return tree.ForRange(variable, low, high, step, reverse, kind="FOR with integer loop variable")
            if reverse:
                raise self.failure("cannot specify REVERSE in query FOR loop", reverse_position)
            source, kind = self.sql(self.text[start:end], start), "FOR over SELECT rows"

        # Loops over a cursor or a range declare their variable. The others assign to existing ones, so go back and
        # parse the names as targets.
        if len(names) == 1 and self.namespace.find(names[0]) is None:
            message = "loop variable of loop over rows must be a record variable or list of scalar variables"
            raise SqlError("42601" if isinstance(source, Sql) else "42804", message, position=position)
        last = self.index
        self.move(first)
        targets = self.targets()
        self.move(last)
        return tree.ForRows(targets, source, kind=kind)

    def jump(self, word: str) -> tree.Jump:
        position = self.position
        label = self.identifier() if self.at_name else ""
        for outer in reversed(self.enclosing):
            if outer.label == label if label else not isinstance(outer, tree.Block):
                break
        else:
            if label:
                message = f'there is no label "{label}" attached to any block or loop enclosing this statement'
                raise self.failure(message, position)
            unless = ", unless it has a label" if word == "exit" else ""
            raise self.failure(f"{word.upper()} cannot be used outside a loop{unless}", self.starts[self.index - 1] + 1)
        if word == "continue" and isinstance(outer, tree.Block):
            raise self.failure(f'block label "{label}" cannot be used in CONTINUE', position)
        outer.is_left = outer.is_left or word == "exit"
        return tree.Jump(outer, self.expression(";") if self.take("when") else None)

    # ── other statements ───────────────────────────────────────────────────────────────────────────────────────────

    def assignment(self) -> tree.Assign:
        start = self.starts[self.index]
        variable, steps = self.target()
        while self.type in ("[", "."):
            if self.accept("."):
                steps += (self.label(),)
                continue
            first = self.starts[self.index]
            while self.accept("["):
                self.skip_to(("]",))
                self.advance()
            subscript = parse_expression("x" + self.text[first : self.ends[self.index - 1]])
            assert isinstance(subscript, ast.Subscript)
            steps += (subscript.indexes,)
        if not self.take(":=", "="):
            raise self.error()
        first = self.starts[self.index]
        value = self.expression(";")
        text = self.text[start:first] + value.text
        whole = Sql(value.statement, text, value.namespace, value.offset - (first - start))
        return tree.Assign(Target(variable, steps), whole, kind="assignment")

    def if_statement(self, word: str) -> tree.Choice:
        branches: list[tuple[Sql, list[tree.Statement]]] = []
        while not branches or self.take("elsif", "elseif"):
            condition = self.expression("then")
            self.advance()
            branches.append((condition, self.statements("elsif", "elseif", "else", "end")))
        otherwise = self.statements("end") if self.take("else") else []
        self.require("end", "if")
        return tree.Choice(branches, otherwise)

    def case_statement(self, word: str) -> tree.Choice:
        result = tree.Choice([], None)
        with self.scope():
            if self.word != "when":
                value = self.expression("when")
                result.operand = self.declare(tree.CASE_OPERAND, "record"), value
            while not result.branches or self.word == "when":
                self.require("when")
                start, end = self.skip_to(("then",))
                text = self.text[start:end]
                if result.operand is None:
                    condition = self.sql(text, start, _SELECT)
                else:
                    condition = self.sql(f"({text})", start - 1, f'{_SELECT}"{tree.CASE_OPERAND}".f1 IN ')
                self.advance()
                result.branches.append((condition, self.statements("when", "else", "end")))
            if self.take("else"):
                result.otherwise = self.statements("end")
        self.require("end", "case")
        return result

    def return_statement(self, word: str) -> tree.Return:
        signature = self.signature
        position = self.starts[self.index - 1] + 1
        is_variable = self.at_name and self.namespace.find([self.word]) is not None and self.ahead() in (";", ".")
        form = "" if is_variable and not signature.returns_set else self.take("next", "query")
        kind = f"RETURN {form.upper()}".strip()
        if form and not signature.returns_set:
            raise SqlError("42804", f"cannot use {kind} in a non-SETOF function", position=position)
        if form == "query":
            return tree.Return(self.dynamic(";") if self.take("execute") else self.query(";"), kind=kind)
        if signature.returns_set and not form:
            refusal = "in function returning set"
        elif signature.result == "value" or (form and signature.result == "void"):
            return tree.Return(self.expression(";"), kind=kind)
        else:
            refusals = {"outputs": "in function with OUT parameters", "void": "in function returning void"}
            refusal = refusals.get(signature.result, "in a procedure")
        if self.type == ";":
            return tree.Return(None, kind=kind)
        raise SqlError(
            "42601" if signature.result == "procedure" else "42804",
            f"{kind} cannot have a parameter {refusal}",
            hint="Use RETURN NEXT or RETURN QUERY." if signature.returns_set and not form else None,
            position=self.position,
        )

    def raise_statement(self, word: str) -> tree.Raise:
        """Parse `RAISE [level] ['format', … | SQLSTATE 'code' | condition] [USING option = value, …]`."""
        if self.type == ";":  # A bare RAISE raises the current error again.
            return tree.Raise("")
        level = self.take(*_LEVELS)
        result = tree.Raise("ERROR" if level in ("", "exception") else level.upper())

        if self.type == "STRING":
            result.format = self.string()
            if self.accept(","):
                result.arguments = self.expressions(";", "using")
            places = result.format.replace("%%", "").count("%")  # `%%` is a percent sign, and takes no argument.
            if places != len(result.arguments):
                few = "few" if len(result.arguments) < places else "many"
                raise self.failure(f"too {few} parameters specified for RAISE")
        elif self.take("sqlstate"):
            code = self.sqlstate()
            result.condition = code, code
        elif self.word != "using":
            name = self.identifier()
            result.condition = name, sqlstates_of(name)[0]

        if self.take("using"):
            while not result.options or self.accept(","):
                name = self.take(*_RAISE_OPTIONS)
                if not name:
                    raise self.near("unrecognized RAISE statement option")
                if not self.take("=", ":="):
                    raise self.near('syntax error, expected "="')
                result.options.append((name, self.expression(";", ",")))
        return result

    def assert_statement(self, word: str) -> tree.Assert:
        condition = self.expression(";", ",")
        return tree.Assert(condition, self.expression(";") if self.accept(",") else None)

    def perform(self, word: str) -> tree.Run:
        # Like SELECT, PERFORM needs no output columns.
        start, end = (self.starts[self.index],) * 2 if self.type == ";" else self.skip_to((";",))
        return tree.Run(self.sql(_SELECT + self.text[start:end], start - len(_SELECT)))

    def call_or_do(self, word: str) -> tree.Run:
        self.move(self.index - 1)
        return tree.Run(self.query(";"))

    def execute(self, word: str) -> tree.Run:
        text = self.expression(";", "into", "using")
        into: tree.Into | None = None
        arguments: list[Sql] = []
        while self.type != ";":
            if into is None and self.take("into"):
                into = self.into()
            elif not arguments and self.take("using"):
                arguments = self.expressions(";", "into")
            else:
                raise self.error()
        return tree.Run(tree.Dynamic(text, arguments), into)

    def sql_statement(self) -> tree.Run:
        """Parse an SQL statement, from whose text the INTO clause is blanked out."""
        first, depth = self.index, 0
        into: tree.Into | None = None
        start = into_start = into_end = self.starts[first]
        while self.type != ";" or depth:
            if self.type in ("EOF", "ERROR"):
                raise self.near("unexpected end of function definition")
            if self.type == "into" and self.types[self.index - 1] not in ("insert", "merge"):
                if into is not None:
                    raise self.near("INTO specified more than once")
                into_start = self.starts[self.index]
                self.advance()
                into, into_end = self.into(), self.ends[self.index - 1]
                continue
            if self.type == "atomic" and self.types[self.index - 1] == "begin" or depth and self.type == "case":
                depth += 1
            elif depth and self.type == "end":
                depth -= 1
            self.advance()
        end = self.ends[self.index - 1]
        text = self.text[start:into_start] + " " * (into_end - into_start) + self.text[into_end:end]
        return tree.Run(self.sql(text.rstrip(), start), into, kind="SQL statement")

    def get_diagnostics(self, word: str) -> tree.GetDiagnostics:
        position = self.starts[self.index - 1] + 1
        area = (self.take("current", "stacked") or "current").upper()
        self.require("diagnostics")
        items: list[tuple[Target, str]] = []
        while not items or self.accept(","):
            target = self.target()
            target.variable.is_scalar |= not target.steps
            if not self.take("=", ":="):
                raise self.error()
            item = self.take(*_CURRENT_ITEMS, *STACKED_ITEMS)
            if not item:
                raise self.near("unrecognized GET DIAGNOSTICS item")
            if item != "pg_context" and (item in STACKED_ITEMS) != (area == "STACKED"):
                message = f"diagnostics item {item.upper()} is not allowed in GET {area} DIAGNOSTICS"
                raise self.failure(message, position)
            items.append((target, item))
        return tree.GetDiagnostics(items, kind="GET STACKED DIAGNOSTICS" if area == "STACKED" else "GET DIAGNOSTICS")

    def open_statement(self, word: str) -> tree.Open:
        variable = self.cursor_variable()
        if variable.cursor is not None:
            return self.bound_open(variable)
        scroll = self.scroll_option()
        if not self.take("for"):
            raise self.near('syntax error, expected "FOR"')
        return tree.Open(variable, self.dynamic(";") if self.take("execute") else self.query(";"), scroll)

    def bound_open(self, variable: Variable) -> tree.Open:
        """Parse the arguments of a bound cursor."""
        assert variable.cursor is not None
        query, parameters, scroll = variable.cursor
        cursor = f'cursor "{variable.name}"'
        if bool(parameters) != (self.type == "("):
            raise self.failure(f"{cursor} has {'' if parameters else 'no '}arguments", self.position)

        # Arguments are positional or named, in any mix. The result has them in the order of the declaration.
        given: dict[Variable, Sql] = {}
        for place, parameter in enumerate(parameters):
            self.advance()  # The opening parenthesis, or a comma.
            position = self.position
            if self.at_name and self.ahead() in (":=", "=>"):
                name = self.identifier()
                self.advance()
                named = next((each for each in parameters if each.name == name), None)
                if named is None:
                    raise self.failure(f'{cursor} has no argument named "{name}"', position)
                parameter = named
            if parameter in given:
                message = f'value for parameter "{parameter.name}" of {cursor} specified more than once'
                raise self.failure(message, position)
            given[parameter] = self.expression(",", ")")
            if (self.type == ")") != (place == len(parameters) - 1):
                amount = "not enough" if self.type == ")" else "too many"
                raise self.failure(f"{amount} arguments for {cursor}", self.position)
        self.accept(")")
        return tree.Open(variable, query, scroll, [(parameter, given[parameter]) for parameter in parameters])

    def fetch(self, word: str) -> tree.Fetch:
        """Parse `FETCH | MOVE [direction] [FROM | IN] cursor`, and the INTO of FETCH. A count of None means ALL."""
        position = self.starts[self.index - 1] + 1
        direction: Literal["forward", "backward", "absolute", "relative"] = "forward"
        count: Sql | int | None = 1
        is_several = False

        # A name before INTO, `;` or a dot is the cursor, even if it is spelled like a direction.
        if not (self.at_name and self.ahead() in ("into", ";", ".")) and self.word not in ("from", "in"):
            how = self.take("next", "prior", "first", "last", "absolute", "relative", "forward", "backward")
            if how in ("prior", "backward"):
                direction = "backward"
            elif how in ("first", "last", "absolute", "relative"):  # FIRST is ABSOLUTE 1, and LAST is ABSOLUTE -1.
                direction, count = "relative" if how == "relative" else "absolute", -1 if how == "last" else 1
            if how in ("absolute", "relative"):
                count = self.expression("from", "in")
            elif how in ("", "forward", "backward") and self.word not in ("from", "in"):
                is_several = True
                count = None if self.take("all") else self.expression("from", "in")

        self.take("from", "in")
        result = tree.Fetch(self.cursor_variable(), direction, count, [])
        if word == "fetch":
            self.require("into")
            result.targets = self.targets()
            if is_several:  # As in PostgreSQL, only MOVE accepts a count, even if it is 1.
                raise SqlError("0A000", "FETCH statement cannot return multiple rows", position=position)
        return result

    def close(self, word: str) -> tree.Close:
        return tree.Close(self.cursor_variable())

    def end_transaction(self, word: str) -> tree.EndTransaction:
        chains = False
        if self.take("and"):
            chains = not self.take("no")
            self.require("chain")
        return tree.EndTransaction(chains)


_STATEMENTS = {
    "if": _Parser.if_statement,
    "case": _Parser.case_statement,
    "exit": _Parser.jump,
    "continue": _Parser.jump,
    "return": _Parser.return_statement,
    "raise": _Parser.raise_statement,
    "assert": _Parser.assert_statement,
    "perform": _Parser.perform,
    "call": _Parser.call_or_do,
    "do": _Parser.call_or_do,
    "execute": _Parser.execute,
    "get": _Parser.get_diagnostics,
    "open": _Parser.open_statement,
    "fetch": _Parser.fetch,
    "move": _Parser.fetch,
    "close": _Parser.close,
    "commit": _Parser.end_transaction,
    "rollback": _Parser.end_transaction,
}
"""The productions of the statements that begin with a keyword, which has been consumed and is passed to them."""


def parse_body(text: str, signature: tree.Signature) -> tree.Body:
    """Parse the body of a routine or DO block.

    Raises:
        SqlError: 42601 for a syntax error in the body or its SQL; 42704 for an unknown exception condition; 42804 for
            a RETURN that does not suit the routine. The error's position is relative to the body.
    """
    parser = _Parser(text, signature)
    try:
        return parser.body()
    except RecursionError:
        raise SqlError("54001", "stack depth limit exceeded", hint="The body nests too deeply.") from None
    except SqlError as error:
        if error.position is None:
            error.context = f'compilation of PL/pgSQL function "{signature.name}" near line {parser.line}'
        raise
