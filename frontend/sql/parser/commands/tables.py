"""Parser for CREATE TABLE, CREATE INDEX and CREATE SEQUENCE.

ALTER TABLE also uses the productions for columns, constraints and storage options.
"""

from __future__ import annotations

from typing import Literal

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import (
    parse_definition,
    parse_index_element,
    parse_relation_options,
    parse_with_data,
)
from frontend.sql.parser.commands.session import parse_execute
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES, NEGATABLE

LIKE_PARTS = (
    "comments",
    "compression",
    "constraints",
    "defaults",
    "generated",
    "identity",
    "indexes",
    "statistics",
    "storage",
)
_ATTRIBUTES = ("deferrable", "not deferrable", "not valid", "initially deferred", "initially immediate", "no inherit")
_ENFORCEMENTS = {"ENFORCED", "NOT ENFORCED"}
CONSTRAINT_START = frozenset(("constraint", "check", "unique", "primary", "foreign"))


def parse_create_table(parser: Parser, position: int, persistence: ast.Persistence) -> ast.CreateTable:
    """Parse CREATE TABLE, starting at the keyword TABLE."""
    parser.expect("table")
    if_not_exists = parser.if_not_exists()
    result = ast.CreateTable(parser.relation(), persistence=persistence, if_not_exists=if_not_exists, position=position)

    # The columns come from a type, from a parent, from a list, or from a query.
    if parser.accept("of"):
        start = parser.position
        result.of_type = ast.TypeName(parser.qualified_name(), position=start)
        if parser.type == "(":
            result.elements = parser.enclosed_list(_parse_typed_element, parser)
    elif parser.accept_phrase("partition", "of"):
        result.partition_of = parser.relation()
        if parser.type == "(":
            result.elements = parser.enclosed_list(_parse_typed_element, parser)
        result.partition_bound = parse_partition_bound(parser)
    elif parser.type == "(":
        if _is_name_list(parser):  # A list of bare names can only belong to CREATE TABLE AS.
            result.columns = parser.names_in_parentheses()
        else:
            result.elements = [] if parser.accept("(", ")") else parser.enclosed_list(_parse_table_element, parser)
            if parser.accept("inherits"):
                result.inherits = parser.enclosed(parser.relations)
    elif parser.type not in ("using", "with", "without", "on", "tablespace", "as"):
        raise parser.error()
    else:
        _parse_table_storage(parser, result)
        return _parse_create_table_as(parser, result)

    if parser.type == "partition" and not result.columns:
        result.partition_by = _parse_partition_by(parser)
    _parse_table_storage(parser, result)
    if parser.type == "as" and not result.elements and result.of_type is None and result.partition_of is None:
        return _parse_create_table_as(parser, result)
    if result.columns:  # Names without types, and no query to supply them.
        raise parser.error()
    return result


def _is_name_list(parser: Parser) -> bool:
    """Check whether the current `(` begins a list of bare names, as in `CREATE TABLE t (a, b) AS`."""
    return parser.ahead() in COLUMN_NAMES and parser.ahead(2) in (",", ")")


def _parse_create_table_as(parser: Parser, result: ast.CreateTable) -> ast.CreateTable:
    parser.expect("as")
    if parser.type == "execute":
        result.query = parse_execute(parser)
    else:
        result.query = parser.query()
    result.with_data = parse_with_data(parser)
    return result


def _parse_table_storage(parser: Parser, result: ast.CreateTable) -> None:
    """Parse `[USING method] [WITH (...) | WITHOUT OIDS] [ON COMMIT ...] [TABLESPACE name]`."""
    if parser.accept("using"):
        result.method = parser.name()
    if parser.accept("with"):
        result.options = parse_relation_options(parser)
    elif parser.type == "without":
        parser.expect("without", "oids")
    if parser.accept_phrase("on", "commit"):
        action: Literal["drop", "delete rows", "preserve rows"] = parser.expect_phrase(
            "drop", "delete rows", "preserve rows"
        )
        result.on_commit = action
    if parser.accept("tablespace"):
        result.tablespace = parser.name()


def at_table_constraint(parser: Parser) -> bool:
    """Check whether a table constraint starts here. EXCLUDE is not reserved and may also name a column."""
    if parser.type == "not":
        return parser.ahead() == "null"
    return parser.type in CONSTRAINT_START or (parser.type == "exclude" and parser.ahead() in ("(", "using"))


def _parse_typed_element(parser: Parser) -> ast.ColumnDefinition | ast.Constraint | ast.TableLike:
    if at_table_constraint(parser):
        return parse_table_constraint(parser)
    position = parser.position
    column = ast.ColumnDefinition(parser.name(), None, position=position)
    parser.accept_phrase("with", "options")
    parse_column_constraints(parser, column)
    return column


