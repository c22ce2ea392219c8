"""Base class of the parser: the token stream, productions for names, and syntax errors.

Types, expressions and queries contain each other, so their productions are methods of one class. Each module adds one
group of them, and declares as abstract the few that it needs from a later module:

    TokenStream (here) ← TypeParser ← FunctionParser ← JsonParser ← ExpressionParser ← Parser (queries.py)

All other statements are plain functions over a `Parser`, in the package `commands`. The table `STATEMENTS` in
productions.py selects the function from a statement's first keywords.

This is a recursive-descent parser that almost always uses one token of lookahead, like PostgreSQL's LALR grammar
(gram.y). It therefore stops at the same token as PostgreSQL, and `syntax error at or near` messages match.

Each production is named after its result. It starts at its first token and consumes all of its tokens.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from frontend.builtin.keywords import BARE_LABELS, KEYWORDS
from frontend.errors import SqlError, syntax_error
from frontend.sql.parser.ast import AsOf, LiftedKind, RelationName, Select
from frontend.sql.parser.lexer import Tokens
from frontend.types.integers import parse_integer, saturating_int

# The token types that can be a name in each context: IDENT, and the keywords that PostgreSQL's grammar allows there.
COLUMN_NAMES = frozenset({"IDENT"} | {word for word, category in KEYWORDS.items() if category in "UC"})
TYPE_FUNCTION_NAMES = frozenset({"IDENT"} | {word for word, category in KEYWORDS.items() if category in "UT"})
LABELS = frozenset({"IDENT"} | KEYWORDS.keys())
BARE = frozenset({"IDENT"} | BARE_LABELS)
SYMBOLS = frozenset(("+", "-", "*", "/", "%", "^", "<", ">", "=", "<=", ">=", "<>", "OP"))
NEGATABLE = frozenset(("between", "in", "like", "ilike", "similar"))


class TokenStream:
    """The parser's current place in the token list of an SQL text. `type` is always the type of the current token."""

    __slots__ = (
        "after_as_of",
        "as_of_clauses",
        "ends",
        "in_substring",
        "index",
        "lifted_kinds",
        "lifted_ordinals",
        "lifting",
        "noted",
        "opened",
        "starts",
        "text",
        "tokens",
        "type",
        "types",
        "used_ordinals",
        "values",
        "windowless",
        "word_least",
    )

    def __init__(
        self,
        tokens: Tokens,
        lifted_ordinals: dict[int, int] | None = None,
        lifted_kinds: list[LiftedKind] | None = None,
    ) -> None:
        self.tokens = tokens
        self.text = tokens.text
        self.types = tokens.types
        self.values = tokens.values
        self.starts = tokens.starts
        self.ends = tokens.ends
        self.index = 0
        self.type = self.types[0]
        self.lifted_ordinals = lifted_ordinals or {}  # text offset of a lifted literal → its parameter number
        self.lifted_kinds = lifted_kinds or []
        self.lifting = bool(lifted_ordinals)
        self.used_ordinals: set[int] = set()
        self.in_substring = False
        self.noted: SqlError | None = None
        self.windowless = 0  # offset of a call that must not have OVER, FILTER or WITHIN GROUP
        self.as_of_clauses: dict[int, tuple[Select, AsOf, int]] = {}  # first token → (query, clause, next token)
        self.after_as_of = -1  # index of the token that follows the latest AS OF clause of a query
        self.opened = range(0)  # token indexes of the last run of opening parentheses scanned by lookahead
        self.word_least = 0  # minimum precedence of the last `binary` call that saw a keyword operator

    # ------------------------------------------------------------------------------------------------------- tokens

    def advance(self) -> None:
        self.index += 1
        self.type = self.types[self.index]

    def move(self, index: int) -> None:
        """Make the token at `index` the current one, moving backward or forward."""
        self.index = index
        self.type = self.types[index]

    def ahead(self, count: int = 1) -> str:
        """Return the type of the token `count` places after the current one, or EOF past the end."""
        index = self.index + count
        return self.types[index] if index < len(self.types) else "EOF"

    @property
    def position(self) -> int:
        """Return the 1-based character offset of the current token."""
        return self.starts[self.index] + 1

    def error(self, index: int | None = None) -> SqlError:
        """Build the error to raise for an unexpected token at `index` (by default, the current token).

        This is normally a syntax error (42601). It is the lexer's error if the token is of type ERROR, and 0A000 if the
        token belongs to a misplaced AS OF clause.
        """
        if index is None:
            index = self.index
        failure = self.tokens.failure
        if failure is not None and self.types[index] == "ERROR":
            return failure
        if self.as_of_near(index):
            return self.as_of_misplaced(index)
        if self.types[index] == "EOF":
            return syntax_error("", len(self.text) + 1)
        error = syntax_error(self.text[self.starts[index] : self.ends[index]], self.starts[index] + 1)
        if index == self.after_as_of:
            error.hint = "AS OF goes at the end of the query, after WHERE, ORDER BY and LIMIT."
        return error

    def at_as_of(self, index: int | None = None) -> bool:
        """Check whether AS OF SYSTEM TIME or AS OF POSITION starts at `index` (default: the current token).

        This is unambiguous: these words can never follow an AS that introduces an alias.
        """
        if index is None:
            index = self.index
        types = self.types
        return (
            types[index] == "as"
            and types[index + 1] == "of"
            and (types[index + 2] == "position" or (types[index + 2] == "system" and types[index + 3] == "time"))
        )

    def as_of_near(self, index: int) -> bool:
        """Check whether the token at `index` is one of the first three tokens of an AS OF clause.

        A production that takes AS as the start of an alias fails inside the clause, not at its first token.
        """
        return any(self.at_as_of(index - back) for back in range(3) if index >= back)

    def as_of_misplaced(self, index: int) -> SqlError:
        """Build the 0A000 error for an AS OF clause in a place where it is not allowed."""
        return SqlError(
            "0A000",
            "AS OF is only possible at the end of a whole query, in BEGIN and in SET TRANSACTION",
            position=self.starts[index] + 1,
        )

    def failure(self, message: str, position: int | None = None) -> SqlError:
        """Build a syntax error (42601) with a specific message from PostgreSQL's grammar."""
        return SqlError("42601", message, position=position)

    def note(self, error: SqlError) -> None:
        """Record the syntax error of an abandoned alternative if it is the furthest into the text so far.

        The furthest error is the one that PostgreSQL would report.
        """
        if self.noted is None or (error.position or 0) > (self.noted.position or 0):
            self.noted = error

    def accept(self, *types: str) -> bool:
        """Consume the given sequence of tokens and return True if all of it matches; otherwise return False."""
        if self.type != types[0]:
            return False
        for offset in range(1, len(types)):
            if self.ahead(offset) != types[offset]:
                return False
        self.move(self.index + len(types))
        return True

    def expect(self, *types: str) -> None:
        """Consume the given sequence of tokens, or raise a syntax error at the first mismatch."""
        for kind in types:
            if self.type != kind:
                raise self.error()
            self.index += 1
            self.type = self.types[self.index]

    def expect_value(self, kind: str) -> str:
        """Consume a token of type `kind` and return its value, or raise a syntax error."""
        if self.type != kind:
            raise self.error()
        value = self.values[self.index]
        self.index += 1
        self.type = self.types[self.index]
        return value

    def begin(self, *types: str) -> int:
        """Consume the tokens that begin a production, as `expect` does, and return the position of the first."""
        position = self.position
        self.expect(*types)
        return position

    def accept_phrase(self, *types: str) -> bool:
        """Consume these tokens if the first one is next. Unlike `accept`, raise a syntax error if the rest differs."""
        if self.type != types[0]:
            return False
        self.expect(*types)
        return True

    def accept_any[Word: str](self, *types: Word) -> Word | None:
        """Consume a token of any of these types and return its type, or None if another token is next."""
        return self.one_of(*types) if self.type in types else None

    def one_of[Word: str](self, *types: Word) -> Word:
        """Consume a token of any of these types and return its type, or raise a syntax error."""
        if self.type not in types:
            raise self.error()
        taken = types[types.index(self.type)]
        self.advance()
        return taken

    def list_of[**Arguments, Item](
        self, item: Callable[Arguments, Item], *arguments: Arguments.args, **keywords: Arguments.kwargs
    ) -> list[Item]:
        """Parse `item [, ...]`, calling the production `item` with the given arguments."""
        result = [item(*arguments, **keywords)]
        while self.accept(","):
            result.append(item(*arguments, **keywords))
        return result

    def enclosed[Item](self, item: Callable[[], Item]) -> Item:
        """Parse `( item )`."""
        self.expect("(")
        result = item()
        self.expect(")")
        return result

    def enclosed_list[**Arguments, Item](
        self, item: Callable[Arguments, Item], *arguments: Arguments.args, **keywords: Arguments.kwargs
    ) -> list[Item]:
        """Parse `( item [, ...] )`."""
        return self.enclosed(lambda: self.list_of(item, *arguments, **keywords))

    def words[Word: str](self, table: dict[tuple[str, ...], Word], *, strict: bool = True) -> Word | None:
        """Consume the keyword sequence that matches a key of `table` and return its value, or None.

        With `strict`, a partial match raises a syntax error at the first token that does not match.
        """
        furthest = 0
        for words, kind in table.items():
            if self.accept(*words):
                return kind
            furthest = max(furthest, self.words_matching(words))
        if strict and furthest:
            raise self.error(self.index + furthest)
        return None

    def phrase[Word: str](self, phrases: Iterable[Word]) -> Word | None:
        """Consume and return the first of these phrases, such as "key share", that is next. See `words`."""
        return self.words({tuple(phrase.split()): phrase for phrase in phrases})

    def expect_phrase[Word: str](self, *phrases: Word) -> Word:
        """Consume and return one of these phrases, or raise a syntax error at the first word that fits none."""
        if (found := self.phrase(phrases)) is None:
            raise self.error()
        return found

    def words_matching(self, words: tuple[str, ...]) -> int:
        """Return how many of the leading `words` match the next tokens, without consuming any."""
        count = 0
        while count < len(words) and self.ahead(count) == words[count]:
            count += 1
        return count

    def skip_statement(self) -> None:
        """Skip tokens up to the semicolon or end of input, ignoring semicolons in BEGIN ATOMIC ... END."""
        depth = 0
        while self.type != "EOF" and (self.type != ";" or depth):
            if self.type == "begin" and self.ahead() == "atomic" or depth and self.type == "case":
                depth += 1
            elif depth and self.type == "end":
                depth -= 1
            self.advance()

    # -------------------------------------------------------------------------------------------------------- names

    def name(self) -> str:
        """Parse the name of a column, table, schema, index, constraint, cursor, etc. (`ColId` in gram.y)."""
        if self.type not in COLUMN_NAMES:
            raise self.error()
        value = self.values[self.index]
        self.index += 1
        self.type = self.types[self.index]
        return value

    def label(self) -> str:
        """Parse any identifier or keyword, including reserved ones (`ColLabel` in gram.y)."""
        if self.type not in LABELS:
            raise self.error()
        value = self.values[self.index]
        self.index += 1
        self.type = self.types[self.index]
        return value

    def type_function_name(self) -> str:
        if self.type not in TYPE_FUNCTION_NAMES:
            raise self.error()
        return self.label()

    def non_reserved_word(self) -> str:
        """Parse any non-reserved word, such as a language, extension or role name (`NonReservedWord`)."""
        return self.name() if self.type in COLUMN_NAMES else self.type_function_name()

    def names(self) -> list[str]:
        """Parse a comma-separated list of names (`ColId` in gram.y)."""
        return self.list_of(self.name)

    def names_in_parentheses(self) -> list[str]:
        return self.enclosed(self.names)

    def qualified_name(self) -> list[str]:
        """Parse a dotted name and return its parts (`any_name` in gram.y)."""
        result = [self.name()]
        while self.type == ".":
            self.advance()
            result.append(self.label())
        return result

    def qualified_names(self) -> list[list[str]]:
        return self.list_of(self.qualified_name)

    def relation_of(self, parts: list[str], position: int) -> RelationName:
        """Build a relation name from the parts of a dotted name. Raise 42601 if there are more than three."""
        if len(parts) <= 3:
            return RelationName(*reversed(parts), position=position)
        raise self.failure(f"improper qualified name (too many dotted names): {'.'.join(parts)}", position)

    def string(self) -> str:
        return self.expect_value("STRING")

    def integer(self) -> int:
        """Parse an unsigned integer of at most 31 bits (`Iconst` in gram.y)."""
        value = saturating_int(self.values[self.index]) if self.type == "INTEGER" else 2**31
        if value >= 2**31:
            raise self.error()
        self.advance()
        return value

    def signed_integer(self) -> int:
        """Parse an integer of at most 31 bits with an optional sign (`SignedIconst` in gram.y)."""
        return -self.integer() if self.accept_any("+", "-") == "-" else self.integer()

    def number_text(self) -> str:
        """Parse a number with an optional sign and return it as text (`NumericOnly` in gram.y)."""
        sign = "-" if self.accept_any("+", "-") == "-" else ""
        return sign + self.expect_value("INTEGER" if self.type == "INTEGER" else "DECIMAL")

    def whole_number(self) -> int:
        """Parse a signed number that must be a valid bigint, as in sequence options."""
        position = self.position
        text = self.number_text()
        try:
            return parse_integer(text, "bigint", -(2**63), 2**63 - 1)
        except SqlError as error:
            error.position = position
            raise

    def option_value(self) -> str:
        """Parse an option value and return it as text (`opt_boolean_or_string` or `NumericOnly` in gram.y)."""
        if self.type in ("INTEGER", "DECIMAL", "+", "-"):
            return self.number_text()
        if self.type == "STRING":
            return self.string()
        return self.accept_any("true", "false", "on") or self.non_reserved_word()

    def at_async(self) -> bool:
        """Check whether the current token is Aurora DSQL's ASYNC, which is not a keyword. In quotes, it is a name."""
        return (
            self.type == "IDENT" and self.values[self.index] == "async" and self.text[self.starts[self.index]] in "aA"
        )

    def at_word(self, word: str, offset: int = 0) -> bool:
        """Check for a word that is a keyword only in later releases, `offset` tokens ahead. In quotes, it is a name."""
        index = self.index + offset
        return self.ahead(offset) == "IDENT" and self.values[index] == word and self.text[self.starts[index]] != '"'

    def accept_word[Word: str](self, *words: Word) -> Word | None:
        """Consume and return one of these keywords, which `at_word` may have to find. Return None if none is next."""
        for word in words:
            if self.type == word or self.at_word(word):
                self.advance()
                return word
        return None

    def expect_word[Word: str](self, *words: Word) -> Word:
        """Consume and return one of these keywords, as `accept_word` does, or raise a syntax error."""
        if (found := self.accept_word(*words)) is None:
            raise self.error()
        return found

    def if_exists(self) -> bool:
        return self.accept("if", "exists")

    def if_not_exists(self) -> bool:
        """Consume an optional IF NOT EXISTS and return whether it was present.

        IF is left unconsumed unless NOT follows, because it can also be a name.
        """
        return self.ahead() == "not" and self.accept_phrase("if", "not", "exists")

    def cascade(self) -> bool:
        """Consume an optional CASCADE or RESTRICT and return True for CASCADE."""
        return self.accept_any("cascade", "restrict") == "cascade"
