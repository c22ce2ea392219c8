"""Calendar arithmetic and text output for dates and times, which are represented as follows.

    date         days since 2000-01-01              infinity 2147483647, -infinity -2147483648
    timestamp    microseconds since 2000-01-01      infinity 2**63 - 1, -infinity -2**63
    time         microseconds since midnight
    timetz       (microseconds, seconds west of UTC)
    interval     Interval(months, days, microseconds)

The calendar is proleptic Gregorian, from 4714-11-24 BC to the year 294276 (5874897 for dates). Python's datetime only
covers the years 1 to 9999, so other years are mapped into that range in 400-year cycles. Internally, years are
astronomical (0 is 1 BC).
"""

from __future__ import annotations

from datetime import date as python_date
from functools import lru_cache
from typing import NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.interface import Encoder
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND, Zone, session_zone

DATE_INFINITY = 2**31 - 1
DATE_NEGATIVE_INFINITY = -(2**31)
TIMESTAMP_INFINITY = 2**63 - 1
TIMESTAMP_NEGATIVE_INFINITY = -(2**63)
JULIAN_DAY_OF_EPOCH = 2451545  # of 2000-01-01
UNIX_EPOCH_DAYS = -10957  # 1970-01-01
UNIX_EPOCH_MICROSECONDS = UNIX_EPOCH_DAYS * MICROSECONDS_PER_DAY
DATE_MIN = -JULIAN_DAY_OF_EPOCH  # 4714-11-24 BC
DATE_END = 2145031949  # 5874898-01-01
TIMESTAMP_MIN = DATE_MIN * MICROSECONDS_PER_DAY
TIMESTAMP_END = 9223371331200000000  # 294277-01-01
MICROSECONDS_PER_MINUTE = 60_000_000
MICROSECONDS_PER_HOUR = 3_600_000_000
FULL_MONTH_NAMES = (
    "January", "February", "March", "April", "May", "June",
    "July", "August", "September", "October", "November", "December",
)  # fmt: skip
FULL_DAY_NAMES = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday")
MONTH_NAMES = tuple([name[:3] for name in FULL_MONTH_NAMES])
DAY_NAMES = tuple([name[:3] for name in FULL_DAY_NAMES])

_MINUTE_TEXTS = tuple(f"{minute // 60:02d}:{minute % 60:02d}" for minute in range(24 * 60 + 1))
_SECOND_TEXTS = tuple(f":{second:02d}" for second in range(60))
_ORDINAL_OF_EPOCH = python_date(2000, 1, 1).toordinal()
_CYCLE_DAYS = 146_097
_LAST_ORDINAL = python_date.max.toordinal()


class Interval(NamedTuple):
    """A PostgreSQL interval. Its three fields are independent, and related only by convention (30 days, 24 hours)."""

    months: int
    days: int
    microseconds: int


def days_from_civil(year: int, month: int, day: int) -> int:
    """Return the days since 2000-01-01 for a valid date with an astronomical year."""
    if 1 <= year <= 9999:
        return python_date(year, month, day).toordinal() - _ORDINAL_OF_EPOCH
    cycles, remainder = divmod(year, 400)
    return python_date(remainder + 400, month, day).toordinal() - _ORDINAL_OF_EPOCH + (cycles - 1) * _CYCLE_DAYS


def civil_from_days(days: int) -> tuple[int, int, int]:
    """Return (astronomical year, month, day) for a number of days since 2000-01-01."""
    ordinal = days + _ORDINAL_OF_EPOCH
    if 1 <= ordinal <= _LAST_ORDINAL:
        date = python_date.fromordinal(ordinal)
        return date.year, date.month, date.day
    cycles, remainder = divmod(ordinal - 1, _CYCLE_DAYS)
    date = python_date.fromordinal(remainder + 1)
    return date.year + 400 * cycles, date.month, date.day


def day_of_week(days: int) -> int:
    """Return the day of the week, from 0 for Sunday to 6, for a number of days since 2000-01-01."""
    return (days + 6) % 7


def days_in_month(year: int, month: int) -> int:
    """Return the number of days in a month of an astronomical year."""
    if month == 2:
        return 29 if year % 4 == 0 and (year % 100 != 0 or year % 400 == 0) else 28
    return 30 if month in (4, 6, 9, 11) else 31


def is_valid_civil(year: int, month: int, day: int) -> bool:
    """Check whether the date exists in the calendar."""
    return 1 <= month <= 12 and 1 <= day <= days_in_month(year, month)


def timestamp_out_of_range() -> SqlError:
    """Build the 22008 error for a timestamp that arithmetic or a cast took out of range."""
    return SqlError("22008", "timestamp out of range")


def check_date(value: int) -> int:
    """Return a finite date, or raise 22008 if it is out of range."""
    if DATE_MIN <= value < DATE_END:
        return value
    raise SqlError("22008", "date out of range")