def _parse_table_element(parser: Parser) -> ast.ColumnDefinition | ast.Constraint | ast.TableLike:
    if at_table_constraint(parser):
        return parse_table_constraint(parser)
    if parser.type == "like":
        return _parse_table_like(parser)
    return parse_column_definition(parser)


def _parse_table_like(parser: Parser) -> ast.TableLike:
    position = parser.begin("like")
    result = ast.TableLike(parser.relation(), position=position)
    included: set[str] = set()
    while parser.type in ("including", "excluding"):
        including = parser.type == "including"
        parser.advance()
        parts = {parser.one_of("all", *LIKE_PARTS)}
        if "all" in parts:
            parts = set(LIKE_PARTS)
        included = included | parts if including else included - parts
    result.including = sorted(included)
    return result


def parse_column_definition(parser: Parser) -> ast.ColumnDefinition:
    position = parser.position
    column = ast.ColumnDefinition(parser.name(), parser.type_name(), position=position)
    if parser.accept("storage"):
        column.storage = "default" if parser.accept("default") else parser.name()
    if parser.accept("compression"):
        column.compression = "default" if parser.accept("default") else parser.name()
    if parser.type == "options":
        raise unsupported("OPTIONS of a foreign table's column", position=parser.position)
    parse_column_constraints(parser, column)
    return column


def parse_column_constraints(parser: Parser, column: ast.ColumnDefinition) -> None:
    attributes: set[str] = set()  # attributes already given for the last constraint
    while True:
        position = parser.position
        if parser.accept("collate"):
            if column.collation:
                raise SqlError("42601", "multiple COLLATE clauses not allowed", position=position)
            column.collation = parser.qualified_name()
            continue
        if _parse_constraint_attribute(parser, column.constraints, attributes):
            continue
        name = parser.name() if parser.accept("constraint") else None
        constraint = _parse_column_constraint(parser, position)
        if constraint is None:
            if name is not None:
                raise parser.error()
            return
        constraint.name = name
        column.constraints.append(constraint)
        attributes.clear()


def _parse_constraint_attribute(parser: Parser, constraints: list[ast.Constraint], seen: set[str]) -> bool:
    """Parse an optional `[NOT] DEFERRABLE`, `INITIALLY ...` or `[NOT] ENFORCED` and apply it to the last constraint.

    Return whether a clause was present. `seen` holds the clauses already given for that constraint, and is updated.
    """
    position = parser.position
    if parser.accept("deferrable"):
        word = "DEFERRABLE"
    elif parser.accept("not", "deferrable"):
        word = "NOT DEFERRABLE"
    elif parser.accept("initially"):
        word = "INITIALLY " + parser.one_of("deferred", "immediate").upper()
    elif not (word := _parse_enforcement(parser)):
        return False
    last = constraints[-1] if constraints else None
    kinds = ("check", "foreign key") if word in _ENFORCEMENTS else ("primary key", "unique", "exclusion", "foreign key")
    if last is None or last.kind not in kinds:
        raise parser.failure(f"misplaced {word} clause", position)
    for pair, label in (
        ({"DEFERRABLE", "NOT DEFERRABLE"}, "DEFERRABLE/NOT DEFERRABLE"),
        ({"INITIALLY IMMEDIATE", "INITIALLY DEFERRED"}, "INITIALLY IMMEDIATE/DEFERRED"),
        (_ENFORCEMENTS, "ENFORCED/NOT ENFORCED"),
    ):
        if word in pair and seen & pair:
            raise parser.failure(f"multiple {label} clauses not allowed", position)
    seen.add(word)
    if {"NOT DEFERRABLE", "INITIALLY DEFERRED"} <= seen:
        raise parser.failure("constraint declared INITIALLY DEFERRED must be DEFERRABLE", position)
    if word == "DEFERRABLE":
        last.deferrable = True
    elif word == "INITIALLY DEFERRED":
        last.deferrable = last.initially_deferred = True
    elif word in _ENFORCEMENTS:
        last.enforced = word == "ENFORCED"
    return True


def _parse_enforcement(parser: Parser) -> str:
    """Parse an optional `[NOT] ENFORCED`, and return it in uppercase, or ""."""
    is_negated = parser.type == "not" and parser.at_word("enforced", 1) and parser.accept("not")
    return "NOT " * is_negated + "ENFORCED" if parser.accept_word("enforced") else ""


