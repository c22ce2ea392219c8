"""Parser for the body of a DO block: the subset of PL/pgSQL that schema migrations use.

    [DECLARE] BEGIN statement; … [EXCEPTION WHEN condition [OR …] THEN statement; …] END

As in PostgreSQL, this grammar does not parse SQL itself. It collects the tokens up to the next semicolon or THEN
outside parentheses and passes that text to the SQL parser. The syntax of the whole body is therefore checked before any
of it runs. Constructs that need variables (declarations, INTO, loops) are rejected with an error that names them.
"""

from __future__ import annotations

from functools import cache
from importlib.resources import files
from itertools import pairwise

import msgspec

from frontend.errors import SqlError, syntax_error, unsupported
from frontend.sql.parser.lexer import tokenize
from frontend.sql.parser.statements import Parsed, parse
from frontend.sql.parser.token_stream import TokenStream

LEVELS = {
    "debug": "DEBUG",
    "log": "LOG",
    "info": "INFO",
    "notice": "NOTICE",
    "warning": "WARNING",
    "exception": "ERROR",
}
_UNSUPPORTED = frozenset(
    ("declare", "for", "foreach", "while", "loop", "case", "return", "exit", "continue", "open", "get", "assert")
)
_OPENING, _CLOSING = frozenset("(["), frozenset(")]")


class Statement(msgspec.Struct, frozen=True, tag=True):
    """A PL/pgSQL statement. `line` is its line number within the body."""

    line: int


class Nothing(Statement, frozen=True):
    """The `NULL;` statement, which does nothing."""


class Run(Statement, frozen=True):
    """An SQL statement. `discards` is set for PERFORM, which discards the result rows."""

    parsed: Parsed
    discards: bool = False


class Execute(Statement, frozen=True):
    """EXECUTE: runs the SQL string returned by the single-value query `text`."""

    text: Parsed


class If(Statement, frozen=True):
    """IF: runs the first branch whose condition query returns true, or `otherwise` if none does."""

    branches: list[tuple[Parsed, list[Statement]]]
    otherwise: list[Statement]


class Raise(Statement, frozen=True):
    """RAISE. `message` contains one % for each argument, and %% for a literal percent sign."""

    severity: str
    message: str
    arguments: list[Parsed]


class Reraise(Statement, frozen=True):
    """RAISE without arguments: raises the error that the enclosing handler caught."""


class Handler(msgspec.Struct, frozen=True):
    """One WHEN clause of an EXCEPTION section. `sqlstates` is None for OTHERS."""

    sqlstates: frozenset[str] | None
    statements: list[Statement]


class Block(Statement, frozen=True):
    """BEGIN ... END. A block with exception handlers runs as a subtransaction."""

    statements: list[Statement]
    handlers: list[Handler]


@cache
def _conditions() -> dict[str, list[str]]:
    data: dict[str, list[str]] = msgspec.json.decode(files("frontend.builtin").joinpath("conditions.json").read_bytes())
    return data


