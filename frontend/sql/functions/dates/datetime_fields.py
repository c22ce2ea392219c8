"""EXTRACT, date_part and date_trunc for dates, times and intervals.

EXTRACT returns numeric, with 6 decimal places for seconds and epochs and 3 for milliseconds. date_part returns the same
value as double precision. Both start from one exact fixed-point value, (integer, scale). For an infinite timestamp,
cyclic fields (hour, month, …) are NULL and monotonic fields (year, epoch, …) are infinite.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.functions.dates.datetime_arithmetic import date_to_timestamp
from frontend.sql.functions.numeric.numbers import truncated_quotient
from frontend.sql.functions.numeric.numeric_operators import numeric_add, numeric_divide
from frontend.types.datetime import (
    DATE_INFINITY,
    DATE_NEGATIVE_INFINITY,
    JULIAN_DAY_OF_EPOCH,
    UNIX_EPOCH_DAYS,
    UNIX_EPOCH_MICROSECONDS,
    Interval,
    check_timestamp,
    civil_from_days,
    context_zone,
    day_of_week,
    days_from_civil,
    infinity_sign,
    is_infinite_timestamp,
    local_to_utc,
    utc_to_local,
)
from frontend.types.interval import CLOCK_UNITS, UNIT_WORDS, interval_fields
from frontend.types.numeric import EXACT, INFINITY, NEGATIVE_INFINITY
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND, Zone, zone_by_name

_UNIT_WORDS = {
    **UNIT_WORDS,
    "quarter": "qtr quarter",
    "timezone": "timezone",
    "timezone_hour": "timezone_h",
    "timezone_minute": "timezone_m",
}
_FIELD_WORDS: dict[str, str] = {
    "dow": "dow",
    "isodow": "isodow",
    "doy": "doy",
    "epoch": "epoch",
    "isoyear": "isoyear",
    "julian": "julian j jd",
}
_TOKEN_LENGTH_MAX = 10
_UNITS = {word: unit for unit, words in _UNIT_WORDS.items() for word in words.split()}
_FIELDS = _UNITS | {word: unit for unit, words in _FIELD_WORDS.items() for word in words.split()}
_MONOTONIC_FIELDS = frozenset({"year", "decade", "century", "millennium", "julian", "isoyear", "epoch"})
_DATE_FIELDS = _MONOTONIC_FIELDS | {"day", "month", "quarter", "week", "dow", "isodow", "doy"}
_ZONE_FIELDS = frozenset({"timezone", "timezone_hour", "timezone_minute"})

# A field's value in fixed point: (unscaled integer, number of decimal places).
Fraction = tuple[int, int]

TIMESTAMP, TIMESTAMPTZ = "timestamp without time zone", "timestamp with time zone"
TIME, TIMETZ = "time without time zone", "time with time zone"


def _field(text: str, type_name: str, words: dict[str, str] = _FIELDS) -> str:
    unit = words.get(text.lower()[:_TOKEN_LENGTH_MAX])
    if unit is None:
        raise SqlError("22023", f'unit "{text.lower()}" not recognized for type {type_name}')
    return unit


def _not_supported(text: str, type_name: str, detail: str | None = None) -> SqlError:
    return SqlError("0A000", f'unit "{text.lower()}" not supported for type {type_name}', detail=detail)


def iso_week(days: int) -> tuple[int, int]:
    """Return the ISO 8601 (astronomical year, week) of a date, which the Thursday of its week determines."""
    thursday = days - (days + 5) % 7 + 3
    year = civil_from_days(thursday)[0]
    return year, (thursday - days_from_civil(year, 1, 1)) // 7 + 1


def _shown_year(year: int) -> int:
    """Convert an astronomical year to SQL's numbering, where BC years are negative and there is no year 0."""
    return year if year > 0 else year - 1


def _decade(year: int) -> int:
    return year // 10 if year >= 0 else -((8 - (year - 1)) // 10)


def _century(year: int) -> int:
    return (year + 99) // 100 if year > 0 else -((99 - (year - 1)) // 100)


