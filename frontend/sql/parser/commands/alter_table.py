"""Parser for ALTER TABLE, INDEX, VIEW, SEQUENCE and MATERIALIZED VIEW, including RENAME and SET SCHEMA."""

from __future__ import annotations

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_relation_options, parse_role, parse_statistics_target
from frontend.sql.parser.commands.tables import (
    at_table_constraint,
    parse_column_definition,
    parse_generated,
    parse_partition_bound,
    parse_sequence_option,
    parse_sequence_options,
    parse_table_constraint,
    parse_table_constraint_attributes,
)
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser

SEQUENCE_OPTIONS = frozenset(("as", "cache", "cycle", "no", "increment", "maxvalue", "minvalue", "owned", "sequence"))
SEQUENCE_OPTIONS |= {"start", "restart", "logged", "unlogged"}


@production("alter table, alter index, alter view, alter sequence")
@production("alter materialized, alter foreign table")
def parse_alter_relation(parser: Parser) -> ast.Statement:
    """Parse ALTER TABLE, INDEX, VIEW, SEQUENCE, MATERIALIZED VIEW or FOREIGN TABLE, after ALTER."""
    position = parser.begin("alter")
    kind: ast.RelationKind = parser.expect_phrase(
        "table", "index", "view", "sequence", "materialized view", "foreign table"
    )
    asynchronous = kind == "table" and _accept_async(parser)
    if parser.type == "all" and kind in ("table", "index", "materialized view"):
        parser.expect("all", "in")
        raise unsupported("ALTER … ALL IN TABLESPACE", position=position)
    if_exists = parser.if_exists()
    # Only tables accept ONLY.
    table = parser.table_item_bare() if kind in ("table", "foreign table") else ast.TableItem(parser.relation())
    relation = table.relation

    if asynchronous:
        action = _parse_action(parser, kind) if parser.type == "validate" else None
        if action is None or parser.type == ",":
            raise unsupported("ALTER TABLE ASYNC with anything but one VALIDATE CONSTRAINT", position=parser.position)
        return ast.AlterTable(kind, relation, [action], if_exists, table.only, asynchronous, position=position)

    # RENAME, SET SCHEMA and the options of a sequence are statements of their own, and cannot be in a list of actions.
    if parser.type == "rename":
        rename = _parse_rename_in(parser, position, kind, relation, if_exists)
        rename.only = table.only
        return rename
    if parser.accept("set", "schema"):
        return ast.SetSchema(kind, parser.name(), relation, if_exists=if_exists, position=position)
    # NO INHERIT and NO FORCE are actions, unlike NO CYCLE.
    if kind == "sequence" and parser.type in SEQUENCE_OPTIONS and parser.ahead() not in ("inherit", "force"):
        options = parse_sequence_options(parser)
        if not options:
            raise parser.error()
        return ast.AlterSequence(relation, options, if_exists, position=position)
    if parser.type in ("no", "depends") and (parser.type == "depends" or parser.ahead() == "depends"):
        raise unsupported("DEPENDS ON EXTENSION", position=position)

    actions = parser.list_of(_parse_action, parser, kind)
    return ast.AlterTable(kind, relation, actions, if_exists, table.only, position=position)


def _accept_async(parser: Parser) -> bool:
    """Consume Aurora DSQL's ASYNC if a table name follows it. Otherwise "async" is the name of the table."""
    is_async = parser.at_async() and (
        parser.ahead() in ("IDENT", "if", "only")
        or parser.ahead(2) == "."
        or (parser.ahead(2), parser.ahead(3)) == ("validate", "constraint")  # the name is an unreserved keyword
    )
    if is_async:
        parser.advance()
    return is_async


def _parse_rename_in(
    parser: Parser, position: int, kind: ast.RelationKind, relation: ast.RelationName, if_exists: bool
) -> ast.Rename:
    """Parse `RENAME TO name`, `RENAME [COLUMN] a TO b` or `RENAME CONSTRAINT a TO b`."""
    parser.expect("rename")
    result = ast.Rename(kind, "", relation, kind, if_exists=if_exists, position=position)
    if parser.accept("to"):
        result.new_name = parser.name()
        return result
    if kind in ("index", "sequence"):
        raise parser.error()
    if parser.type == "constraint" and kind == "table":
        parser.advance()
        result.kind = "constraint"
    else:
        parser.accept("column")
        result.kind = "column"
    result.object = parser.name()
    parser.expect("to")
    result.new_name = parser.name()
    return result