INFINITE_INTERVALS = {1: Interval(2**31 - 1, 2**31 - 1, 2**63 - 1), -1: Interval(-(2**31), -(2**31), -(2**63))}
"""infinity and -infinity, by sign. They are the extremes of every field, so they sort and are stored like others."""

_INFINITY_SIGNS = {value: sign for sign, value in INFINITE_INTERVALS.items()}


def infinity_sign(value: Interval) -> int:
    """Return 1 for the interval infinity, -1 for -infinity, and 0 for a finite one."""
    return _INFINITY_SIGNS.get(value, 0)


def interval_out_of_range() -> SqlError:
    """Build the 22008 error for an overflow in interval arithmetic."""
    return SqlError("22008", "interval out of range")


def check_timestamp(value: int) -> int:
    """Return a finite timestamp unchanged, or raise 22008 if it is outside PostgreSQL's range."""
    if TIMESTAMP_MIN <= value < TIMESTAMP_END:
        return value
    raise timestamp_out_of_range()


def is_infinite_timestamp(value: int) -> bool:
    """Check whether a timestamp is infinity or -infinity."""
    return value in (TIMESTAMP_INFINITY, TIMESTAMP_NEGATIVE_INFINITY)


def local_to_utc(local: int, zone: Zone) -> int:
    """Convert a finite local timestamp in `zone` to UTC. Raises 22008 if the result is out of range."""
    return check_timestamp(local - zone.offset_of_local(local) * MICROSECONDS_PER_SECOND)


def utc_to_local(utc: int, zone: Zone) -> int:
    """Convert a finite UTC timestamp to local time in `zone`."""
    return utc + zone.offset_at(utc) * MICROSECONDS_PER_SECOND


def context_zone(context: Context) -> Zone:
    """Return the zone that the session's TimeZone setting names."""
    return session_zone(context.time_zone)


def format_fraction(microseconds: int) -> str:
    """Format fractional seconds without trailing zeros: ".5" for 500000, and an empty string for 0."""
    return f".{microseconds:06d}".rstrip("0") if microseconds else ""


def format_time(value: int) -> str:
    """Format microseconds since midnight as hh:mm:ss[.ffffff]."""
    minutes, rest = divmod(value, MICROSECONDS_PER_MINUTE)
    seconds, fraction = divmod(rest, MICROSECONDS_PER_SECOND)
    if fraction:
        return _MINUTE_TEXTS[minutes] + _SECOND_TEXTS[seconds] + f".{fraction:06d}".rstrip("0")
    return _MINUTE_TEXTS[minutes] + _SECOND_TEXTS[seconds]


def format_offset(east: int) -> str:
    """Format an offset in seconds east of UTC as +hh[:mm[:ss]]."""
    sign = "-" if east < 0 else "+"
    minutes, second = divmod(abs(east), 60)
    hour, minute = divmod(minutes, 60)
    if second:
        return f"{sign}{hour:02d}:{minute:02d}:{second:02d}"
    return f"{sign}{hour:02d}:{minute:02d}" if minute else f"{sign}{hour:02d}"


def format_timetz(value: tuple[int, int]) -> str:
    """Format a timetz as hh:mm:ss[.ffffff]+hh[:mm]."""
    return format_time(value[0]) + format_offset(-value[1])


@lru_cache(8192)
def _iso_date(days: int) -> tuple[str, str]:
    """Return (yyyy-mm-dd, era suffix), where the suffix is " BC" or empty."""
    year, month, day = civil_from_days(days)
    if year > 0:
        return f"{year:04d}-{month:02d}-{day:02d}", ""
    return f"{1 - year:04d}-{month:02d}-{day:02d}", " BC"


def format_date(value: int, style: tuple[str, str] = ("ISO", "MDY")) -> str:
    """Format a date. `style` is the DateStyle setting as (output format, field order)."""
    if value == DATE_INFINITY:
        return "infinity"
    if value == DATE_NEGATIVE_INFINITY:
        return "-infinity"
    name, order = style
    if name == "ISO":
        text, era = _iso_date(value)
        return text + era
    year, month, day = civil_from_days(value)
    shown, era = (year, "") if year > 0 else (1 - year, " BC")
    if name == "German":
        return f"{day:02d}.{month:02d}.{shown:04d}{era}"
    separator = "/" if name == "SQL" else "-"
    first, second = (day, month) if order == "DMY" else (month, day)
    return f"{first:02d}{separator}{second:02d}{separator}{shown:04d}{era}"