def _parse_column_constraint(parser: Parser, position: int) -> ast.Constraint | None:
    """Parse one column constraint (`ColConstraintElem` in gram.y). Return None if none follows."""
    kind = parser.type
    if parser.accept_phrase("not", "null"):
        return ast.Constraint("not null", no_inherit=parser.accept_phrase("no", "inherit"), position=position)
    if parser.accept("null"):
        return ast.Constraint("null", position=position)
    if kind in ("unique", "primary"):
        return _parse_key_constraint(parser, position, with_columns=False)
    if parser.accept("check"):
        result = ast.Constraint("check", expression=parser.enclosed(parser.expression), position=position)
        result.no_inherit = parser.accept_phrase("no", "inherit")
        return result
    if parser.accept("default"):
        return ast.Constraint("default", expression=parser.restricted_expression(), position=position)
    if kind == "generated":
        return parse_generated(parser, position)
    if kind == "references":
        return ast.Constraint("foreign key", references=_parse_references(parser, of_column=True), position=position)
    return None


def parse_generated(parser: Parser, position: int) -> ast.Constraint:
    """Parse the GENERATED clause of an identity column or a generated column."""
    parser.expect("generated")
    always = parser.expect_phrase("always", "by default") == "always"
    parser.expect("as")
    if parser.accept("identity"):
        result = ast.Constraint("identity", identity_always=always, position=position)
        if parser.accept("("):
            result.sequence = parse_sequence_options(parser)
            if not result.sequence:
                raise parser.error()
            parser.expect(")")
        return result
    parser.expect("(")
    result = ast.Constraint("generated", expression=parser.expression(), position=position)
    parser.expect(")")
    result.is_virtual = parser.accept_word("virtual", "stored") != "stored"
    if not always:
        raise SqlError("42601", "for a generated column, GENERATED ALWAYS must be specified", position=position)
    return result


def _parse_columns_and_period(parser: Parser) -> tuple[list[str], bool]:
    """Parse `(column [, ...] [, PERIOD column])`. Return (all names, whether the last is a period)."""
    parser.expect("(")
    columns, has_period = [parser.name()], False
    while not has_period and parser.accept(","):
        has_period = parser.ahead() not in (",", ")") and parser.accept_word("period") is not None
        columns.append(parser.name())
    parser.expect(")")
    return columns, has_period


def _parse_references(parser: Parser, *, of_column: bool = False) -> ast.ForeignKey:
    position = parser.begin("references")
    result = ast.ForeignKey(parser.relation(), position=position)
    if parser.type == "(" and of_column:
        result.columns = parser.names_in_parentheses()
    elif parser.type == "(":
        result.columns, result.has_period = _parse_columns_and_period(parser)
    if parser.accept("match"):
        if parser.type == "partial":
            raise SqlError("0A000", "MATCH PARTIAL not yet implemented", position=parser.position - 6)
        result.match = parser.one_of("full", "simple")
    seen: set[str] = set()
    while parser.accept("on"):
        event = parser.one_of("update", "delete")
        if event in seen:
            raise parser.error(parser.index - 1)
        seen.add(event)
        action: ast.ReferentialAction = parser.expect_phrase(
            "no action", "restrict", "cascade", "set null", "set default"
        )
        columns = parser.names_in_parentheses() if action.startswith("set") and parser.type == "(" else []
        if event == "update":
            result.on_update = action
            if columns:
                raise SqlError("0A000", f"a column list with {action.upper()} is only supported for ON DELETE actions")
        else:
            result.on_delete, result.on_delete_columns = action, columns
    return result


def _parse_key_constraint(parser: Parser, position: int, *, with_columns: bool) -> ast.Constraint:
    """Parse PRIMARY KEY or UNIQUE, as a table constraint if `with_columns` is set, else for a column."""
    if parser.accept("unique"):
        result = ast.Constraint("unique", position=position)
        if parser.accept("nulls"):
            result.nulls_distinct = not parser.accept("not")
            parser.expect("distinct")
    else:
        parser.expect("primary", "key")
        result = ast.Constraint("primary key", position=position)
    if with_columns:
        if parser.accept_phrase("using", "index"):
            result.index = parser.name()
            return result
        parser.expect("(")
        result.columns = parser.names()
        result.has_period = parser.accept("without", "overlaps")
        parser.expect(")")
        if parser.accept("include"):
            result.including = parser.names_in_parentheses()
    if parser.accept("with"):
        result.options = parse_definition(parser)
    if parser.accept_phrase("using", "index", "tablespace"):
        result.tablespace = parser.name()
    return result


