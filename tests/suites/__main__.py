"""Run a driver's test suite in DIRECTORY, and print the unexpected results. Further options go to pytest.

Another run in the same directory repeats only the failed tests, except for postgres.js.
"""

from __future__ import annotations

import sys
from pathlib import Path

import click

from tests.suites.suites import SUITES, run, surprises


@click.command(help=__doc__, context_settings={"ignore_unknown_options": True})
@click.argument("name", type=click.Choice([*SUITES]))
@click.argument("directory", type=click.Path(path_type=Path, resolve_path=True))
@click.argument("options", nargs=-1)
@click.option("--postgresql", is_flag=True, help="On the system's PostgreSQL instead of Boreal.")
def main(name: str, directory: Path, options: tuple[str, ...], postgresql: bool) -> None:
    results = run(name, directory, on_postgresql=postgresql, options=options)
    unexpected = surprises(name, results)
    for test, error in unexpected.items():
        click.echo(f"UNEXPECTED {test}: {' '.join(error.split())[:200]}")
    click.echo(f"{[*results.values()].count('')} of {len(results)} tests passed")
    sys.exit(bool(unexpected))


if __name__ == "__main__":
    main()
