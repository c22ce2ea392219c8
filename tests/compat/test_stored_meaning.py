"""Storing an expression or a query does not change its result.

Method: run the scripts in sql/. Store each query as a view, and each expression of a simple query as a policy. The
view, and the texts that a dump would have, must give the rows of the original. They must still do so after a table of
the query has gained columns, or its columns have been renamed, with names that the query already uses.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from itertools import islice, product
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.pq import TransactionStatus

from frontend.builtin.keywords import quote_identifier
from frontend.errors import SqlError
from frontend.sql.deparse.layout import LayoutDeparser
from frontend.sql.deparse.statements import Deparser, deparse_expression
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse
from tests.compat.differential import Side, parse_script
from tests.compat.test_sql import SCRIPTS
from tests.server import Server
from tests.tiers import FUZZ

pytestmark = pytest.mark.slow

Connection = psycopg.Connection[Any]
SLICE = ("stored_forms",)
_SKIPPED = re.compile(
    r"\bpg_(?!typeof|input)|information_schema|\b(xmax|ctid)\b|random|current_query|\bINTO\b", re.IGNORECASE
)
"""Queries that see the probe, vary, or have system columns, which a policy cannot use."""
_STATE = "SELECT current_user, current_setting('search_path'), current_setting('restrict_nonsystem_relation_kind')"
RENAMES_MAX = 4
_COLUMNS = """SELECT attname FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid = to_regclass(%s) AND relkind IN ('r', 'p') AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_TEXT_BODIES = "SELECT 1 FROM pg_proc WHERE proname = ANY (%s) AND oid >= 16384 AND prosrc <> ''"
"""The routines whose bodies are strings, which do not follow renames."""
_CANNOT_BE_STORED = ("42803", "42P20", "0A000", "42809", "42P16", "42701")
"""Aggregates, window functions and sets in a policy, a policy on a view, and pseudo-types or equal names in a view."""


@pytest.fixture(scope="module")
def boreal() -> Iterator[Server]:
    """Yield a node of this module's own, because the scripts leave objects that the oracle would not have."""
    with Server() as server:
        yield server


def _rows(connection: Connection, sql: str) -> list[str] | str:
    """Return the sorted rows of a query as text, or its error."""
    try:
        with connection.transaction(force_rollback=True):
            return sorted([row for (row,) in connection.execute(f"SELECT ROW(q.*)::text FROM ({sql}\n) q".encode())])
    except psycopg.Error as error:
        return f"{error.sqlstate} {error}"


def _probes(sql: str) -> Iterator[tuple[str, str, str]]:
    """Yield (query, DDL that stores it, query for the texts of equivalent queries)."""
    view = f"CREATE VIEW probe AS SELECT ROW(q.*)::text FROM ({sql}\n) q"
    yield view.partition(" AS ")[2], view, "VALUES ('TABLE probe'), (rtrim(pg_get_viewdef('probe'), ';'))"
    node = parse(sql)[0].statement
    assert isinstance(node, ast.Select)
    tables = [item.relation.name for item in node.from_ if isinstance(item, ast.TableItem)] or ["one_row"]
    for target in node.targets:
        value = f"({deparse_expression(target.expression)})::text"
        yield (
            f"SELECT {value} FROM {tables[0]}",
            f"CREATE POLICY probe ON {tables[0]} USING (is_set({value}))",
            f"""SELECT format('SELECT %s FROM {tables[0]}', substring(qual, '(?s)is_set(.*)'))
                FROM pg_policies WHERE policyname = 'probe'""",
        )


def _differences(connection: Connection, sql: str) -> Iterator[str]:
    """Yield a description of the difference for each comparison, or "" if there is none."""
    for query, ddl, stored in _probes(sql):
        with connection.transaction(force_rollback=True):
            expected = _rows(connection, query)
            if isinstance(expected, str) or expected != _rows(connection, query):
                continue
            try:
                connection.execute(ddl.encode())
            except psycopg.Error as error:
                if error.sqlstate not in _CANNOT_BE_STORED:
                    yield f"{ddl}\n  {error.sqlstate} {error}"
                continue
            for change in ["", *_changes(connection, query)]:
                with connection.transaction(force_rollback=True):
                    try:
                        connection.execute(change.encode())
                    except psycopg.Error as error:
                        if "its meaning" in str(error) or error.sqlstate == "XX000":
                            yield f"{ddl}\n  {change}\n  {error}"
                        continue
                    for (text,) in connection.execute(stored.encode()).fetchall():
                        found = _rows(connection, text)
                        report = f"{query}\n  {change}\n  {text}\n  {expected!s:.200}\n  {found!s:.200}"
                        yield "" if found == expected else report


