"""`boreal data usage`, which prints a cluster's sys.usage with prices, and `boreal service bill`."""

from __future__ import annotations

import csv
import json
import sys
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import msgspec

from deploy.control.service.prices import GIGABYTE, Prices
from deploy.tools.cli.discovery import fleet_client, is_fleet
from deploy.tools.cli.errors import CommandError, errors_as_json
from deploy.tools.cli.options import directory_option, file_option, json_option, option
from deploy.tools.cli.sql import connection_options, find_target
from deploy.tools.cli.target import Target

HOURS_PER_MONTH = 730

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

Report = tuple[Sequence[Sequence[Any]], dict[str, tuple[int, float]]]
"""Rows of groups, `_COUNTS` and `_DPUS`, and storage in the form of `storage_by_database`."""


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

    If --data names the directory of `boreal serve`, the output is that of `boreal service bill`.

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
        if groups or since or until or prices or sum(each is not None for each in connection.values()) > 1:
            raise click.UsageError("these options are for one cluster: name it, or use `boreal service bill`")
        click.get_current_context().invoke(bill, data=data, as_json=as_json)
        return
    groups = tuple(dict.fromkeys(groups or ("role", "database")))
    work, stored = _of_node(find_target([] if url is None else [url], **connection), groups, hours)
    rows = [_work_row(groups, row, price_list) for row in work]
    storage: list[dict[str, Any]] = [
        {"database": name, "stored_bytes": size, "gigabyte_months": months, "cost": months * price_list.gigabyte_month}
        for name, (size, months) in sorted(stored.items())
        if months
    ]
    first, last = (f"{datetime.fromtimestamp(each * 3600, UTC):%Y-%m-%dT%H:%MZ}" for each in (hours.start, hours.stop))
    cost = sum(row["cost"] for row in rows + storage)
    if as_json:
        document = {"since": first, "until": last, "prices": msgspec.structs.asdict(price_list)}
        click.echo(json.dumps({**document, "work": rows, "storage": storage, "cost": cost}, indent=2))
        return
    print_table(rows)
    print_table(storage)
    click.echo(f"Total from {first} to {last}: {cost:,.4f} {price_list.currency}")


@click.command()
@click.option("--month", type=click.DateTime(["%Y-%m"]), metavar="YYYY-MM", help="Month in UTC [default: this one].")
@option("--account", metavar="ID", help="Show only this account.")
@option("--by", "group", type=click.Choice(["account", "cluster", "hour"]), default="account", help="What a line is.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV, with each kind of DPU.")
@directory_option("--data", help="Directory of a running service.")
@json_option
def bill(
    month: datetime | None, account: str | None, group: str, as_csv: bool, data: Path | None, as_json: bool
) -> None:
    """Print a month's bill for your account or, with the operator's key, for all. This wakes no cluster."""
    parent = click.get_current_context().parent
    with errors_as_json(as_json, {}):
        client = fleet_client(data or (parent.params.get("data") if parent else None))
        found = client.call("GetBill", month=month and f"{month:%Y-%m}", account=account)
        for each in found["accounts"] if group == "hour" else ():
            hourly = client.call("GetBill", month=found["month"], account=each["account"], hourly="true")
            found["hours"] += hourly["hours"]
    if found["silent_hosts"]:
        click.echo(f"warning: the last minutes of {found['silent_hosts']} silent host(s) are missing", err=True)
    lines = found[f"{group}s"]
    if as_json:
        click.echo(json.dumps(found, indent=2))
    elif as_csv:
        for line in lines:  # a tenant chooses the name, which a spreadsheet might run as a formula
            if line.get("name") and not line["name"][0].isalnum():
                line["name"] = f"'{line['name']}"
        csv.writer(sys.stdout, lineterminator="\n").writerows([*lines[:1], *(line.values() for line in lines)])
    else:
        hidden = {*_DPUS[:-1], "stream_dpu"}
        print_table([{name: value for name, value in line.items() if name not in hidden} for line in lines])
        cost = sum(each["cost"] for each in found["accounts"])
        click.echo(f"Total for {found['month']} until {found['until']}: {cost:,.4f} {found['prices']['currency']}")


def _of_node(target: Target, groups: Sequence[str], hours: range) -> Report:
    import psycopg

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
        except psycopg.Error as error:
            reason = error.diag.message_primary or "the connection to the node was lost"
            raise CommandError(f"could not read sys.usage: {reason}", "Check the node with `boreal status`.") from None
    return work, storage_by_database([(int(at), name, int(size)) for at, name, size in sizes], hours)


def _work_row(groups: Sequence[str], values: Sequence[Any], prices: Prices) -> dict[str, Any]:
    row: dict[str, Any] = dict(zip((*groups, *_COUNTS, *_DPUS), values, strict=True))
    row |= {name: int(row[name]) for name in _COUNTS} | {name: float(row[name]) for name in _DPUS}
    return {**row, "cost": row["total_dpu"] * prices.million_dpus / 1e6}


def print_table(rows: Sequence[dict[str, Any]]) -> None:
    """Print rows that have the same keys."""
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
