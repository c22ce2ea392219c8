"""The databases of real applications move from PostgreSQL 18 to Boreal and back.

Each application migrates and fills a database of PostgreSQL 18. Its dump is restored into Boreal, dumped again and
restored into PostgreSQL, and must then equal a direct restore, except for the names of NOT NULL constraints.
"""

from __future__ import annotations

import difflib

import pytest
from psycopg.conninfo import make_conninfo

from loadtest.postgresql import INSTALLED_LATER
from loadtest.target import free_port
from tests.compat.test_later_dumps import dumped_lines, new_database, run
from tests.oracle import Oracle
from tests.products.products import PRODUCTS, Product, try_out
from tests.server import Server

APPLICATIONS = [product for product in PRODUCTS if product.name in ("wagtail", "synapse", "mlflow")]


def contents(dsn: str) -> tuple[list[str], list[list[str]]]:
    """Return the lines of a dump without its rows, and the sorted rows of each table."""
    schema: list[str] = []
    tables: list[list[str]] = []
    lines = iter(dumped_lines(dsn))
    for line in lines:
        schema.append(line)
        if line.startswith("COPY "):
            tables.append(sorted(iter(lines.__next__, "\\.")))
    return schema, tables


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("application", APPLICATIONS, ids=lambda product: product.name)
def test_round_trip(application: Product) -> None:
    port = free_port()
    with Oracle(installed=INSTALLED_LATER, port=port) as later, Server() as node:
        outcome = try_out(application, port)
        assert outcome.right, outcome.output

        # The application may have created a database of its own.
        newest = run("psql", later.dsn, "-Atc", "SELECT datname FROM pg_database ORDER BY oid DESC LIMIT 1").strip()
        dump = run("pg_dump", make_conninfo(later.dsn, dbname=newest), "--statistics")

        # PostgreSQL itself prints some conditions differently after a restore.
        direct, ours = new_database(later, "direct", dump), new_database(node, "restored", dump)
        again = new_database(later, "again", run("pg_dump", ours))
        (schema, tables), (schema_again, tables_again) = contents(direct), contents(again)

    differences = "\n".join(difflib.unified_diff(schema, schema_again, lineterm="", n=1))
    assert not differences, differences
    assert tables_again == tables

    rows_count = sum(map(len, tables))
    assert len(tables) > 20
    assert rows_count > 100
    print(f"{application.name} {outcome.version}: {len(tables)} tables, {rows_count} rows")
