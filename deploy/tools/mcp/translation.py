"""The tool `translate`. sqlglot does the work; the rest is what it leaves in CREATE TABLE that PostgreSQL lacks."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from typing import Annotated, Literal

import sqlglot
from pydantic import Field
from sqlglot import exp
from sqlglot.dialects.dialect import Dialect
from sqlglot.errors import ErrorLevel, ParseError, SqlglotError
from sqlglot.tokenizer_core import TokenType

from deploy.tools.mcp.database import OWN_MARK, Call, Failure, Session, StatementError
from deploy.tools.mcp.queries import Sql

logging.getLogger("sqlglot").setLevel(logging.ERROR)  # its warnings are reported in the result

_MYSQL_TYPES = {
    "TINYINT": "smallint", "UTINYINT": "smallint", "SMALLINT": "smallint", "YEAR": "smallint", "USMALLINT": "int",
    "MEDIUMINT": "int", "UMEDIUMINT": "int", "INT": "int", "UINT": "bigint", "BIGINT": "bigint",
    "UBIGINT": "bigint", "DOUBLE": "double precision", "UDOUBLE": "double precision", "FLOAT": "real",
    "ENUM": "text", "BINARY": "bytea", "VARBINARY": "bytea",
}  # fmt: skip
_SQLITE_TYPES = {"INT": "bigint", "FLOAT": "double precision"}
_TYPES = {"mysql": _MYSQL_TYPES, "sqlite": _SQLITE_TYPES}
"""Column types by sqlglot's names. BIGINT UNSIGNED is nearly always a key, so it stays an integer and loses range."""

_DROPPED = (exp.CharacterSetColumnConstraint, exp.CollateColumnConstraint, exp.OnUpdateColumnConstraint)

_SQLITE_CLOCKS = {
    "datetime": "{}", "date": "CAST({} AS date)", "time": "CAST({} AS time)",
    "unixepoch": "CAST(extract(epoch FROM {}) AS bigint)",
}  # fmt: skip
_SQLITE_CLOCK_CALL = re.compile(r"(datetime|date|time|unixepoch)\((?:(?:'now'|current_timestamp)((?:, '[^']*')*))?\)")

_UNIQUE_KEYS = """
    SELECT indexrelid, attname, attnum = ANY (indkey), indexprs IS NULL AND indpred IS NULL AND indnatts = indnkeyatts
    FROM pg_catalog.pg_index JOIN pg_catalog.pg_attribute ON attrelid = indrelid
    WHERE indrelid = pg_catalog.to_regclass($1) AND indisunique AND attnum > 0 AND NOT attisdropped
      AND attgenerated = '' ORDER BY attnum"""


def translate(
    call: Call,
    sql: Annotated[Sql, Field(description="Statements in the source dialect, separated by semicolons.")],
    dialect: Literal["mysql", "sqlite"],
) -> dict[str, object]:
    """Translate MySQL or SQLite statements to Boreal's SQL, and check that Boreal accepts them. Changes nothing.

    DDL is checked by running it in a transaction that is rolled back, so later statements can use its tables. Other
    statements are checked without running. `lost` lists what has no equivalent, and `error` what must be rewritten.
    """
    results = []
    with call.session("rollback") as session:
        checker = _Checker(session)
        for number, source in enumerate(_split(sql, dialect), 1):
            lost: list[str] = []
            result: dict[str, object] = {"statement": number}
            try:
                tree, names = _parse(source, dialect)
                _replace_upsert(session, tree, lost)
                result |= {"parameters": names} if names else {}
                result["sql"] = texts = _translated(tree, dialect, lost)
                checker.check(texts, is_ddl=not isinstance(tree, exp.Query | exp.DML))
            except (SqlglotError, RecursionError) as error:
                found = error.errors if isinstance(error, ParseError) else None
                message = f"{found[0]['description']}, at {found[0]['highlight']}" if found else str(error)
                result |= {"source": source, "error": {"message": message}}
            except StatementError as error:
                result["error"] = error.facts
            results.append(result | ({"lost": lost} if lost else {}))
    failed = sum("error" in each for each in results)
    call.notes.append(
        f"Boreal accepts {len(results) - failed} of {len(results)} statements. Results can still differ: for example, "
        "text comparisons and LIKE are case-sensitive, and values must have their column's type."
    )
    return {"statements": results}


class _Checker:
    """Checks statements in one transaction, in which the DDL that was accepted stays in effect."""

    def __init__(self, session: Session) -> None:
        self._session = session
        session.value("BEGIN")

    def check(self, texts: list[str], *, is_ddl: bool) -> None:
        """Raise StatementError unless the node accepts all of the statements."""
        session = self._session
        session.value("SAVEPOINT checked")
        try:
            for text in texts:
                (session.run if is_ddl else session.prepare)(OWN_MARK + text)
        except StatementError:
            session.value("ROLLBACK TO checked")
            raise