def _millennium(year: int) -> int:
    return (year + 999) // 1000 if year > 0 else -((999 - (year - 1)) // 1000)


def _date_field(unit: str, days: int) -> int:
    """Return a field that depends only on the date."""
    # Sunday is 0 in `dow` and 7 in `isodow`. Around New Year, an ISO week can belong to the adjacent year.
    if unit == "dow":
        return day_of_week(days)
    if unit == "isodow":
        return day_of_week(days) or 7
    if unit == "week":
        return iso_week(days)[1]
    if unit == "isoyear":
        return _shown_year(iso_week(days)[0])

    # The other fields come from the calendar date. Its year is astronomical, so 0 must be shown as -1 (1 BC).
    year, month, day = civil_from_days(days)
    if unit == "year":
        return _shown_year(year)
    if unit == "month":
        return month
    if unit == "day":
        return day
    if unit == "quarter":
        return (month - 1) // 3 + 1
    if unit == "doy":
        return days - days_from_civil(year, 1, 1) + 1
    if unit == "decade":
        return _decade(year)
    if unit == "century":
        return _century(year)
    return _millennium(year)


def _clock_field(unit: str, time: int) -> Fraction:
    """Return a time-of-day field, given the microseconds since midnight."""
    if unit == "hour":
        return time // (3600 * MICROSECONDS_PER_SECOND), 0
    if unit == "minute":
        return time // (60 * MICROSECONDS_PER_SECOND) % 60, 0
    seconds = time % (60 * MICROSECONDS_PER_SECOND)
    if unit == "second":
        return seconds, 6
    return seconds, 3 if unit == "millisecond" else 0