def parse_table_constraint(parser: Parser) -> ast.Constraint:
    position = parser.position
    name = parser.name() if parser.accept("constraint") else None
    kind = parser.type
    if parser.accept("check"):
        result = ast.Constraint("check", expression=parser.enclosed(parser.expression), position=position)
    elif kind in ("unique", "primary"):
        result = _parse_key_constraint(parser, position, with_columns=True)
    elif parser.accept("not", "null"):
        result = ast.Constraint("not null", columns=[parser.name()], position=position)
    elif kind == "exclude":
        result = _parse_exclusion(parser, position)
    elif kind == "foreign":
        parser.expect("foreign", "key")
        result = ast.Constraint("foreign key", position=position)
        result.columns, result.has_period = _parse_columns_and_period(parser)
        result.references = _parse_references(parser)
    else:
        raise parser.error()
    result.name = name
    parse_table_constraint_attributes(parser, result)
    return result


def _parse_exclusion(parser: Parser, position: int) -> ast.Constraint:
    parser.expect("exclude")
    result = ast.Constraint("exclusion", position=position)
    if parser.accept("using"):
        result.exclusion_method = parser.name()
    parser.expect("(")
    while True:
        result.exclusion_elements.append(parse_index_element(parser))
        parser.expect("with")
        explicit = parser.accept("operator")
        result.exclusion_operators.append(parser.enclosed(parser.operator_name) if explicit else parser.operator_name())
        if not parser.accept(","):
            break
    parser.expect(")")
    if parser.accept("include"):
        result.including = parser.names_in_parentheses()
    if parser.accept("with"):
        result.options = parse_definition(parser)
    if parser.accept_phrase("using", "index", "tablespace"):
        result.tablespace = parser.name()
    if parser.accept("where"):
        result.where = parser.enclosed(parser.expression)
    return result


def parse_table_constraint_attributes(parser: Parser, result: ast.Constraint) -> None:
    """Parse DEFERRABLE, INITIALLY, NOT VALID, NO INHERIT and ENFORCED (`ConstraintAttributeSpec` in gram.y).

    As in PostgreSQL, raise 42601 if they conflict and 0A000 if one does not apply to this kind of constraint.
    """
    label = "EXCLUDE" if result.kind == "exclusion" else result.kind.upper()
    start = parser.position
    seen: set[str] = set()
    while True:
        position = parser.position
        if parser.type == "not" and parser.ahead() in NEGATABLE:
            raise parser.error()
        if (attribute := _parse_enforcement(parser) or parser.phrase(_ATTRIBUTES)) is None:
            break
        seen.add(attribute.upper())
        opposites = {"DEFERRABLE", "NOT DEFERRABLE"}, {"INITIALLY DEFERRED", "INITIALLY IMMEDIATE"}, _ENFORCEMENTS
        if any(pair <= seen for pair in opposites):
            raise parser.failure("conflicting constraint properties", position)
        if {"NOT DEFERRABLE", "INITIALLY DEFERRED"} <= seen:
            raise parser.failure("constraint declared INITIALLY DEFERRED must be DEFERRABLE", position)
    if seen & {"DEFERRABLE", "INITIALLY DEFERRED"}:
        if result.kind in ("check", "not null"):
            raise SqlError("0A000", f"{label} constraints cannot be marked DEFERRABLE", position=start)
        result.deferrable = True
    result.initially_deferred = "INITIALLY DEFERRED" in seen
    if "NOT VALID" in seen:
        if result.kind not in ("check", "foreign key", "not null"):
            raise SqlError("0A000", f"{label} constraints cannot be marked NOT VALID", position=start)
        result.not_valid = True
    if "NO INHERIT" in seen:
        if result.kind not in ("check", "not null"):
            raise SqlError("0A000", f"{label} constraints cannot be marked NO INHERIT", position=start)
        result.no_inherit = True
    for word in seen & _ENFORCEMENTS:
        if result.kind not in ("check", "foreign key"):
            raise SqlError("0A000", f"{label} constraints cannot be marked {word}", position=start)
        result.enforced, result.keeps_timing = word == "ENFORCED", len(seen) == 1


def _parse_partition_by(parser: Parser) -> ast.PartitionBy:
    position = parser.begin("partition", "by")
    return ast.PartitionBy(parser.name(), parser.enclosed_list(_parse_partition_element, parser), position=position)


def parse_key_expression(parser: Parser) -> ast.Expression:
    """Parse a column name, a function call, or an expression in parentheses."""
    position = parser.position
    if parser.type == "(":
        return parser.enclosed(parser.expression)
    if parser.type in COLUMN_NAMES and parser.ahead() not in ("(", "."):
        return ast.ColumnReference([parser.name()], position=position)
    return parser.function_without_window()