def _parse_action(parser: Parser, kind: ast.RelationKind) -> ast.AlterTableAction:
    """Parse one ALTER TABLE subcommand (`alter_table_cmd` in PostgreSQL's gram.y)."""
    position = parser.position
    word = parser.type
    make = ast.AlterTableAction

    # These keywords each begin a family of actions.
    if word == "add":
        return _parse_add_action(parser, position)
    if word == "drop":
        return _parse_drop_action(parser, position)
    if word == "alter":
        return _parse_alter_action(parser, position)
    if word == "set":
        return _parse_set_action(parser, position)

    # The others are identified by their first words. Whether one suits the kind of relation is checked when it runs.
    if parser.accept("reset"):
        options = parse_relation_options(parser)
        if any(option.value is not None for option in options):
            raise SqlError("42601", "RESET must not include values for parameters")
        return make("reset options", options=options, position=position)
    if parser.accept_phrase("owner", "to"):
        return make("owner", role=parse_role(parser), position=position)
    if parser.accept_phrase("validate", "constraint"):
        return make("validate constraint", parser.name(), position=position)
    if parser.accept_phrase("cluster", "on"):
        return make("cluster on", parser.name(), position=position)
    if word in ("enable", "disable"):
        return _parse_trigger_action(parser, position)
    if parser.accept_phrase("force", "row", "level", "security"):
        return make("force row security", position=position)
    if parser.accept("no"):
        if parser.accept_phrase("force", "row", "level", "security"):
            return make("no force row security", position=position)
        parser.expect("inherit")
        return make("no inherit", relation=parser.relation(), position=position)
    if parser.accept("inherit"):
        return make("inherit", relation=parser.relation(), position=position)
    if parser.accept_phrase("replica", "identity"):
        if parser.accept_phrase("using", "index"):
            return make("replica identity", parser.name(), value="index", position=position)
        value = parser.one_of("nothing", "full", "default")
        return make("replica identity", value=value, position=position)
    if parser.accept("of"):
        start = parser.position
        return make("of", type=ast.TypeName(parser.qualified_name(), position=start), position=position)
    if parser.accept_phrase("not", "of"):
        return make("not of", position=position)
    if parser.accept_phrase("attach", "partition"):
        result = make("attach partition", relation=parser.relation(), position=position)
        if kind != "index":  # An index has no bound of its own.
            result.bound = parse_partition_bound(parser)
        return result
    if parser.accept_phrase("detach", "partition"):
        result = make("detach partition", relation=parser.relation(), position=position)
        result.value = parser.accept_any("concurrently", "finalize") or result.value
        return result
    if word == "options":
        raise unsupported("OPTIONS of a foreign table", position=position)
    raise parser.error()


def _parse_add_action(parser: Parser, position: int) -> ast.AlterTableAction:
    """Parse `ADD [COLUMN] ...` or `ADD table_constraint`."""
    parser.expect("add")
    make = ast.AlterTableAction
    if at_table_constraint(parser):
        return make("add constraint", constraint=parse_table_constraint(parser), position=position)
    parser.accept("column")
    if_not_exists = parser.if_not_exists()
    column = parse_column_definition(parser)
    return make("add column", column.name, column, if_not_exists=if_not_exists, position=position)


def _parse_drop_action(parser: Parser, position: int) -> ast.AlterTableAction:
    """Parse `DROP [COLUMN] ...` or `DROP CONSTRAINT ...`."""
    parser.expect("drop")
    make = ast.AlterTableAction
    if parser.accept("constraint"):
        result = make("drop constraint", position=position)
    else:
        parser.accept("column")
        result = make("drop column", position=position)
    result.if_exists = parser.if_exists()
    result.name = parser.name()
    result.cascade = parser.cascade()
    return result


def _parse_alter_action(parser: Parser, position: int) -> ast.AlterTableAction:
    """Parse `ALTER [COLUMN] ...` or `ALTER CONSTRAINT ...`."""
    parser.expect("alter")
    make = ast.AlterTableAction
    if parser.accept("constraint"):
        constraint = ast.Constraint("foreign key", parser.name(), position=position)
        start = parser.position
        if parser.type == "inherit" or (parser.type, parser.ahead()) == ("no", "inherit"):
            hint = "Drop the NOT NULL constraint, and add it again."
            raise unsupported("ALTER CONSTRAINT … [NO] INHERIT", position=start, hint=hint)
        parse_table_constraint_attributes(parser, constraint)
        if constraint.not_valid:
            raise SqlError("0A000", "FOREIGN KEY constraints cannot be marked NOT VALID", position=start)
        return make("alter constraint", constraint.name, constraint=constraint, position=position)

    parser.accept("column")
    if parser.type == "INTEGER":  # An expression column of an index has no name, only a number.
        number = parser.integer()
        parser.expect("set", "statistics")
        return make(
            "set statistics", None, value=str(parse_statistics_target(parser)), number=number, position=position
        )

    name = parser.name()
    if parser.type == "set":
        return _parse_alter_column_set(parser, name, position)
    if parser.accept("drop"):
        if parser.accept("default"):
            return make("drop default", name, position=position)
        if parser.accept_phrase("not", "null"):
            return make("drop not null", name, position=position)
        word = parser.one_of("expression", "identity")
        result = make("drop expression" if word == "expression" else "drop identity", name, position=position)
        result.if_exists = parser.accept_phrase("if", "exists")
        return result
    if parser.accept("add"):
        generated = parser.position
        constraint = parse_generated(parser, generated)
        if constraint.kind != "identity":
            raise parser.error()
        return make("add identity", name, constraint=constraint, position=position)
    if parser.type == "type":
        return _parse_alter_column_type(parser, name, position)
    if parser.accept("reset"):
        return make("reset column options", name, options=parse_relation_options(parser), position=position)
    if parser.type == "restart":  # The only option of an identity column that needs no SET.
        options = _parse_identity_options(parser)
        options[0].position = position
        return make("set identity", name, sequence=options, position=position)
    raise parser.error()