def _split(sql: str, dialect: str) -> Iterator[str]:
    try:
        tokens = sqlglot.tokenize(sql, read=dialect)
    except SqlglotError as error:
        raise Failure("The text has an unclosed quote or comment.", message=str(error)) from None
    start, is_empty = 0, True
    for token in tokens:
        if token.token_type == TokenType.SEMICOLON:
            if not is_empty:
                yield sql[start : token.start].strip()
            start = token.end + 1
        is_empty = token.token_type == TokenType.SEMICOLON
    if not is_empty:
        yield sql[start:].strip()


def _parse(source: str, dialect: str) -> tuple[exp.Expr, list[str]]:
    """Parse a statement, with its parameters numbered in the order of the text. Also return their names, if any."""
    # A tree does not keep the order of its question marks, so each gets a name first.
    for token in reversed(sqlglot.tokenize(source, read=dialect)):
        if token.token_type == TokenType.PLACEHOLDER:
            source = f"{source[: token.start]} :_{token.start}{source[token.end + 1 :]}"
    tree = sqlglot.parse_one(source, read=dialect)
    if isinstance(tree, exp.Command) and not _is_upsert(tree):
        raise ParseError("sqlglot does not know this statement")
    placeholders = list(tree.find_all(exp.Placeholder))
    used = {each.name for each in placeholders}
    names = dict.fromkeys(name for name in re.findall(r":(\w+)", source) if name in used)
    numbers = {name: number for number, name in enumerate(names, 1)}
    for each in placeholders:
        if each.name not in numbers:
            raise ParseError("a parameter must be written as ? or :name")
        each.replace(exp.Parameter(this=exp.Literal.number(numbers[each.name])))
    return tree, [] if all(name.startswith("_") for name in numbers) else list(numbers)


def _is_upsert(tree: exp.Expr) -> bool:
    """Check for REPLACE and ON DUPLICATE KEY UPDATE, which do not name the unique key that ON CONFLICT needs."""
    verb = tree.this if isinstance(tree, exp.Command) else tree.args.get("alternative")
    return str(verb).upper() == "REPLACE" or any(each.args.get("duplicate") for each in tree.find_all(exp.OnConflict))


def _replace_upsert(session: Session, tree: exp.Expr, lost: list[str]) -> None:
    """Give INSERT OR REPLACE an ON CONFLICT clause if its table has one unique key. Raise for other upserts."""
    if not _is_upsert(tree):
        return
    table = tree.this.find(exp.Table) if tree.args.get("alternative") else None
    rows = session.run(OWN_MARK + _UNIQUE_KEYS, [table.sql("postgres").lower()]).rows if table else []
    if len({index for index, *_ in rows}) != 1 or rows[0][3] != "t":
        raise ParseError("rewrite this as INSERT … ON CONFLICT (key) DO UPDATE SET column = excluded.column")
    columns = [(exp.column(name or ""), is_key == "t") for _, name, is_key, _ in rows]
    # Columns that the statement omits are assigned too, because REPLACE gives them their defaults.
    assigned = [column for column, is_key in columns if not is_key]
    conflict = exp.OnConflict(
        conflict_keys=[column for column, is_key in columns if is_key],
        action=exp.var("DO UPDATE" if assigned else "DO NOTHING"),
        expressions=[column.eq(exp.column(column.name, "excluded")) for column in assigned],
    )
    tree.set("alternative", None)
    tree.set("conflict", conflict)
    lost.append("REPLACE: the old row is updated and not deleted, so ON DELETE actions do not run")


def _sqlite_clock(node: exp.Expr) -> exp.Expr:
    """Return the equivalent of an SQLite expression for the current time, which is in UTC. Return others unchanged."""
    if not isinstance(node, exp.Func):
        return node
    text = re.sub(r"^current_(date|time)(stamp)?$", r"\1\2()", node.sql("sqlite", comments=False).lower())
    text = text.replace("timestamp()", "datetime()").replace("strftime('%s', ", "unixepoch(")
    if (found := _SQLITE_CLOCK_CALL.fullmatch(text)) is None:
        if re.match(r"strftime\('[^']*', 'now'", text):  # sqlglot's 'now'::timestamp is a constant in a DEFAULT
            raise ParseError("rewrite strftime(…, 'now') with to_char(now(), …)")
        return node
    modifiers = re.findall("'([^']*)'", found[2] or "")
    clock = "date_trunc('second', LOCALTIMESTAMP)"
    if "localtime" not in modifiers:
        clock = "date_trunc('second', now() AT TIME ZONE 'UTC')"
    for modifier in modifiers:
        if re.fullmatch(r"[+-]?[\d.]+ (second|minute|hour|day|month|year)s?", modifier):
            clock = f"({clock} + INTERVAL '{modifier}')"
        elif re.fullmatch("start of (day|month|year)", modifier):
            clock = f"date_trunc('{modifier.split()[-1]}', {clock})"
        elif modifier != "localtime":
            raise ParseError(f"rewrite the date modifier '{modifier}'")
    return sqlglot.parse_one(_SQLITE_CLOCKS[found[1]].format(clock), read="postgres")


