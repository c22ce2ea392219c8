"""The records of each account's usage, and the bill that follows from them. Nothing here does I/O.

Work is added up, because each process reports only its own. Storage is recorded as changes of size, so a sleeping
cluster costs no writes, and the size at any time is the present size less the later changes. Days and months reuse
the names of their rows, because a fleet never forgets a deleted name.
"""

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Any

import msgspec
from msgspec.structs import replace

from deploy.control.service.accounts import SIZES, Accounts, Size
from deploy.control.service.prices import GIGABYTE, Prices
from deploy.control.service.tables import Changes, Record, Table
from journal.process_time import trusted_time

DAYS_KEPT = 64
MONTHS_KEPT = 60
SKEW_SECONDS_MAX = 3600
CLUSTERS_MAX = 100
"""How many clusters are named in an account's month. Further ones count as `OTHER`."""
OTHER = "(other)"
BACKUPS = "(backups)/"
"""With an account appended, the key in `SIZES` of that account's bytes in the backup target."""
KINDS = ("compute_dpu", "read_dpu", "write_dpu", "multi_region_write_dpu", "stream_dpu")
DELETED_TS = 1 << 62
"""The `Size.commit_ts` that records a cluster's deletion."""

Work = tuple[float, ...]
"""DPUs in the order of `KINDS`."""
NO_WORK: Work = (0.0,) * len(KINDS)


def add_work(first: Work, second: Work) -> Work:
    """Return the sum, without the digits that would only make the records longer."""
    return tuple([round(each, 9) for each in map(operator.add, first, second, strict=False)])


class Batch(msgspec.Struct):
    """Usage on one host. `work` is by account, journal and hour since the Unix epoch, and `sizes` by journal."""

    ledger: str
    number: int
    work: dict[tuple[str, str, int], Work] = {}
    sizes: dict[str, Size] = {}


class _Period(msgspec.Struct, frozen=True, array_like=True):
    """An hour or a month. `late_byte_seconds` sums each change of size times the seconds of the period before it."""

    work: Work = NO_WORK
    growth_bytes: int = 0
    late_byte_seconds: int = 0

    def plus(self, work: Work, growth_bytes: int, seconds: int) -> _Period:
        late = self.late_byte_seconds + growth_bytes * seconds
        return _Period(add_work(self.work, work), self.growth_bytes + growth_bytes, late)


class _Day(msgspec.Struct, frozen=True, array_like=True):
    number: int
    hours: dict[int, _Period] = {}


class _Month(msgspec.Struct, frozen=True, array_like=True):
    number: int
    total: _Period = _Period()
    clusters: dict[str, Work] = {}


_DAYS = Table("usage-day", _Day)
_MONTHS = Table("usage-month", _Month)
POSTED = Table("usage-posted", int)
"""The number of the last batch of each ledger."""
PRICES = Table("prices", Prices)
"""By the first month to which they apply, as YYYY-MM."""


def month_of(seconds: float) -> int:
    """Return the month of a Unix time, counted from January of the year 0."""
    date = datetime.fromtimestamp(seconds, UTC)
    return date.year * 12 + date.month - 1


def month_name(month: int) -> str:
    """Return a result of `month_of` as YYYY-MM."""
    return f"{month // 12}-{month % 12 + 1:02}"