class _Body(TokenStream):
    """Parser for a PL/pgSQL body. PL/pgSQL keywords that are not SQL keywords arrive as IDENT tokens."""

    __slots__ = ()

    @property
    def word(self) -> str:
        """Return the current token as a PL/pgSQL keyword: an unquoted identifier's text, else its type."""
        quoted = self.text[self.starts[self.index] :].startswith('"')
        return self.values[self.index] if self.type == "IDENT" and not quoted else self.type

    def take(self, word: str) -> bool:
        """Consume the PL/pgSQL keyword `word` if it is next, and return whether it was."""
        found = self.word == word
        if found:
            self.advance()
        return found

    def require(self, *words: str) -> None:
        for word in words:
            if not self.take(word):
                raise self.error()

    @property
    def line(self) -> int:
        return self.text.count("\n", 0, self.starts[self.index]) + 1

    def sql(self, *ends: str, before: str = "") -> tuple[Parsed, str]:
        """Parse the text up to one of the tokens `ends` as an SQL statement, prefixed with `before`.

        Return the statement and the terminating token, which is consumed.
        """
        first, depth = self.index, 0
        while depth or self.word not in ends:
            if self.type in ("EOF", "ERROR") or (self.type == ";" and not depth):
                raise self.error()
            depth += (self.type in _OPENING) - (self.type in _CLOSING)
            self.advance()
        if first == self.index:
            raise self.error()
        end = self.word
        parsed = parse(before + self.text[self.starts[first] : self.ends[self.index - 1]])
        self.advance()
        return parsed[0], end

    def body(self) -> Block:
        block = self.block()
        self.take(";")
        if self.type != "EOF":
            raise self.error()
        return block

    def block(self) -> Block:
        line = self.line
        while self.take("declare"):
            if self.word not in ("declare", "begin"):
                raise unsupported("DECLARE of a variable in DO")
        self.require("begin")
        statements = self.statements("end", "exception")
        handlers = []
        if self.take("exception"):
            if self.word != "when":
                raise self.error()
            while self.take("when"):
                sqlstates = self.conditions()
                handlers.append(Handler(sqlstates, self.statements("when", "end")))
        self.require("end")
        return Block(line, statements, handlers)

    def conditions(self) -> frozenset[str] | None:
        """Parse `condition [OR condition ...] THEN` and return the SQLSTATEs, or None for OTHERS."""
        found: set[str] = set()
        others = False
        while True:
            if self.take("sqlstate"):
                found.add(self.string())
            elif self.take("others"):
                others = True
            else:
                name = self.word
                if name not in _conditions():
                    raise SqlError("42704", f'unrecognized exception condition "{name}"')
                found.update(_conditions()[name])
                self.advance()
            if not self.take("or"):
                break
        self.require("then")
        return None if others else frozenset(found)

    def statements(self, *ends: str) -> list[Statement]:
        """Parse statements up to one of the keywords `ends`, which is not consumed."""
        found: list[Statement] = []
        while self.word not in ends:
            found.append(self.step())
        return found

    def step(self) -> Statement:
        """Parse one PL/pgSQL statement, including its semicolon."""
        word, line, first = self.word, self.line, self.index
        if word in ("begin", "declare"):
            block = self.block()
            self.require(";")
            return block
        if word in _UNSUPPORTED:
            raise unsupported(f"{word.upper()} in DO")
        if self.ahead() in (":=", "=", "<<") or word == "<<":
            raise unsupported("a variable or label in DO")
        if word == "null":
            self.require("null", ";")
            return Nothing(line)
        if word == "if":
            return self.branches(line)
        if self.take("perform"):
            return Run(line, self.sql(";", before="SELECT ")[0], discards=True)
        if self.take("execute"):
            text, end = self.sql(";", "into", "using", before="SELECT ")
            if end != ";":
                raise unsupported(f"EXECUTE … {end.upper()} in DO")
            return Execute(line, text)
        if self.take("raise"):
            return Reraise(line) if self.take(";") else self.raising(line)
        parsed = self.sql(";")[0]
        if self._has_into(first):
            raise unsupported("INTO in DO")
        return Run(line, parsed)

    def _has_into(self, first: int) -> bool:
        """Check whether the tokens from `first` on have an INTO that names variables, not the target of a command."""
        types = self.types[first : self.index]
        return any(word == "into" and before not in ("insert", "merge") for before, word in pairwise(types))

    def branches(self, line: int) -> If:
        """Parse `IF ... THEN ... [ELSIF ... THEN ...] [ELSE ...] END IF;`."""
        branches: list[tuple[Parsed, list[Statement]]] = []
        while self.word in ("if", "elsif", "elseif"):
            self.advance()
            condition = self.sql("then", before="SELECT ")[0]
            branches.append((condition, self.statements("elsif", "elseif", "else", "end")))
        otherwise = self.statements("end") if self.take("else") else []
        self.require("end", "if", ";")
        return If(line, branches, otherwise)

    def raising(self, line: int) -> Raise:
        """Parse `[level] 'format' [, expression ...];` after RAISE."""
        severity = LEVELS.get(self.word)
        if severity is not None:
            self.advance()
        if self.type != "STRING":
            raise unsupported("RAISE of a condition name or SQLSTATE in DO")
        message = self.string()
        arguments: list[Parsed] = []
        end = self.word
        self.advance()
        while end == ",":
            argument, end = self.sql(",", ";", "using", before="SELECT ")
            arguments.append(argument)
        if end == "using":
            raise unsupported("RAISE … USING in DO")
        if end != ";":
            raise syntax_error(end, None)
        places = message.replace("%%", "").count("%")
        if places != len(arguments):
            few = "few" if len(arguments) < places else "many"
            raise SqlError("42601", f"too {few} parameters specified for RAISE")
        return Raise(line, severity or "ERROR", message, arguments)


def parse_body(text: str) -> Block:
    """Parse the body of a DO block.

    Raises:
        SqlError: 42601 for a syntax error in the body or one of its SQL statements, 42704 for an unknown exception
            condition, 0A000 for unsupported syntax. The error has no position, because it would be relative to the body
            and not to the client's query.
    """
    body = _Body(tokenize(text))
    try:
        return body.body()
    except SqlError as error:
        if error.position is None and error.sqlstate != "0A000":
            error.context = f'compilation of PL/pgSQL function "inline_code_block" near line {body.line}'
        error.position = None
        raise