def _translated(tree: exp.Expr, dialect: str, lost: list[str]) -> list[str]:
    """Return the statements that replace one statement, and add what they leave out to `lost`."""
    if isinstance(tree, exp.Transaction | exp.Commit | exp.Rollback):  # `execute` makes its own transaction
        lost.append(tree.sql(dialect))
        return []
    if dialect == "sqlite":
        tree = tree.transform(_sqlite_clock)
    for identifier in tree.find_all(exp.Identifier):
        # Column names are case-insensitive in both dialects even in quotes, which they would not be here.
        identifier.set("this", identifier.name.lower())
    if isinstance(tree, exp.Insert) and (
        tree.args.get("ignore") or str(tree.args.get("alternative")).upper() == "IGNORE"
    ):
        tree.args |= {"ignore": None, "alternative": None}
        tree.set("conflict", exp.OnConflict(action=exp.var("DO NOTHING")))
    is_table = isinstance(tree, exp.Create) and isinstance(tree.this, exp.Schema) and tree.kind == "TABLE"
    for part in list(tree.this.expressions) if is_table else ():
        if isinstance(part, exp.Identifier):  # a column with only a name
            part.replace(exp.ColumnDef(this=part.copy()))
    for column in list(tree.find_all(exp.ColumnDef)):
        _adapt_column(column, dialect, lost)
    trees = [tree]
    if isinstance(tree, exp.Create) and is_table:
        trees += _adapt_table(tree, dialect, lost)
    texts = []
    for each in trees:
        generator = Dialect.get_or_raise("postgres").generator(unsupported_level=ErrorLevel.IGNORE, comments=False)
        text = generator.generate(each)
        is_index = isinstance(each, exp.Create) and each.kind == "INDEX"
        texts.append(text.replace("INDEX ", "INDEX ASYNC ", 1) if is_index else text)  # which every profile accepts
        lost += generator.unsupported_messages
    return texts


def _adapt_column(column: exp.ColumnDef, dialect: str, lost: list[str]) -> None:
    kind = column.kind
    if kind is None:
        lost.append(f"{column.name}: values of any type")
        column.set("kind", exp.DataType.build("text"))
        return
    if kind.this.name == "ENUM":
        labels = exp.In(this=exp.column(column.this.copy()), expressions=[each.copy() for each in kind.expressions])
        column.append("constraints", exp.ColumnConstraint(kind=exp.CheckColumnConstraint(this=labels)))
    is_row_id = dialect == "sqlite" and kind.is_type("int") and column.find(exp.PrimaryKeyColumnConstraint)
    counter = column.find(exp.AutoIncrementColumnConstraint)
    replacement = _TYPES[dialect].get(kind.this.name)
    if counter is not None or is_row_id:
        replacement = "bigint"
        identity = exp.var("GENERATED BY DEFAULT AS IDENTITY (CACHE 1)")  # this form is also valid in DSQL
        if counter is None:
            column.append("constraints", exp.ColumnConstraint(kind=identity))
        else:
            counter.replace(identity)
    if replacement is not None:
        if kind.this.name.startswith("U"):
            lost.append(f"{column.name}: UNSIGNED")
        column.set("kind", exp.DataType.build(replacement, dialect="postgres"))
    for constraint in list(column.constraints):
        if isinstance(constraint.args.get("kind"), _DROPPED):
            lost.append(f"{column.name}: {constraint.pop().sql(dialect)}")


def _adapt_table(create: exp.Create, dialect: str, lost: list[str]) -> list[exp.Expr]:
    """Remove the table options and inline indexes of a CREATE TABLE, and return statements that create the indexes."""
    for option in list(create.args["properties"].expressions) if create.args.get("properties") else ():
        if not isinstance(option, exp.TemporaryProperty | exp.LikeProperty):
            lost.append(option.pop().sql(dialect))
    for prefix in list(create.find_all(exp.ColumnPrefix)):
        lost.append(f"the key prefix {prefix.sql(dialect)}")
        prefix.replace(exp.column(prefix.this))
    for unique in create.find_all(exp.UniqueColumnConstraint):
        if isinstance(unique.this, exp.Schema):
            unique.this.set("this", None)  # index names need to be unique only within a table in MySQL
    indexes: list[exp.Expr] = []
    for key in list(create.find_all(exp.IndexColumnConstraint)):
        if key.pop().args.get("kind"):
            lost.append(key.sql(dialect))
        else:
            index = exp.Index(table=create.this.this.copy(), params=exp.IndexParameters(columns=key.expressions))
            indexes.append(exp.Create(this=index, kind="INDEX"))
    return indexes