def _parse_partition_element(parser: Parser) -> ast.PartitionElement:
    position = parser.position
    result = ast.PartitionElement(parse_key_expression(parser), position=position)
    if parser.accept("collate"):
        result.collation = parser.qualified_name()
    if parser.accept("using") or parser.type in COLUMN_NAMES:
        result.opclass = parser.qualified_name()
    return result


def parse_partition_bound(parser: Parser) -> ast.PartitionBound:
    position = parser.position
    if parser.accept("default"):
        return ast.PartitionBound("default", position=position)
    parser.expect("for", "values")
    if parser.accept("in"):
        result = ast.PartitionBound("in", parser.enclosed(parser.expressions), position=position)
    elif parser.accept("from"):
        result = ast.PartitionBound("range", parser.enclosed(parser.expressions), position=position)
        parser.expect("to")
        result.to_values = parser.enclosed(parser.expressions)
    else:
        parser.expect("with", "(")
        result = ast.PartitionBound("hash", position=position)
        while True:
            start = parser.position
            word = parser.non_reserved_word()
            result.options.append(ast.Option(word, str(parser.integer()), position=start))
            if not parser.accept(","):
                break
        parser.expect(")")
    return result


def parse_create_sequence(parser: Parser, position: int, persistence: ast.Persistence) -> ast.CreateSequence:
    """Parse CREATE SEQUENCE, starting at the keyword SEQUENCE."""
    parser.expect("sequence")
    if_not_exists = parser.if_not_exists()
    result = ast.CreateSequence(parser.relation(), position=position)
    result.options = parse_sequence_options(parser)
    result.if_not_exists = if_not_exists
    result.persistence = persistence
    return result


def parse_sequence_options(parser: Parser) -> list[ast.SequenceOption]:
    result = []
    while (option := parse_sequence_option(parser)) is not None:
        result.append(option)
    return result


def parse_sequence_option(parser: Parser) -> ast.SequenceOption | None:
    """Parse one option of a sequence or identity column. Return None if no option follows."""
    position = parser.position
    option = ast.SequenceOption(parser.type, position=position)  # Most options are named by their first keyword.
    if parser.accept("as"):
        option.value = parser.simple_type()
    elif parser.accept_any("cache", "maxvalue", "minvalue"):
        option.value = parser.whole_number()
    elif parser.accept("cycle"):
        option.value = True
    elif parser.accept("no"):
        option.name = parser.one_of("cycle", "minvalue", "maxvalue")
        option.value = False if option.name == "cycle" else None  # None selects the default limit.
    elif parser.accept("increment"):
        parser.accept("by")
        option.value = parser.whole_number()
    elif parser.accept_phrase("owned", "by"):
        option.name = "owned by"
        option.value = parser.qualified_name()
    elif parser.accept("sequence", "name"):  # Only for identity columns, as pg_dump writes them.
        option.name = "sequence name"
        option.value = parser.relation()
    elif parser.accept("start"):
        parser.accept("with")
        option.value = parser.whole_number()
    elif parser.accept("restart"):  # The value is optional.
        if parser.accept("with") or parser.type in ("INTEGER", "DECIMAL", "+", "-"):
            option.value = parser.whole_number()
    elif not parser.accept_any("logged", "unlogged"):
        return None
    return option


@production("create index, create unique")
def parse_create_index(parser: Parser) -> ast.CreateIndex:
    """Parse CREATE INDEX."""
    position = parser.begin("create")
    unique = parser.accept("unique")
    parser.expect("index")
    concurrently = parser.accept("concurrently")
    asynchronous = not concurrently and parser.at_async()
    if asynchronous:
        parser.advance()
    if_not_exists = parser.if_not_exists()
    name = parser.name() if if_not_exists or parser.type != "on" else None
    parser.expect("on")
    table = parser.table_item_bare()
    result = ast.CreateIndex(table.relation, [], name, unique, concurrently, asynchronous, position=position)
    result.only = table.only
    result.if_not_exists = if_not_exists
    if parser.accept("using") and (method := parser.name()) != "btree_index":  # This is DSQL's name for the default.
        result.method = method
    result.elements = parser.enclosed_list(parse_index_element, parser)
    if parser.accept("include"):
        result.including = parser.enclosed_list(parse_index_element, parser)
    if parser.accept("nulls"):
        result.nulls_distinct = not parser.accept("not")
        parser.expect("distinct")
    if parser.accept("with"):
        result.options = parse_relation_options(parser)
    if parser.accept("tablespace"):
        result.tablespace = parser.name()
    if parser.accept("where"):
        result.where = parser.expression()
    return result
