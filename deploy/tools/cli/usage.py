"""The `boreal data usage` command, which prints sys.usage with prices."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import click
import msgspec

from deploy.tools.cli.discovery import is_fleet
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import file_option
from deploy.tools.cli.sql import connection_options, find_target
from deploy.tools.cli.target import Target

HOURS_PER_MONTH = 730
GIGABYTE = 1 << 30

_GROUPS = {
    "hour": """to_char(hour AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:00"Z"')""",
    "day": "to_char(hour AT TIME ZONE 'UTC', 'YYYY-MM-DD')",
    "role": "role",
    "database": "database",
    "application": "application",
}
_COUNTS = ("transactions", "bytes_read", "bytes_written")
_DPUS = ("compute_dpu", "read_dpu", "write_dpu", "multi_region_write_dpu", "total_dpu")
_TIME = click.DateTime(("%Y-%m-%d", "%Y-%m-%dT%H:%M"))

Price = Annotated[float, msgspec.Meta(ge=0, le=1e12)]
Report = tuple[list[Sequence[Any]], dict[str, tuple[int, float]]]
"""Rows of groups, `_COUNTS` and `_DPUS`, and storage in the form of `storage_by_database`."""


class Prices(msgspec.Struct, forbid_unknown_fields=True):
    """A price list. The defaults are those of Aurora DSQL in us-east-1, without its free tier."""

    currency: str = "USD"
    million_dpus: Price = 8.0
    gigabyte_month: Price = 0.33


def read_prices(file: Path | None) -> Prices:
    """Return the price list in a TOML file, or the default one. Raise CommandError if the file is invalid."""
    try:
        return Prices() if file is None else msgspec.toml.decode(file.read_bytes(), type=Prices)
    except (OSError, UnicodeDecodeError, msgspec.MsgspecError) as error:
        hint = f"A price list is a TOML file with any of the keys {', '.join(Prices.__struct_fields__)}."
        raise CommandError(f"could not read the price list {file}: {error}", hint) from None


def storage_by_database(sizes: Iterable[tuple[int, str, int]], hours: range) -> dict[str, tuple[int, float]]:
    """Return (bytes at the end, gigabyte-months) of each database over a period.

    Args:
        sizes: (hour since the Unix epoch, database, bytes). An hour without any had no activity, and so has the sizes
            of the hour before it.
    """
    by_hour: dict[int, dict[str, int]] = {}
    for hour, database, size in sizes:
        by_hour.setdefault(hour, {})[database] = size
    current: dict[str, int] = {}
    byte_hours: dict[str, int] = {}
    for hour in range(min(by_hour, default=hours.stop), hours.stop):
        current = by_hour.get(hour, current)
        for database, size in current.items() if hour in hours else ():
            byte_hours[database] = byte_hours.get(database, 0) + size
    return {name: (current.get(name, 0), total / GIGABYTE / HOURS_PER_MONTH) for name, total in byte_hours.items()}


