"""Parser for CREATE, ALTER, DROP and COMMENT on views, schemas and other objects.

Statements that Boreal recognizes but does not support, such as CREATE FUNCTION and ALTER OPERATOR, become an
`UnsupportedStatement`. Their text is skipped up to the semicolon, so syntax errors inside them are not reported.
"""

from __future__ import annotations

from typing import Literal

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.alter import AlterParser
from frontend.sql.parser.tables import RELATION_KINDS
from frontend.sql.parser.token_stream import COLUMN_NAMES, TYPE_FUNCTION_NAMES

# The keywords after CREATE, ALTER or DROP that identify an unsupported statement.
UNSUPPORTED_KINDS = (
    ("access", "method"),
    ("aggregate",),
    ("cast",),
    ("collation",),
    ("conversion",),
    ("default", "conversion"),
    ("event", "trigger"),
    ("foreign", "data", "wrapper"),
    ("foreign", "table"),
    ("function",),
    ("large", "object"),
    ("language",),
    ("trusted", "procedural", "language"),
    ("trusted", "language"),
    ("procedural", "language"),
    ("operator", "class"),
    ("operator", "family"),
    ("operator",),
    ("procedure",),
    ("routine",),
    ("rule",),
    ("server",),
    ("statistics",),
    ("subscription",),
    ("system",),
    ("tablespace",),
    ("text", "search", "configuration"),
    ("text", "search", "dictionary"),
    ("text", "search", "parser"),
    ("text", "search", "template"),
    ("transform",),
    ("constraint", "trigger"),
    ("trigger",),
    ("user", "mapping"),
)
REPLACEABLE = frozenset(
    ("aggregate", "function", "procedure", "language", "trusted", "procedural", "rule", "transform")
)
REPLACEABLE |= {"trigger", "constraint"}

# Keywords → object kind for DROP and COMMENT, in separate tables for simple and schema-qualified names.
SIMPLE_DROPS = {
    ("schema",): "schema",
    ("extension",): "extension",
    ("language",): "language",
    ("procedural", "language"): "language",
    ("publication",): "publication",
    ("event", "trigger"): "event trigger",
    ("access", "method"): "access method",
    ("foreign", "data", "wrapper"): "foreign data wrapper",
    ("server",): "server",
}
QUALIFIED_DROPS = {
    ("table",): "table",
    ("sequence",): "sequence",
    ("view",): "view",
    ("materialized", "view"): "materialized view",
    ("index",): "index",
    ("foreign", "table"): "foreign table",
    ("collation",): "collation",
    ("conversion",): "conversion",
    ("statistics",): "statistics",
    ("text", "search", "parser"): "text search parser",
    ("text", "search", "dictionary"): "text search dictionary",
    ("text", "search", "template"): "text search template",
    ("text", "search", "configuration"): "text search configuration",
}
ON_RELATION = ("trigger", "rule", "policy")
FUNCTION_KINDS = ("function", "procedure", "routine", "aggregate")


