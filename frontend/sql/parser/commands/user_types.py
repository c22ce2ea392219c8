"""Parser for user-defined types: CREATE TYPE, ALTER TYPE, CREATE DOMAIN and ALTER DOMAIN."""

from __future__ import annotations

from frontend.errors import unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_alter_named
from frontend.sql.parser.commands.tables import parse_column_constraints
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


@production("create type")
def parse_create_type(parser: Parser) -> ast.Statement:
    """Parse CREATE TYPE."""
    position = parser.begin("create", "type")
    names = parser.qualified_name()
    if parser.type in ("(", ";", "EOF"):  # a base type or a shell type
        parser.skip_statement()
        return ast.UnsupportedStatement("CREATE TYPE of this kind", position=position)
    parser.expect("as")
    if parser.type == "(":
        attributes = [] if parser.accept("(", ")") else parser.enclosed_list(_parse_attribute, parser)
        return ast.CreateComposite(names, attributes, position=position)
    if parser.accept("enum"):
        labels = [] if parser.accept("(", ")") else parser.enclosed_list(parser.string)
        return ast.CreateEnum(names, labels, position=position)
    parser.expect("range")
    return ast.CreateRange(names, parser.enclosed_list(_parse_range_option, parser), position=position)


def _parse_range_option(parser: Parser) -> ast.RangeOption:
    """Parse one `name = value` option of a range type."""
    position = parser.position
    name = parser.label()
    parser.expect("=")
    if parser.type in ("STRING", "INTEGER", "DECIMAL"):
        value = ast.TypeName([parser.values[parser.index]], position=position)
        parser.advance()
    else:
        value = parser.type_name()
    return ast.RangeOption(name, value, position=position)


def _parse_attribute(parser: Parser) -> ast.ColumnDefinition:
    """Parse an attribute of a composite type, `name type [COLLATE collation]`."""
    position = parser.position
    result = ast.ColumnDefinition(parser.name(), parser.type_name(), position=position)
    if parser.accept("collate"):
        result.collation = parser.qualified_name()
    return result


def _parse_attribute_action(parser: Parser) -> ast.AttributeAction:
    """Parse ADD, DROP or ALTER ATTRIBUTE."""
    position = parser.position
    verb = parser.one_of("add", "drop", "alter")
    parser.expect("attribute")
    if verb == "add":
        definition = _parse_attribute(parser)
        result = ast.AttributeAction("add", definition.name, definition, position=position)
    elif verb == "drop":
        if_exists = parser.if_exists()
        result = ast.AttributeAction("drop", parser.name(), if_exists=if_exists, position=position)
    else:
        name = parser.name()
        parser.accept_phrase("set", "data")
        parser.expect("type")
        definition = ast.ColumnDefinition(name, parser.type_name(), position=position)
        if parser.accept("collate"):
            definition.collation = parser.qualified_name()
        result = ast.AttributeAction("alter", name, definition, position=position)
    result.cascade = parser.cascade()
    return result


@production("create domain")
def parse_create_domain(parser: Parser) -> ast.Statement:
    """Parse CREATE DOMAIN."""
    position = parser.begin("create", "domain")
    names = parser.qualified_name()
    parser.accept("as")
    type_name = parser.type_name()
    column = ast.ColumnDefinition("", type_name, position=position)
    parse_column_constraints(parser, column)
    return ast.CreateDomain(names, type_name, column.constraints, column.collation, position=position)


@production("alter domain")
def parse_alter_domain(parser: Parser) -> ast.Statement:
    """Parse ALTER DOMAIN."""
    position = parser.begin("alter", "domain")
    names = parser.qualified_name()
    result = ast.AlterDomain(names, "drop default", position=position)
    if parser.accept("set", "schema"):
        return ast.SetSchema("domain", parser.name(), names=names, position=position)
    if parser.type in ("set", "drop"):
        result.action = parser.expect_phrase(
            "set not null", "set default", "drop not null", "drop default", "drop constraint"
        )
        if result.action == "set default":
            result.expression = parser.expression()
        elif result.action == "drop constraint":
            result.if_exists = parser.if_exists()
            result.constraint_name = parser.name()
            result.cascade = parser.cascade()
    elif parser.accept("add"):
        result.action, result.constraint = "add constraint", _parse_domain_constraint(parser)
        if result.constraint.kind == "not null":
            result.action = "set not null"
    elif parser.accept_phrase("validate", "constraint"):
        result.action, result.constraint_name = "validate constraint", parser.name()
    elif parser.accept("rename", "constraint"):
        result.action, result.constraint_name = "rename constraint", parser.name()
        parser.expect("to")
        result.new_name = parser.name()
    else:
        return parse_alter_named(parser, "domain", names, position)
    return result


def _parse_domain_constraint(parser: Parser) -> ast.Constraint:
    """Parse `[CONSTRAINT name] CHECK (...) [NOT VALID]` or `[CONSTRAINT name] NOT NULL`."""
    position = parser.position
    name = parser.name() if parser.accept("constraint") else None
    if parser.accept("not", "null"):
        return ast.Constraint("not null", name, position=position)
    parser.expect("check", "(")
    result = ast.Constraint("check", name, expression=parser.expression(), position=position)
    parser.expect(")")
    if parser.at_word("enforced") or (parser.type == "not" and parser.at_word("enforced", 1)):
        raise unsupported("[NOT] ENFORCED for a constraint of a domain", position=parser.position)
    result.not_valid = parser.accept_phrase("not", "valid")
    return result


@production("alter type")
def parse_alter_type(parser: Parser) -> ast.Statement:
    """Parse ALTER TYPE."""
    position = parser.begin("alter", "type")
    names = parser.qualified_name()
    if parser.accept("add", "value"):
        result = ast.AlterEnum(names, position=position)
        result.if_not_exists = parser.if_not_exists()
        result.label = parser.string()
        if parser.type in ("before", "after"):
            result.place = parser.one_of("before", "after")
            result.neighbor = parser.string()
        return result
    if parser.accept("drop", "value"):
        raise unsupported("ALTER TYPE … DROP VALUE", position=position)
    if parser.type in ("add", "drop", "alter"):
        actions = parser.list_of(_parse_attribute_action, parser)
        return ast.AlterComposite(names, actions, position=position)
    if parser.accept("rename", "attribute"):
        action = ast.AttributeAction("rename", parser.name(), position=parser.position)
        parser.expect("to")
        action.new_name = parser.name()
        parser.cascade()
        return ast.AlterComposite(names, [action], position=position)
    if parser.accept("rename", "value"):
        old = parser.string()
        parser.expect("to")
        return ast.AlterEnum(names, parser.string(), renamed=old, position=position)
    if parser.accept("set", "schema"):
        return ast.SetSchema("type", parser.name(), names=names, position=position)
    if parser.type == "owner" or (parser.type == "rename" and parser.ahead() == "to"):
        return parse_alter_named(parser, "type", names, position)
    parser.skip_statement()
    return ast.UnsupportedStatement("ALTER TYPE of this kind", position=position)
