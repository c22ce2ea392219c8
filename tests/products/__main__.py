"""Run unmodified third-party products, each on its own Boreal node, and print a table of results.

Usage: `python -m tests.products [NAME …]`. The first run installs the products in the user's cache directory, at a few
hundred megabytes each. `--postgresql` runs them on PostgreSQL instead, which shows whether Boreal is the cause of a
failure.
"""

from __future__ import annotations

import sys

import click
from rich.console import Console
from rich.table import Table

from loadtest.target import free_port
from tests.oracle import Oracle
from tests.products.products import PRODUCTS, Outcome, Product, try_out
from tests.server import Server


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice([product.name for product in PRODUCTS]))
@click.option("--postgresql", is_flag=True, help="On PostgreSQL instead of Boreal.")
@click.option("--verbose", is_flag=True, help="All that a program wrote, also if it was right.")
def main(names: tuple[str, ...], postgresql: bool, verbose: bool) -> None:
    table = Table("product", "version", "", "what was done, or what failed")
    failed = 0
    for product in PRODUCTS:
        if (names and product.name not in names) or (postgresql and product.needs_http):
            continue
        outcome = _outcome(product, postgresql)
        failed += not outcome.right
        if verbose or not outcome.right:
            sys.stdout.write(f"── {product.name} ──\n{outcome.output}\n")
        table.add_row(product.name, outcome.version, "right" if outcome.right else "FAILED", outcome.said)
    Console().print(table)
    sys.exit(bool(failed))


def _outcome(product: Product, postgresql: bool) -> Outcome:
    if postgresql:
        port = free_port()
        with Oracle(port=port):
            return try_out(product, port)
    with Server(locale="") as boreal:
        return try_out(product, boreal.port, boreal.http_port)


if __name__ == "__main__":
    main()