@click.command()
@click.argument("url", required=False)
@click.option(
    "--by",
    "groups",
    type=click.Choice(tuple(_GROUPS)),
    multiple=True,
    help="Column to group by; may be repeated [default: role and database].",
)
@click.option("--since", type=_TIME, metavar="TIME", help="Start of the period [default: the start of this month].")
@click.option("--until", type=_TIME, metavar="TIME", help="End of the period, exclusive [default: now].")
@file_option("--prices", help="Price list in TOML.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@connection_options
def usage(
    url: str | None,
    groups: tuple[str, ...],
    since: datetime | None,
    until: datetime | None,
    prices: Path | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print a cluster's use of DPUs and storage, and their cost.

    \b
      boreal data usage
      boreal data usage --by day --by application --since 2026-03-01 --until 2026-03-08
      boreal data usage --prices prices.toml --json

    A TIME is 2026-03-01 or 2026-03-01T14:00, in UTC; the period is widened to whole hours. The node is found as by
    `boreal sql`. The output covers the roles whose sessions the connecting role may see.

    If --data names the directory of `boreal serve`, the output is by cluster, and no cluster is woken.

    Exit status: 0 if the usage was printed; 1 otherwise.
    """
    price_list, now = read_prices(prices), datetime.now(UTC)
    start = (since or datetime(now.year, now.month, 1, tzinfo=UTC)).replace(tzinfo=UTC)
    end = now if until is None else min(until.replace(tzinfo=UTC), now)
    if start >= end:
        raise click.UsageError("--since must be in the past, and before --until")
    hours = range(int(start.timestamp() // 3600), -int(-end.timestamp() // 3600))
    data = connection["data"]
    if data is not None and is_fleet(data) and not (url or connection["cluster"]):
        if sum(each is not None for each in connection.values()) > 1:
            raise click.UsageError("the directory of a service cannot be combined with other connection options")
        groups, owner = tuple(dict.fromkeys(("cluster", *groups))), "cluster"
        work, stored = _of_service(data, groups, hours)
    else:
        groups, owner = tuple(dict.fromkeys(groups or ("role", "database"))), "database"
        work, stored = _of_node(find_target([] if url is None else [url], **connection), groups, hours)
    rows = [_work_row(groups, row, price_list) for row in work]
    storage: list[dict[str, Any]] = [
        {owner: name, "stored_bytes": size, "gigabyte_months": months, "cost": months * price_list.gigabyte_month}
        for name, (size, months) in sorted(stored.items())
        if months
    ]
    first, last = (f"{datetime.fromtimestamp(each * 3600, UTC):%Y-%m-%dT%H:%MZ}" for each in (hours.start, hours.stop))
    cost = sum(row["cost"] for row in rows + storage)
    if as_json:
        document = {"since": first, "until": last, "prices": msgspec.structs.asdict(price_list)}
        click.echo(json.dumps({**document, "work": rows, "storage": storage, "cost": cost}, indent=2))
        return
    _print_table(rows)
    _print_table(storage)
    click.echo(f"Total from {first} to {last}: {cost:,.4f} {price_list.currency}")


def _of_node(target: Target, groups: Sequence[str], hours: range) -> Report:
    from pg8000.exceptions import DatabaseError, InterfaceError

    from deploy.tools.cli.sql_client import SYSTEM_PATH, Client

    keys, sums = ", ".join(_GROUPS[each] for each in groups), ", ".join(f"sum({each})" for each in _COUNTS + _DPUS)
    hour = "extract(epoch FROM hour)::int8 / 3600"
    with Client(target, parameters={"search_path": SYSTEM_PATH}) as client:
        try:
            work = client.run(
                f"SELECT {keys}, {sums} FROM sys.usage WHERE role IS NOT NULL "
                f"AND {hour} BETWEEN {hours.start} AND {hours.stop - 1} GROUP BY {keys} ORDER BY {keys}"
            )
            sizes = client.run(f"SELECT {hour}, database, stored_bytes FROM sys.usage WHERE role IS NULL")
        except (DatabaseError, InterfaceError) as error:
            reason = error.args[0]["M"] if isinstance(error, DatabaseError) else error
            raise CommandError(f"could not read sys.usage: {reason}", "Check the node with `boreal status`.") from None
    return work, storage_by_database([(int(at), name, int(size)) for at, name, size in sizes], hours)


def _of_service(directory: Path, groups: Sequence[str], hours: range) -> Report:
    """Read the files that the clusters have saved. Each is a single node, so they hold all of its usage."""
    from frontend.services.usage import Totals, read_saved

    work: dict[tuple[str, ...], Totals] = {}
    stored: dict[str, tuple[int, float]] = {}
    for cluster in (directory / "clusters").iterdir():
        try:
            records = list(read_saved(cluster / "data" / "usage"))
        except (OSError, msgspec.DecodeError) as error:
            raise CommandError(f"could not read the usage of cluster {cluster.name}: {error}") from error
        sizes = [(hour, cluster.name, sum(databases.values())) for hour, _, databases in records if databases]
        stored |= storage_by_database(sizes, hours)
        for hour, rows, _ in records:
            start = datetime.fromtimestamp(hour * 3600, UTC)
            names = {"cluster": cluster.name, "hour": f"{start:%Y-%m-%dT%H:00Z}", "day": f"{start:%Y-%m-%d}"}
            for account, totals in rows.items() if hour in hours else ():
                key = tuple(names.get(each) or getattr(account, each) for each in groups)
                work.setdefault(key, Totals()).add(totals)
    figures = {key: msgspec.structs.astuple(work[key]) for key in sorted(work)}
    return [(*key, *values, sum(values[len(_COUNTS) :])) for key, values in figures.items()], stored


def _work_row(groups: Sequence[str], values: Sequence[Any], prices: Prices) -> dict[str, Any]:
    row: dict[str, Any] = dict(zip((*groups, *_COUNTS, *_DPUS), values, strict=True))
    row |= {name: int(row[name]) for name in _COUNTS} | {name: float(row[name]) for name in _DPUS}
    return {**row, "cost": row["total_dpu"] * prices.million_dpus / 1e6}


def _print_table(rows: Sequence[dict[str, Any]]) -> None:
    from rich.text import Text

    from deploy.server.text_tables import show, table

    if not rows:
        return
    made = table(*rows[0])
    for column, value in zip(made.columns, rows[0].values(), strict=True):
        column.justify = "left" if isinstance(value, str) else "right"
    for row in rows:
        made.add_row(*[Text(_shown(value)) for value in row.values()])  # `Text`, because a name is not markup
    show(made)
    click.echo()


def _shown(value: str | float) -> str:
    if isinstance(value, str):
        return "".join(each if each.isprintable() else "?" for each in value)  # clients choose application names
    return f"{value:,}" if isinstance(value, int) else f"{value:,.4f}"