def format_timestamp(value: int, style: tuple[str, str] = ("ISO", "MDY"), zone: Zone | None = None) -> str:
    """Format a timestamp in the given DateStyle. With `zone`, `value` is UTC and is shown in that zone."""
    if value == TIMESTAMP_INFINITY:
        return "infinity"
    if value == TIMESTAMP_NEGATIVE_INFINITY:
        return "-infinity"

    offset = 0
    local = value
    if zone is not None:
        offset = zone.offset_at(value)
        local += offset * MICROSECONDS_PER_SECOND
    days, time = divmod(local, MICROSECONDS_PER_DAY)

    # ISO is the only style that shows the zone as an offset: 1997-12-17 07:37:16-08.
    name, order = style
    if name == "ISO":
        text, era = _iso_date(days)
        return f"{text} {format_time(time)}{format_offset(offset) if zone is not None else ''}{era}"

    # The other styles show its abbreviation. The calendar has no year 0, so that number stands for 1 BC.
    year, month, day = civil_from_days(days)
    shown, era = (year, "") if year > 0 else (1 - year, " BC")
    suffix = "" if zone is None else f" {zone.abbreviation_at(value)[:10]}"
    first, second = (day, month) if order == "DMY" else (month, day)
    if name == "SQL":  # 12/17/1997 07:37:16 PST
        return f"{first:02d}/{second:02d}/{shown:04d} {format_time(time)}{suffix}{era}"
    if name == "German":  # 17.12.1997 07:37:16 PST, whatever the order
        return f"{day:02d}.{month:02d}.{shown:04d} {format_time(time)}{suffix}{era}"

    # The style Postgres remains: Wed Dec 17 07:37:16 1997 PST.
    middle = f"{day:02d} {MONTH_NAMES[month - 1]}" if order == "DMY" else f"{MONTH_NAMES[month - 1]} {day:02d}"
    return f"{DAY_NAMES[day_of_week(days)]} {middle} {format_time(time)} {shown:04d}{suffix}{era}"


_DAY_CACHE_SIZE_MAX = 8192


@lru_cache(256)
def _ends(offset: str) -> tuple[bytes, ...]:
    """Return the timestamp suffixes for a UTC offset: `:ss` plus the offset for each second, then the offset alone."""
    return tuple([f"{text}{offset}".encode() for text in (*_SECOND_TEXTS, "")])


_MINUTES = [text.encode() for text in _MINUTE_TEXTS]
_SECONDS_TO_POINT = [b":%02d." % second for second in range(60)]
_THREE_DIGITS = [b"%03d" % number for number in range(1000)]
_LAST_DIGITS = [digits.rstrip(b"0") for digits in _THREE_DIGITS]


def _iso_text_encoder(zone: Zone | None) -> Encoder:
    """Build an encoder for ISO-style timestamps.

    Hot path: the text is assembled from precomputed parts for the day, the minute, and the second with the zone's
    offset.
    """
    days: dict[int, bytes] = {}  # Cached date prefixes. BC dates are not cached.
    minutes = _MINUTES
    moving_zone = None if zone is None or zone.name == "UTC" else zone
    ends = _ends("" if zone is None else "+00")

    def encode(value: int) -> bytes:
        ending = ends
        if moving_zone is not None and TIMESTAMP_NEGATIVE_INFINITY < value < TIMESTAMP_INFINITY:
            offset = moving_zone.offset_at(value)
            ending = _ends(format_offset(offset))
            value += offset * MICROSECONDS_PER_SECOND
        day, time = divmod(value, MICROSECONDS_PER_DAY)
        date = days.get(day)
        if date is None:
            text, era = _iso_date(day) if TIMESTAMP_NEGATIVE_INFINITY < value < TIMESTAMP_INFINITY else ("", "")
            if not text:
                return b"infinity" if value > 0 else b"-infinity"
            if era:
                return f"{text} {format_time(time)}".encode() + ending[-1] + era.encode()
            if len(days) >= _DAY_CACHE_SIZE_MAX:
                days.clear()
            date = days[day] = f"{text} ".encode()
        second, fraction = divmod(time, MICROSECONDS_PER_SECOND)
        if fraction:
            milli, micro = divmod(fraction, 1000)
            digits = _THREE_DIGITS[milli] + _LAST_DIGITS[micro] if micro else _LAST_DIGITS[milli]
            return b"".join((date, minutes[second // 60], _SECONDS_TO_POINT[second % 60], digits, ending[-1]))
        return date + minutes[second // 60] + ending[second % 60]

    return encode


def timestamp_text_encoder(context: Context) -> Encoder:
    """Build a text encoder for timestamps in the session's DateStyle, for bulk row output."""
    style = context.date_style
    if style[0] != "ISO":
        return lambda value: format_timestamp(value, style).encode()
    return _iso_text_encoder(None)


def timestamptz_text_encoder(context: Context) -> Encoder:
    """Build a text encoder for timestamptz in the session's DateStyle and time zone, for bulk row output."""
    style = context.date_style
    zone = context_zone(context)
    if style[0] != "ISO":
        return lambda value: format_timestamp(value, style, zone).encode()
    return _iso_text_encoder(zone)


def round_microseconds(value: int, precision: int) -> int:
    """Round microseconds to `precision` fractional digits of a second, half away from zero."""
    if precision >= 6:
        return value
    unit = (1_000_000, 100_000, 10_000, 1_000, 100, 10)[precision]
    return (value + unit // 2) // unit * unit if value >= 0 else -((-value + unit // 2) // unit * unit)