def _zone_field(unit: str, offset: int) -> int:
    """Return a time zone field, truncated toward zero, for an offset in seconds east of UTC."""
    if unit == "timezone":
        return offset
    sign, magnitude = (-1, -offset) if offset < 0 else (1, offset)
    return sign * (magnitude // 3600 if unit == "timezone_hour" else magnitude // 60 % 60)


def _exact(value: Fraction) -> Decimal:
    return Decimal(value[0]).scaleb(-value[1], context=EXACT)


def _rough(value: Fraction) -> float:
    return float(value[0] / 10 ** value[1])


def _infinite(unit: str, positive: bool, numeric: bool) -> Decimal | float | None:
    if unit not in _MONOTONIC_FIELDS:
        return None
    if numeric:
        return INFINITY if positive else NEGATIVE_INFINITY
    return float("inf") if positive else float("-inf")


def _timestamp_part(text: str, utc: int, zone: Zone | None, numeric: bool) -> Decimal | float | None:
    """Return a field of a timestamp. If `zone` is given, `utc` is converted to its local time first."""
    type_name = TIMESTAMP if zone is None else TIMESTAMPTZ
    unit = _field(text, type_name)
    if is_infinite_timestamp(utc):
        return _infinite(unit, utc > 0, numeric)
    if unit in _ZONE_FIELDS and zone is None:
        raise _not_supported(text, type_name)

    # EXTRACT returns numeric, and date_part a float. A field is computed as (integer, number of decimal places).
    convert: Callable[[Fraction], Decimal | float] = _exact if numeric else _rough
    if unit == "epoch":  # The only field that does not depend on the time zone.
        return convert((utc - UNIX_EPOCH_MICROSECONDS, 6))

    offset = 0 if zone is None else zone.offset_at(utc)
    if unit in _ZONE_FIELDS:
        return convert((_zone_field(unit, offset), 0))
    days, time = divmod(utc + offset * MICROSECONDS_PER_SECOND, MICROSECONDS_PER_DAY)
    if unit in CLOCK_UNITS:
        return convert(_clock_field(unit, time))
    if unit == "julian":  # The Julian date includes the time, as a fraction of a day.
        julian = days + JULIAN_DAY_OF_EPOCH
        if numeric:
            return numeric_add(Decimal(julian), numeric_divide(Decimal(time), Decimal(MICROSECONDS_PER_DAY)))
        return julian + time / MICROSECONDS_PER_DAY
    return convert((_date_field(unit, days), 0))


@scalar("extract(text,timestamp)")
def extract_timestamp(text: str, value: int) -> Decimal | float | None:
    return _timestamp_part(text, value, None, True)


@scalar("date_part(text,timestamp)")
def timestamp_part(text: str, value: int) -> Decimal | float | None:
    return _timestamp_part(text, value, None, False)


@scalar("extract(text,timestamptz)", context=True)
def extract_timestamptz(context: Context, text: str, value: int) -> Decimal | float | None:
    return _timestamp_part(text, value, context_zone(context), True)


@scalar("date_part(text,timestamptz)", context=True)
def timestamptz_part(context: Context, text: str, value: int) -> Decimal | float | None:
    return _timestamp_part(text, value, context_zone(context), False)


@scalar("date_part(text,date)")
def date_part(text: str, value: int) -> Decimal | float | None:
    return timestamp_part(text, date_to_timestamp(value))


@scalar("extract(text,date)")
def extract_date(text: str, value: int) -> Decimal | float | None:
    unit = _field(text, "date")
    if unit not in _DATE_FIELDS:
        raise _not_supported(text, "date")
    if value in (DATE_INFINITY, DATE_NEGATIVE_INFINITY):
        return _infinite(unit, value > 0, True)
    if unit == "epoch":
        return Decimal((value - UNIX_EPOCH_DAYS) * 86400)
    if unit == "julian":
        return Decimal(value + JULIAN_DAY_OF_EPOCH)
    return Decimal(_date_field(unit, value))


def _time_part(text: str, time: int, west: int | None) -> Fraction:
    type_name = TIME if west is None else TIMETZ
    unit = _field(text, type_name)
    if unit in CLOCK_UNITS:
        return _clock_field(unit, time)
    if unit == "epoch":
        return time + (west or 0) * MICROSECONDS_PER_SECOND, 6
    if west is not None and unit in _ZONE_FIELDS:
        return _zone_field(unit, -west), 0
    raise _not_supported(text, type_name)


@scalar("extract(text,time)")
def extract_time(text: str, value: int) -> Decimal:
    return _exact(_time_part(text, value, None))


@scalar("date_part(text,time)")
def time_part(text: str, value: int) -> float:
    return _rough(_time_part(text, value, None))


@scalar("extract(text,timetz)")
def extract_timetz(text: str, value: tuple[int, int]) -> Decimal:
    return _exact(_time_part(text, *value))


@scalar("date_part(text,timetz)")
def timetz_part(text: str, value: tuple[int, int]) -> float:
    return _rough(_time_part(text, *value))


def _interval_part(text: str, value: Interval) -> Fraction:
    unit = _field(text, "interval")
    years, months, days, hours, minutes, seconds, microseconds = interval_fields(value)
    if unit == "epoch":
        calendar_days_by_4 = truncated_quotient(value.months, 12) * 1461 + months * 120 + value.days * 4
        return calendar_days_by_4 * 21600 * MICROSECONDS_PER_SECOND + value.microseconds, 6
    total = seconds * MICROSECONDS_PER_SECOND + microseconds
    parts: dict[str, Fraction] = {
        "microsecond": (total, 0),
        "millisecond": (total, 3),
        "second": (total, 6),
        "minute": (minutes, 0),
        "hour": (hours, 0),
        "day": (days, 0),
        "week": (truncated_quotient(days, 7), 0),
        "month": (months, 0),
        "quarter": (truncated_quotient(months, 3) + (-1 if value.months < 0 else 1), 0),
        "year": (years, 0),
        "decade": (truncated_quotient(years, 10), 0),
        "century": (truncated_quotient(years, 100), 0),
        "millennium": (truncated_quotient(years, 1000), 0),
    }
    part = parts.get(unit)
    if part is None:
        raise _not_supported(text, "interval")
    return part


def _interval_field(text: str, value: Interval, numeric: bool) -> Decimal | float | None:
    part = _interval_part(text, value)
    if sign := infinity_sign(value):
        unit = _field(text, "interval")  # The hours and days of an interval have no limit, unlike those of a timestamp.
        return _infinite("epoch" if unit in ("hour", "day") else unit, sign > 0, numeric)
    return _exact(part) if numeric else _rough(part)


@scalar("extract(text,interval)")
def extract_interval(text: str, value: Interval) -> Decimal | float | None:
    return _interval_field(text, value, True)


@scalar("date_part(text,interval)")
def interval_part(text: str, value: Interval) -> Decimal | float | None:
    return _interval_field(text, value, False)


# date_trunc


def _truncate_days(text: str, unit: str, days: int, type_name: str) -> int:
    """Truncate a date to the start of its day, week, month, year or larger unit."""
    if unit == "day":
        return days
    if unit == "week":
        return days - (days + 5) % 7  # Weeks begin on Monday, and day 0 (2000-01-01) was a Saturday.
    year, month, _ = civil_from_days(days)
    if unit == "month":
        return days_from_civil(year, month, 1)
    if unit == "quarter":
        return days_from_civil(year, (month - 1) // 3 * 3 + 1, 1)

    # A decade begins in a year that ends in 0, but a century or millennium in one that ends in 1, such as 2001.
    if unit == "decade":
        year = _decade(year) * 10
    elif unit == "century":
        year = _century(year) * 100 - 99 if year > 0 else _century(year) * 100 + 1
    elif unit == "millennium":
        year = _millennium(year) * 1000 - 999 if year > 0 else _millennium(year) * 1000 + 1
    elif unit != "year":
        raise _not_supported(text, type_name)
    return days_from_civil(year, 1, 1)


@scalar("date_trunc(text,timestamp)")
def truncate_timestamp(text: str, value: int) -> int:
    if is_infinite_timestamp(value):
        return value
    unit = _field(text, TIMESTAMP, _UNITS)
    if unit in CLOCK_UNITS:
        return value // CLOCK_UNITS[unit] * CLOCK_UNITS[unit]
    days = _truncate_days(text, unit, value // MICROSECONDS_PER_DAY, TIMESTAMP)
    return check_timestamp(days * MICROSECONDS_PER_DAY)


def _truncate_in_zone(text: str, value: int, zone: Zone) -> int:
    if is_infinite_timestamp(value):
        return value
    unit = _field(text, TIMESTAMPTZ, _UNITS)
    if unit in CLOCK_UNITS:
        offset = zone.offset_at(value) * MICROSECONDS_PER_SECOND
        return (value + offset) // CLOCK_UNITS[unit] * CLOCK_UNITS[unit] - offset
    days = _truncate_days(text, unit, utc_to_local(value, zone) // MICROSECONDS_PER_DAY, TIMESTAMPTZ)
    return local_to_utc(days * MICROSECONDS_PER_DAY, zone)


@scalar("date_trunc(text,timestamptz)", context=True)
def truncate_timestamptz(context: Context, text: str, value: int) -> int:
    return _truncate_in_zone(text, value, context_zone(context))


@scalar("date_trunc(text,timestamptz,text)")
def truncate_timestamptz_at_zone(text: str, value: int, zone: str) -> int:
    if is_infinite_timestamp(value):
        return value
    return _truncate_in_zone(text, value, zone_by_name(zone))


_MONTHS_IN = {"month": 1, "quarter": 3, "year": 12, "decade": 120, "century": 1200, "millennium": 12000}


@scalar("date_trunc(text,interval)")
def truncate_interval(text: str, value: Interval) -> Interval:
    unit = _field(text, "interval", _UNITS)
    if infinity_sign(value) and (unit in CLOCK_UNITS or unit == "day" or unit in _MONTHS_IN):
        return value
    months, days, time = value
    if unit in CLOCK_UNITS:
        return Interval(months, days, truncated_quotient(time, CLOCK_UNITS[unit]) * CLOCK_UNITS[unit])
    if unit == "day":
        return Interval(months, days, 0)
    if unit in _MONTHS_IN:
        return Interval(truncated_quotient(months, _MONTHS_IN[unit]) * _MONTHS_IN[unit], 0, 0)
    detail = "Months usually have fractional weeks." if unit == "week" else None
    raise _not_supported(text, "interval", detail)