def _start_of(month: int) -> int:
    return int(datetime(month // 12, month % 12 + 1, 1, tzinfo=UTC).timestamp())


class Books:
    """The stored usage together with further batches, of which it ignores those that are already stored.

    Attributes:
        changes: What must be committed to store the batches.
    """

    def __init__(self, accounts: Accounts, batches: Iterable[Batch]) -> None:
        self.changes: Changes = {}
        self._accounts = accounts
        sizes: list[tuple[Size, str]] = []
        for batch in sorted(batches, key=lambda each: each.number):
            if batch.number > (self._get(POSTED, batch.ledger) or 0):
                self.changes[POSTED.name, batch.ledger] = batch.number
                sizes += [(size, key) for key, size in batch.sizes.items()]
                for (account, key, hour), work in batch.work.items():
                    self._add(account, key, hour * 3600, work, 0)
        for size, key in sorted(sizes):
            self._resize(key, size)

    def _get(self, table: Table[Record], name: str) -> Record | None:
        record: Record | None = self.changes.get((table.name, name), self._accounts.read(table).get(name))
        return record

    def _names(self, table: Table[Record]) -> set[str]:
        return {*self._accounts.read(table), *(name for kind, name in self.changes if kind == table.name)}

    def _resize(self, key: str, new: Size) -> None:
        """Apply a size unless a later one is known. Every replica reports, and a host may do so days later."""
        old = self._get(SIZES, key) or Size()
        is_deleted = key not in self._accounts.clusters and not key.startswith(BACKUPS)
        if new > old and is_deleted == (new.commit_ts == DELETED_TS):
            if old.at < new.at + SKEW_SECONDS_MAX:  # one wrong clock must not postpone all later changes
                new = replace(new, at=max(new.at, old.at))
            self.changes[SIZES.name, key] = None if is_deleted else new
            if growth := new.size_bytes * new.region_count - old.size_bytes * old.region_count:
                self._add(new.account, key, int(new.at), NO_WORK, growth)

    def _add(self, account: str, key: str, at: int, work: Work, growth_bytes: int) -> None:
        number, hour = at // 86_400, at // 3600
        day = self._get(_DAYS, name := f"{account}/{number % DAYS_KEPT}") or _Day(number)
        today = trusted_time() // 86_400
        if not number < day.number <= today:  # a batch that is months late must not replace a later day
            hours = day.hours if day.number == number else {}
            period = hours.get(hour, _Period()).plus(work, growth_bytes, at % 3600)
            self.changes[_DAYS.name, name] = _Day(number, hours | {hour: period})
        month = self._month(account, number := month_of(at))
        key = key if key in month.clusters or len(month.clusters) < CLUSTERS_MAX else OTHER
        self.changes[_MONTHS.name, f"{account}/{number % MONTHS_KEPT}"] = _Month(
            number,
            month.total.plus(work, growth_bytes, at - _start_of(number)),
            month.clusters | {key: add_work(month.clusters.get(key, NO_WORK), work)},
        )

    def _month(self, account: str, number: int) -> _Month:
        month = self._get(_MONTHS, f"{account}/{number % MONTHS_KEPT}")
        return month if month is not None and month.number == number else _Month(number)

    def bill(self, account: str, month: int, now: float, *, is_hourly: bool = False) -> dict[str, Any]:
        """Return the response of GetBill for an account, or for all if it is "". The present hour counts in full."""
        # `unit` is the byte-seconds of a gigabyte-month in this month. The latest prices that were set by then apply.
        start, end = _start_of(month), min(_start_of(month + 1), (int(now) // 3600 + 1) * 3600)
        unit = GIGABYTE * (_start_of(month + 1) - start)
        since = max((name for name in self._names(PRICES) if name <= month_name(month)), default="")
        prices = self._get(PRICES, since) or Prices()

        # These are the present sizes, by account and cluster. Each region's replica is billed.
        stored: dict[str, dict[str, int]] = {name.partition("/")[0]: {} for name in self._names(_MONTHS)}
        for key in self._names(SIZES):
            if size := self._get(SIZES, key):
                stored.setdefault(size.account, {})[key] = size.size_bytes * size.region_count

        accounts, clusters, hours = [], [], []
        for name in [account] if account else sorted(stored):
            # The size at the end of the month is the present size less the growth in later months.
            own, sizes = self._month(name, month), stored.get(name, {})
            later = [self._month(name, number).total for number in range(month + 1, month_of(now) + 1)]
            end_bytes = sum(sizes.values()) - sum(each.growth_bytes for each in later)
            line = _line(own.total, end_bytes, end - start, unit)
            accounts.append({"account": name, **line, **_costs(line, prices)})

            # A cluster that has only stored data is listed in the current month, because only its present size is
            # known.
            for key in sorted({*own.clusters, *(() if later else sizes)}):
                work = _dpus(own.clusters.get(key, NO_WORK))
                clusters.append({"account": name, "cluster": key, **work, "stored_bytes": sizes.get(key, 0)})
            if is_hourly:
                # Hourly figures are kept only for the last days.
                first = max(start, (int(now) // 86_400 - DAYS_KEPT + 1) * 86_400)
                hours += [*self._hours(name, range(first // 3600, end // 3600), end_bytes, unit)][::-1]

        lines = {"accounts": accounts, "clusters": clusters, "hours": hours}
        return {"month": month_name(month), "until": _time(end), "prices": prices, **lines}

    def _hours(self, account: str, hours: range, end_bytes: int, unit: int) -> Iterator[dict[str, Any]]:
        """Yield the lines of the hours that have any usage, latest first."""
        for hour in reversed(hours):
            day = self._get(_DAYS, f"{account}/{hour // 24 % DAYS_KEPT}") or _Day(0)
            period = day.hours.get(hour, _Period())
            if end_bytes or hour in day.hours:
                yield {"account": account, "hour": _time(hour * 3600), **_line(period, end_bytes, 3600, unit)}
            end_bytes -= period.growth_bytes


def _dpus(work: Work) -> dict[str, float]:
    return {name: round(each, 6) for name, each in zip((*KINDS, "total_dpu"), (*work, sum(work)), strict=True)}


def _line(period: _Period, end_bytes: int, seconds: int, unit: int) -> dict[str, float]:
    months = (end_bytes * seconds - period.late_byte_seconds) / unit
    return {**_dpus(period.work), "stored_bytes": end_bytes, "gigabyte_months": round(months, 9)}


def _costs(line: dict[str, float], prices: Prices) -> dict[str, float]:
    def cost(dpus: float, months: float) -> float:
        return round(dpus * prices.million_dpus / 1e6 + months * prices.gigabyte_month, 6)

    dpus, months = line["total_dpu"], line["gigabyte_months"]
    free = cost(min(dpus, prices.free_dpus), min(months, prices.free_gigabyte_months))
    return {"list_price": cost(dpus, months), "free_tier": free, "cost": round(cost(dpus, months) - free, 6)}


def _time(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%MZ}"