def _parse_alter_column_type(parser: Parser, name: str, position: int) -> ast.AlterTableAction:
    parser.expect("type")
    result = ast.AlterTableAction("alter column type", name, type=parser.type_name(), position=position)
    if parser.accept("collate"):
        result.collation = parser.qualified_name()
    if parser.accept("using"):
        result.expression = parser.expression()
    return result


def _parse_alter_column_set(parser: Parser, name: str, position: int) -> ast.AlterTableAction:
    """Parse `SET …` after `ALTER [COLUMN] name`."""
    make = ast.AlterTableAction
    following = parser.ahead()
    # In the options of an identity column, SET is repeated for each, so it is left for their parser.
    if following == "generated" or following in SEQUENCE_OPTIONS:
        return make("set identity", name, sequence=_parse_identity_options(parser), position=position)

    parser.expect("set")
    if parser.accept("default"):
        return make("set default", name, expression=parser.expression(), position=position)
    if parser.accept_phrase("not", "null"):
        return make("set not null", name, position=position)
    if parser.accept_phrase("expression", "as"):
        return make("set expression", name, expression=parser.enclosed(parser.expression), position=position)
    if parser.accept("data"):  # SET DATA TYPE
        return _parse_alter_column_type(parser, name, position)
    if parser.accept("statistics"):
        return make("set statistics", name, number=parse_statistics_target(parser), position=position)
    if parser.accept("storage"):
        # DEFAULT is reserved, so `name` would reject it.
        value = "default" if parser.accept("default") else parser.name()
        return make("set storage", name, value=value, position=position)
    if parser.accept("compression"):
        value = "default" if parser.accept("default") else parser.name()
        return make("set compression", name, value=value, position=position)
    if parser.type == "(":
        return make("set column options", name, options=parse_relation_options(parser), position=position)
    raise parser.error()


def _parse_identity_options(parser: Parser) -> list[ast.SequenceOption]:
    """Parse any number of SET GENERATED, SET sequence_option and RESTART clauses of an identity column."""
    result = []
    while parser.type in ("set", "restart"):
        position = parser.position
        if parser.accept("set") and parser.accept("generated"):
            always = parser.expect_phrase("always", "by default") == "always"
            result.append(ast.SequenceOption("generated", always, position=position))
            continue
        option = parse_sequence_option(parser)
        if option is None:
            raise parser.error()
        result.append(option)
    return result


def _parse_set_action(parser: Parser, position: int) -> ast.AlterTableAction:
    """Parse a table-level SET subcommand, such as SET LOGGED, SET TABLESPACE or `SET (options)`."""
    make = ast.AlterTableAction
    if parser.ahead() == "(":
        parser.advance()
        return make("set options", options=parse_relation_options(parser), position=position)
    if parser.accept("set", "access", "method", "default"):
        return make("set access method", value="heap", position=position)
    if parser.ahead() in ("tablespace", "access"):
        return make(parser.expect_phrase("set tablespace", "set access method"), value=parser.name(), position=position)
    return make(
        parser.expect_phrase("set logged", "set unlogged", "set without oids", "set without cluster"), position=position
    )


def _parse_trigger_action(parser: Parser, position: int) -> ast.AlterTableAction:
    """Parse ENABLE or DISABLE followed by TRIGGER, RULE or ROW LEVEL SECURITY."""
    enable = parser.one_of("enable", "disable") == "enable"
    make = ast.AlterTableAction
    if parser.accept_phrase("row", "level", "security"):
        return make("enable row security" if enable else "disable row security", position=position)
    value = ""
    if enable and parser.type in ("always", "replica"):
        value = parser.type
        parser.advance()
    if parser.accept("trigger"):
        result = make("enable trigger" if enable else "disable trigger", value=value, position=position)
        if not value and parser.type in ("all", "user"):
            result.value = parser.type
            parser.advance()
        else:
            result.name = parser.name()
        return result
    parser.expect("rule")
    return make("enable rule" if enable else "disable rule", parser.name(), value=value, position=position)
