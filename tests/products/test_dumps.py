"""The databases of real applications move from PostgreSQL 18 to Boreal and back.

Each application migrates and fills a database of PostgreSQL 18. Its dump is restored into Boreal, dumped again and
restored into PostgreSQL, and must then equal the original, except for the names of NOT NULL constraints.
"""

from __future__ import annotations

import pytest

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

        ours = new_database(node, "restored", run("pg_dump", later.dsn, "--statistics"))
        again = new_database(later, "again", run("pg_dump", ours))
        schema, tables = contents(later.dsn)
        assert contents(again) == (schema, tables)

    rows_count = sum(map(len, tables))
    assert len(tables) > 20
    assert rows_count > 100
    print(f"{application.name} {outcome.version}: {len(tables)} tables, {rows_count} rows")