def _changes(connection: Connection, sql: str) -> Iterator[str]:
    """Yield DDL that must not affect a stored query. Tables that are also used as row types are left alone."""
    nodes = list(ast.nodes(parse(sql)[0].statement))
    columns = [node for node in nodes if isinstance(node, ast.ColumnReference) and node.names]
    lists = [node.elements for node in nodes if isinstance(node, ast.Row)]
    lists += [row for node in nodes if isinstance(node, ast.Select) for row in node.values or ()]
    lists += [[node.expression] for node in nodes if isinstance(node, ast.Target)]
    expanded = {id(node) for each in lists for node in each}
    names = {node.names[-1] for node in columns if not (node.star and id(node) in expanded)}
    rows = names | {node.names[-1] for node in nodes if isinstance(node, ast.TypeName)}
    items = [node for node in nodes if isinstance(node, ast.TableItem)]
    typed = {item.relation.name for item in items if {item.relation.name, item.alias and item.alias.name} & rows}
    calls = [node.names[-1] for node in nodes if isinstance(node, ast.FunctionCall)]
    if connection.execute(_TEXT_BODIES, [calls]).fetchall():
        return
    for table in map(quote_identifier, sorted({item.relation.name for item in items} - typed - {"one_row"})):
        own = [name for (name,) in connection.execute(_COLUMNS, [table])]
        new = [*map(quote_identifier, sorted(names - {*own, "tableoid", "xmin"})), "added"]
        if own:
            yield f"ALTER TABLE {table} " + ", ".join([f"ADD {name} int" for name in new])
        for old, name in islice(product([each for each in own if each in names], new), RENAMES_MAX):
            yield f"ALTER TABLE {table} RENAME {quote_identifier(old)} TO {name}"


@pytest.mark.fuzz
@pytest.mark.long
@pytest.mark.parametrize("script", [each for each in SCRIPTS if FUZZ or each.stem in SLICE], ids=lambda path: path.stem)
def test_script(boreal: Server, script: Path) -> None:
    found: list[str] = []
    with closing(Side(boreal.dsn, script.stem, "simple")) as side:
        side.connection("one")
        (connection,) = side.connections.values()
        connection.prepare_threshold = None
        connection.execute("CREATE TABLE one_row AS SELECT; CREATE FUNCTION is_set(text) RETURNS bool RETURN true")
        state = _rows(connection, _STATE)
        for query in parse_script(script.read_text()):
            sql = query.sql.strip().rstrip(";")
            is_idle = len(side.connections) == 1 and connection.info.transaction_status == TransactionStatus.IDLE
            if (
                is_idle
                and not _SKIPPED.search(sql)
                and isinstance(_rows(connection, sql), list)
                and _rows(connection, _STATE) == state
            ):
                found += _differences(connection, sql)
            side.ask(query)
    assert not any(found), "\n".join(filter(None, found))
    assert len(found) > 100 or script.stem not in SLICE


def test_the_layout_of_a_dump_keeps_every_clause() -> None:
    """Compare the text with the one-line form, because a lost FOR UPDATE would not change the rows."""
    count = 0
    for query in (query for script in SCRIPTS for query in parse_script(script.read_text())):
        try:
            statements = [each.statement for each in parse(query.sql)]
        except SqlError:  # The scripts test syntax errors too.
            continue
        for node in [getattr(each, "query", each) for each in statements]:
            if isinstance(node, ast.Select):
                flat, laid_out = Deparser().query(node), LayoutDeparser().query(node)
                assert "".join(laid_out.split()) == "".join(flat.split())
                count += 1
    assert count > 1000