class ObjectParser(AlterParser):
    """Productions for CREATE, ALTER, DROP and COMMENT."""

    __slots__ = ()

    # -------------------------------------------------------------------------------------------------------- CREATE

    def create(self) -> ast.Statement:
        position = self.position
        self.expect("create")
        replace = False
        if self.type == "or":
            self.expect("or", "replace")
            replace = True
        kind = self.type
        persistence, written = self.persistence()
        if self.type in ("view", "recursive"):
            return self.create_view(position, replace, persistence)
        if written or kind in ("table", "sequence"):
            if replace:
                raise self.error()
            if self.type == "table":
                return self.create_table(position, persistence)
            if self.type == "sequence":
                return self.create_sequence(position, persistence)
            raise self.error()
        if replace:
            if kind in REPLACEABLE and (refused := self.unsupported_statement("CREATE", position)) is not None:
                return refused
            raise self.error()
        if kind in ("index", "unique"):
            return self.create_index(position)
        if kind == "schema":
            return self.create_schema(position)
        if kind == "materialized":
            return self.create_materialized_view(position)
        if kind in ("role", "user", "group") and not (kind == "user" and self.ahead() == "mapping"):
            return self.create_role(position)
        if kind == "policy":
            return self.create_policy(position)
        if kind == "publication":
            return self.create_publication(position)
        if kind == "type":
            return self.create_type(position)
        if kind == "domain":
            return self.create_domain(position)
        if kind == "extension":
            return self.create_extension(position)
        if kind == "database":
            return self.create_database(position)
        refused = self.unsupported_statement("CREATE", position)
        if refused is None:
            raise self.error()
        return refused

    def create_policy(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def alter_policy(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def create_publication(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def alter_publication(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def create_type(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def alter_type(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def create_domain(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def alter_domain(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def create_extension(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def alter_extension(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def create_role(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def create_database(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def alter_database(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def drop_database(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def unsupported_statement(self, verb: str, position: int) -> ast.UnsupportedStatement | None:
        """Skip the statement and return an `UnsupportedStatement` if it is one of `UNSUPPORTED_KINDS`.

        Return None if the current token starts none of them. Raise a syntax error if only the first keywords of one
        match.
        """
        furthest = 0
        for words in UNSUPPORTED_KINDS:
            if verb != "CREATE" and words[0] in ("default", "constraint"):
                continue
            furthest = max(furthest, self.words_matching(words))
            if all(self.ahead(offset) == word for offset, word in enumerate(words)):
                self.skip_statement()
                return ast.UnsupportedStatement(f"{verb} {' '.join(words).upper()}", position=position)
        if furthest:
            raise self.error(self.index + furthest)
        return None

    def skip_statement(self) -> None:
        """Skip tokens up to the semicolon or end of input, ignoring semicolons in BEGIN ATOMIC ... END."""
        depth = 0
        while self.type != "EOF" and (self.type != ";" or depth):
            if self.type == "begin" and self.ahead() == "atomic" or depth and self.type == "case":
                depth += 1
            elif depth and self.type == "end":
                depth -= 1
            self.advance()

    def create_view(self, position: int, replace: bool, persistence: ast.Persistence) -> ast.CreateView:
        recursive = self.accept("recursive")
        self.expect("view")
        relation = self.relation()
        columns = []
        if recursive or self.type == "(":
            columns = self.names_in_parentheses()
        options = []
        if self.accept("with"):
            options = self.relation_options()
        self.expect("as")
        query = self.query()
        result = ast.CreateView(relation, query, columns, replace, recursive, persistence, position=position)
        result.options = options
        if self.accept("with"):
            result.check_option = "local" if self.accept("local") else "cascaded"
            if result.check_option == "cascaded":
                self.accept("cascaded")
            start = self.position
            self.expect("check", "option")
            if recursive:
                raise SqlError("0A000", "WITH CHECK OPTION not supported on recursive views", position=start)
        return result

    def create_materialized_view(self, position: int) -> ast.CreateMaterializedView:
        self.expect("materialized", "view")
        if_not_exists = self.if_not_exists()
        relation = self.relation()
        columns = self.names_in_parentheses() if self.type == "(" else []
        if self.accept("using"):
            self.name()
        options = self.relation_options() if self.accept("with") else []
        if self.accept("tablespace"):
            self.name()
        self.expect("as")
        query = self.query()
        return ast.CreateMaterializedView(
            relation, query, columns, if_not_exists, options, self.with_data(), position=position
        )

    def create_schema(self, position: int) -> ast.CreateSchema:
        self.expect("schema")
        if_not_exists = self.if_not_exists()
        result = ast.CreateSchema(None, if_not_exists=if_not_exists, position=position)
        if self.accept("authorization"):
            result.authorization = self.role()
        else:
            result.name = self.name()
            if self.accept("authorization"):
                result.authorization = self.role()
        while self.type in ("create", "grant"):
            start = self.position
            if if_not_exists:
                raise SqlError("0A000", "CREATE SCHEMA IF NOT EXISTS cannot include schema elements", position=start)
            if self.type == "grant":
                result.elements.append(self.grant())
            else:
                if self.ahead() not in ("table", "index", "unique", "sequence", "view", "temp", "temporary", "or"):
                    if self.ahead() in ("trigger", "constraint"):
                        raise unsupported("CREATE TRIGGER", position=start)
                    raise self.error(self.index + 1)
                result.elements.append(self.create())
        return result

    def grant(self) -> ast.Statement:
        raise NotImplementedError

    def refresh(self) -> ast.RefreshMaterializedView:
        position = self.position
        self.expect("refresh", "materialized", "view")
        concurrently = self.accept("concurrently")
        relation = self.relation()
        return ast.RefreshMaterializedView(relation, concurrently, self.with_data(), position=position)

    # --------------------------------------------------------------------------------------------------------- ALTER

    def alter(self) -> ast.Statement:
        position = self.position
        self.expect("alter")
        kind = self.type
        if kind in RELATION_KINDS and (kind != "foreign" or self.ahead() == "table"):
            return self.alter_relation(position)
        if kind == "schema":
            self.advance()
            return self.alter_named("schema", [self.name()], position)
        if kind == "default":
            return self.alter_default_privileges(position)
        if kind in ("role", "user", "group") and not (kind == "user" and self.ahead() == "mapping"):
            return self.alter_role(position)
        if kind == "policy":
            return self.alter_policy(position)
        if kind == "publication":
            return self.alter_publication(position)
        if kind == "type":
            return self.alter_type(position)
        if kind == "domain":
            return self.alter_domain(position)
        if kind == "extension":
            return self.alter_extension(position)
        if kind == "database":
            return self.alter_database(position)
        refused = self.unsupported_statement("ALTER", position)
        if refused is None:
            raise self.error()
        return refused

    def set_or_reset(self) -> ast.Set | ast.Reset:
        raise NotImplementedError

    def alter_named(self, kind: str, names: list[str], position: int) -> ast.Statement:
        """Parse `RENAME TO name` or `OWNER TO role` for the object `names`."""
        if self.accept("rename"):
            self.expect("to")
            return ast.Rename(kind, self.name(), names=names, position=position)
        self.expect("owner", "to")
        return ast.SetOwner(kind, names, self.role(), position=position)

    def alter_default_privileges(self, position: int) -> ast.Statement:
        raise NotImplementedError

    def alter_role(self, position: int) -> ast.Statement:
        raise NotImplementedError

    # ---------------------------------------------------------------------------------------------------------- DROP

    def words(self, table: dict[tuple[str, ...], str], *, strict: bool = True) -> str | None:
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

    def words_matching(self, words: tuple[str, ...]) -> int:
        """Return how many of the leading `words` match the next tokens, without consuming any."""
        count = 0
        while count < len(words) and self.ahead(count) == words[count]:
            count += 1
        return count

    def drop(self) -> ast.Statement:
        position = self.position
        self.expect("drop")
        if self.type == "owned":
            self.expect("owned", "by")
            roles = self.roles()
            return ast.DropOwned(roles, self.cascade(), position=position)
        if self.type in ("role", "user", "group") and not (self.type == "user" and self.ahead() == "mapping"):
            self.advance()
            if_exists = self.if_exists()
            return ast.DropRole(self.roles(), if_exists, position=position)
        if self.type == "database":
            return self.drop_database(position)
        if self.type in FUNCTION_KINDS:
            kind = self.type
            self.advance()
            result = ast.Drop(kind, position=position)
            result.if_exists = self.if_exists()
            result.functions = [self.function_signature(aggregate=kind == "aggregate")]
            while self.accept(","):
                result.functions.append(self.function_signature(aggregate=kind == "aggregate"))
            result.cascade = self.cascade()
            return result
        if self.type in ("type", "domain"):
            result = ast.Drop(self.type, position=position)
            self.advance()
            result.if_exists = self.if_exists()
            result.objects = [self.type_name().names]
            while self.accept(","):
                result.objects.append(self.type_name().names)
            result.cascade = self.cascade()
            return result
        if self.type in ON_RELATION:
            result = ast.Drop(self.type, position=position)
            self.advance()
            result.if_exists = self.if_exists()
            name = self.name()
            self.expect("on")
            result.objects = [[*self.qualified_name(), name]]
            result.cascade = self.cascade()
            return result
        simple = self.words(SIMPLE_DROPS, strict=False)
        if simple is not None:
            result = ast.Drop(simple, position=position)
            result.if_exists = self.if_exists()
            result.objects = [[name] for name in self.names()]
            result.cascade = self.cascade()
            return result
        qualified = self.words(QUALIFIED_DROPS, strict=False)
        if qualified is not None:
            result = ast.Drop(qualified, position=position)
            if qualified == "index":
                result.concurrently = self.accept("concurrently")
            result.if_exists = self.if_exists()
            result.objects = self.qualified_names()
            result.cascade = self.cascade()
            return result
        refused = self.unsupported_statement("DROP", position)
        if refused is None:
            self.words({**SIMPLE_DROPS, **QUALIFIED_DROPS})
            raise self.error()
        return refused

    def function_signature(self, *, aggregate: bool = False) -> ast.FunctionSignature:
        """Parse `name [([mode] [name] type, ...)]`. An aggregate without arguments is written `name(*)`."""
        position = self.position
        named_as_function = self.type in TYPE_FUNCTION_NAMES or self.ahead() == "."
        names = self.qualified_name() if self.type in COLUMN_NAMES else [self.type_function_name()]
        if self.type == "(" and not named_as_function:
            raise self.error()
        result = ast.FunctionSignature(names, position=position)
        if not aggregate and self.type != "(":
            return result
        self.expect("(")
        result.arguments = []
        if aggregate and self.type == "*":
            self.advance()
        elif aggregate or self.type != ")":
            while True:
                argument = self.function_argument()
                if argument is not None:
                    result.arguments.append(argument)
                if not self.accept(","):
                    break
        self.expect(")")
        return result

    def function_argument(self) -> ast.TypeName | None:
        """Parse `[mode] [name] type`. Return None for an OUT argument, which is not part of the signature."""
        mode = self.type if self.type in ("in", "out", "inout", "variadic") else ""
        if mode:
            self.advance()
        following = self.ahead()
        if self.type in TYPE_FUNCTION_NAMES and following not in (
            ",",
            ")",
            "(",
            ".",
            "[",
            "%",
            "EOF",
            "precision",
            "array",
        ):
            self.advance()
        name = self.type_name()
        if self.type == "%":
            self.expect("%", "type")
            name.percent_type = True
        return None if mode == "out" else name

    # ------------------------------------------------------------------------------------------------------- COMMENT

    def comment(self) -> ast.Comment:
        position = self.position
        self.expect("comment", "on")
        result = ast.Comment("", [], None, position=position)
        kind = self.type
        if kind in FUNCTION_KINDS:
            self.advance()
            result.kind = kind
            result.function = self.function_signature(aggregate=kind == "aggregate")
            result.names = result.function.names
        elif kind in ("type", "domain"):
            self.advance()
            result.kind = kind
            result.type = self.type_name()
            result.names = result.type.names
        elif kind == "column":
            self.advance()
            result.kind = kind
            result.names = self.qualified_name()
        elif kind in ("constraint", *ON_RELATION):
            self.advance()
            result.kind = kind
            name = self.name()
            self.expect("on")
            if kind == "constraint" and self.type == "domain" and self.ahead() in COLUMN_NAMES:
                self.advance()
                result.kind = "domain constraint"
            result.names = [*self.qualified_name(), name]
        elif kind in ("database", "role", "tablespace", "subscription"):
            self.advance()
            result.kind = kind
            result.names = [self.name()]
        elif kind in ("cast", "operator", "large", "transform"):
            raise unsupported(f"COMMENT ON {kind.upper()}", position=position)
        elif (simple := self.words(SIMPLE_DROPS, strict=False)) is not None:
            result.kind = simple
            result.names = [self.name()]
        elif (qualified := self.words(QUALIFIED_DROPS)) is not None:
            result.kind = qualified
            result.names = self.qualified_name()
        else:
            self.words(SIMPLE_DROPS)
            raise self.error()
        self.expect("is")
        if self.type == "null":
            self.advance()
        else:
            result.text = self.string()
        return result

    def security_label(self) -> ast.UnsupportedStatement:
        position = self.position
        self.expect("security", "label")
        self.skip_statement()
        return ast.UnsupportedStatement("SECURITY LABEL", position=position)

    # --------------------------------------------------------------------------------------------- transaction modes

    def transaction_modes(self) -> ast.TransactionModes | None:
        """Parse transaction modes, optionally separated by commas. Return None if there are none."""
        result: ast.TransactionModes | None = None
        while True:
            position = self.position
            mode = ast.TransactionModes(position=position)
            if self.accept("isolation"):
                self.expect("level")
                mode.isolation = self.isolation_level()
            elif self.accept("read"):
                mode.read_only = self.one_of("only", "write") == "only"
            elif self.accept("deferrable"):
                mode.deferrable = True
            elif self.type == "not":
                self.expect("not", "deferrable")
                mode.deferrable = False
            elif self.at_as_of():
                mode.as_of = self.as_of()
            else:
                return result
            if result is None:
                result = mode
            else:
                # The last occurrence wins, as in PostgreSQL, which applies the modes in order.
                for field in ("isolation", "read_only", "deferrable", "as_of"):
                    if getattr(mode, field) is not None:
                        setattr(result, field, getattr(mode, field))
            if self.type == ",":
                self.advance()
                if self.type not in ("isolation", "read", "deferrable", "not") and not self.at_as_of():
                    raise self.error()

    def isolation_level(self) -> Literal["read uncommitted", "read committed", "repeatable read", "serializable"]:
        if self.accept("serializable"):
            return "serializable"
        if self.accept("repeatable"):
            self.expect("read")
            return "repeatable read"
        self.expect("read")
        return "read committed" if self.one_of("committed", "uncommitted") == "committed" else "read uncommitted"
