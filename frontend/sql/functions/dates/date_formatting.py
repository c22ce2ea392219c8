"""to_char for dates and times (PostgreSQL manual, 9.8, tables 9.26 and 9.27). Parsing is in `date_parsing`.

    template ─▶ parse (cached) ─▶ nodes: a pattern with its modifiers, or one literal character
    timestamp ─▶ Fields (broken-down local time) ─▶ one writer per pattern (`_WRITERS`)

The locale is always C, so month and day names are English even with the TM modifier. Intervals use the same writers,
except for the patterns that need a calendar date.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from math import fmod

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import text_cache
from frontend.sql.functions.dates.datetime_fields import iso_week
from frontend.sql.functions.numeric.number_formatting import ordinal_suffix
from frontend.types.datetime import (
    FULL_DAY_NAMES,
    FULL_MONTH_NAMES,
    JULIAN_DAY_OF_EPOCH,
    Interval,
    civil_from_days,
    context_zone,
    day_of_week,
    days_from_civil,
    infinity_sign,
    is_infinite_timestamp,
    utc_to_local,
)
from frontend.types.interval import interval_fields
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND

ROMAN_MONTHS = ("I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII")
_NAME_WIDTH = 9  # Length of the longest names: September, Wednesday.

# Each pattern precedes the patterns that are its prefixes. All of them also match in lower case.
_PATTERNS = (
    "A.D.", "A.M.", "AD", "AM", "B.C.", "BC", "CC", "DAY", "DDD", "DD", "DY", "D", "FF1", "FF2", "FF3", "FF4", "FF5",
    "FF6", "FX", "HH24", "HH12", "HH", "IDDD", "ID", "IW", "IYYY", "IYY", "IY", "I", "J", "MI", "MM", "MONTH", "MON",
    "MS", "OF", "P.M.", "PM", "Q", "RM", "SSSSS", "SSSS", "SS", "TZH", "TZM", "TZ", "US", "WW", "W", "Y,YYY", "YYYY",
    "YYY", "YY", "Y",
)  # fmt: skip
_SPELLINGS = [spelling for pattern in _PATTERNS for spelling in (pattern, pattern.lower())]
_SPELLINGS += ["Month", "Mon", "Day", "Dy"]
_SPELLINGS.sort(key=lambda spelling: -len(spelling))
_TOKEN = re.compile(
    r"(?P<prefix>(?:FM|fm|TM|tm)*)(?P<key>" + "|".join(map(re.escape, _SPELLINGS)) + r")(?P<suffix>TH|th|SP)?"
    r'|(?:FM|fm|TM|tm)+|"(?P<quoted>(?:\\.|[^"\\])*)"?|\\(?P<escaped>")|(?P<other>.)',
    re.DOTALL,
)


@dataclass(frozen=True, slots=True)
class Node:
    """One element of a template: a pattern, or a literal character if `key` is empty.

    `key` is the pattern as spelled in the template, and `pattern` is its upper-case form.
    """

    key: str
    pattern: str
    fill_mode: bool
    fill_name: bool  # FM or TM was given, so names are not padded.
    suffix: str
    literal: str
    quoted: bool


@text_cache(512)
def parse_template(text: str) -> tuple[Node, ...]:
    """Split a date/time template into pattern nodes and literal characters."""
    nodes: list[Node] = []
    for token in _TOKEN.finditer(text):
        if token["key"] is not None:
            prefix, key = token["prefix"].upper(), token["key"]
            nodes.append(Node(key, key.upper(), "FM" in prefix, bool(prefix), token["suffix"] or "", "", False))
        elif token["quoted"] is not None:
            literal = re.sub(r"\\(.)", r"\1", token["quoted"], flags=re.DOTALL)
            nodes.extend(Node("", "", False, False, "", character, True) for character in literal)
        elif token["escaped"] or token["other"]:
            nodes.append(
                Node("", "", False, False, "", token["escaped"] or token["other"], token["escaped"] is not None)
            )
    return tuple(nodes)


@dataclass(slots=True)
class Fields:
    """A broken-down timestamp or interval. `days` counts from 2000-01-01 and is unused if `is_interval` is set."""

    year: int
    month: int
    day: int
    hour: int
    minute: int
    second: int
    microsecond: int
    days: int
    is_interval: bool = False
    zone_offset: int | None = None  # Seconds east of UTC, or None without a time zone.
    zone_name: str = ""


# ── ISO weeks ───────────────────────────────────────────────────────────────────────────────────────────────────────


def first_iso_day(year: int) -> int:
    """Return the Monday on which an ISO year begins, as days since 2000-01-01."""
    fourth = days_from_civil(year, 1, 4)
    return fourth - (day_of_week(fourth) + 6) % 7


# ── writing ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _padded(value: int, width: int, node: Node) -> str:
    """Format `value` zero-padded to `width` digits, not counting the sign. FM disables the padding."""
    if node.fill_mode:
        return str(value)
    return f"{value:0{width + (value < 0)}d}"


def _cased(text: str, node: Node) -> str:
    """Convert a month or day name to the letter case in which its pattern is written."""
    if node.key.isupper():
        return text.upper()
    return text.lower() if node.key.islower() else text


def _name(text: str, node: Node) -> str:
    return _cased(text, node) if node.fill_name else _cased(text, node).ljust(_NAME_WIDTH)


def _shown_year(fields: Fields, year: int) -> int:
    return year if fields.is_interval or year > 0 else 1 - year


def _days(fields: Fields) -> int:
    """Return the days since 2000-01-01. An interval's fields are interpreted as if they were a date."""
    if not fields.is_interval:
        return fields.days
    year, month = divmod(fields.year * 12 + fields.month - 1, 12)
    return days_from_civil(year, month + 1, 1) + fields.day - 1


def _year_of(fields: Fields, node: Node) -> int:
    if node.pattern.startswith("I"):
        year = iso_week(_days(fields))[0]
    else:
        year = fields.year
    return _shown_year(fields, year)


def _half_day(fields: Fields, node: Node) -> str:
    return _abbreviation("P.M." if fmod(fields.hour, 24) >= 12 else "A.M.", node)


def _era(fields: Fields, node: Node) -> str:
    return _abbreviation("B.C." if fields.year <= 0 else "A.D.", node)


def _abbreviation(text: str, node: Node) -> str:
    return _cased(text if "." in node.key else text.replace(".", ""), node)


def _hour12(fields: Fields, node: Node) -> str:
    hour = abs(fields.hour) % 12
    return _padded((12 if hour == 0 else hour) * (-1 if fields.hour < 0 and hour else 1), 2, node)


def _year_day(fields: Fields) -> int:
    if fields.is_interval:
        return (fields.year * 12 + fields.month) * 30 + fields.day
    return fields.days - days_from_civil(fields.year, 1, 1) + 1


def _quarter(fields: Fields, node: Node) -> str:
    return str((fields.month - 1) // 3 + 1) if fields.month else ""


def _century(fields: Fields, node: Node) -> str:
    if fields.is_interval:
        century = int(fields.year / 100)
    elif fields.year > 0:
        century = (fields.year - 1) // 100 + 1
    else:
        century = -(-fields.year // 100) - 1
    return _padded(century, 2, node) if -99 <= century <= 99 else str(century)


def _iso_year(fields: Fields, node: Node) -> str:
    year = _year_of(fields, node)
    return str(year) if node.fill_mode else f"{year:0{4 + (_shown_year(fields, fields.year) < 0)}d}"


def _year_with_comma(fields: Fields, node: Node) -> str:
    year = _shown_year(fields, fields.year)
    thousands = int(year / 1000)
    return f"{thousands},{year - thousands * 1000:03d}"


def _roman_month(fields: Fields, node: Node) -> str:
    if not fields.month and not fields.year:
        return ""
    if fields.month:
        number = fields.month - 1 if fields.month > 0 else fields.month + 12
    else:
        number = 11 if fields.year >= 0 else 0
    text = ROMAN_MONTHS[number] if node.key.isupper() else ROMAN_MONTHS[number].lower()
    return text if node.fill_mode else text.ljust(4)


def _julian(fields: Fields, node: Node) -> str:
    return str(_days(fields) + JULIAN_DAY_OF_EPOCH)


def _zone_offset(fields: Fields, node: Node) -> str:
    offset = fields.zone_offset or 0
    hours, minutes = divmod(abs(offset) // 60, 60)
    sign = "-" if offset < 0 else "+"
    shown = str(hours) if node.fill_mode else f"{hours:02d}"
    return f"{sign}{shown}{f':{minutes:02d}' if minutes else ''}"


def _zone_hours(fields: Fields, node: Node) -> str:
    offset = fields.zone_offset or 0
    return f"{'-' if offset < 0 else '+'}{abs(offset) // 3600:02d}"


def _fraction(digits: int) -> Callable[[Fields, Node], str]:
    divisor = 10 ** (6 - digits)

    return lambda fields, node: f"{int(fields.microsecond / divisor):0{digits + (fields.microsecond <= -divisor)}d}"


def _year_digits(digits: int) -> Callable[[Fields, Node], str]:
    return lambda fields, node: _padded(int(fmod(_year_of(fields, node), 10**digits)), digits, node)


_CALENDAR_WRITERS: dict[str, Callable[[Fields, Node], str]] = {
    **dict.fromkeys(("A.D.", "B.C.", "AD", "BC"), _era),
    "MONTH": lambda fields, node: _name(FULL_MONTH_NAMES[fields.month - 1], node),
    "MON": lambda fields, node: _cased(FULL_MONTH_NAMES[fields.month - 1][:3], node),
    "DAY": lambda fields, node: _name(FULL_DAY_NAMES[day_of_week(fields.days)], node),
    "DY": lambda fields, node: _cased(FULL_DAY_NAMES[day_of_week(fields.days)][:3], node),
    "D": lambda fields, node: str(day_of_week(fields.days) + 1),
    "ID": lambda fields, node: str(day_of_week(fields.days) or 7),
    "IDDD": lambda fields, node: _padded(fields.days - first_iso_day(iso_week(fields.days)[0]) + 1, 3, node),
    "IW": lambda fields, node: _padded(iso_week(fields.days)[1], 2, node),
    "TZ": lambda fields, node: fields.zone_name.lower() if node.key.islower() else fields.zone_name,
    "TZH": _zone_hours,
    "TZM": lambda fields, node: f"{abs(fields.zone_offset or 0) % 3600 // 60:02d}",
    "OF": _zone_offset,
}
"""The patterns that cannot be applied to an interval."""

_WRITERS: dict[str, Callable[[Fields, Node], str]] = {
    "A.M.": _half_day, "P.M.": _half_day, "AM": _half_day, "PM": _half_day,
    **_CALENDAR_WRITERS,
    "HH": _hour12, "HH12": _hour12,
    "HH24": lambda fields, node: _padded(fields.hour, 2, node),
    "MI": lambda fields, node: _padded(fields.minute, 2, node),
    "SS": lambda fields, node: _padded(fields.second, 2, node),
    "SSSS": lambda fields, node: str(fields.hour * 3600 + fields.minute * 60 + fields.second),
    "SSSSS": lambda fields, node: str(fields.hour * 3600 + fields.minute * 60 + fields.second),
    "MS": _fraction(3), "US": _fraction(6), "FF1": _fraction(1), "FF2": _fraction(2), "FF3": _fraction(3),
    "FF4": _fraction(4), "FF5": _fraction(5), "FF6": _fraction(6),
    "MM": lambda fields, node: _padded(fields.month, 2, node),
    "DDD": lambda fields, node: _padded(_year_day(fields), 3, node),
    "DD": lambda fields, node: str(fields.day) if node.fill_mode else f"{fields.day:02d}",
    "WW": lambda fields, node: _padded(int((_year_day(fields) - 1) / 7) + 1, 2, node),
    "W": lambda fields, node: str(int((fields.day - 1) / 7) + 1), "Q": _quarter, "CC": _century,
    "Y,YYY": _year_with_comma, "YYYY": lambda fields, node: _padded(_year_of(fields, node), 4, node),
    "IYYY": _iso_year, "YYY": _year_digits(3), "IYY": _year_digits(3),
    "YY": _year_digits(2), "IY": _year_digits(2), "Y": _year_digits(1), "I": _year_digits(1),
    "RM": _roman_month, "J": _julian, "FX": lambda fields, node: "",
}  # fmt: skip
NOT_DIGITS = frozenset(
    {"A.D.", "A.M.", "AD", "AM", "B.C.", "BC", "DAY", "DY", "FX", "MONTH", "MON", "OF", "P.M.", "PM", "RM", "TZ", "TZH"}
)
_WITHOUT_ORDINAL = NOT_DIGITS | {"TZM"}


def write_fields(fields: Fields, template: str) -> str:
    """Format `fields` according to a to_char template."""
    result = []
    for node in parse_template(template):
        if not node.key:
            result.append(node.literal)
            continue
        if fields.is_interval and node.pattern in _CALENDAR_WRITERS:
            hint = "Intervals are not tied to specific calendar dates."
            raise SqlError("22007", "invalid format specification for an interval value", hint=hint)
        text = _WRITERS[node.pattern](fields, node)
        if node.suffix in ("TH", "th") and node.pattern not in _WITHOUT_ORDINAL and text:
            suffix = ordinal_suffix(text)
            text += suffix.upper() if node.suffix == "TH" else suffix
        result.append(text)
    return "".join(result)


def fields_of(local: int) -> Fields:
    """Break a finite local timestamp (microseconds since 2000-01-01) into its fields."""
    days, rest = divmod(local, MICROSECONDS_PER_DAY)
    seconds, microsecond = divmod(rest, MICROSECONDS_PER_SECOND)
    year, month, day = civil_from_days(days)
    return Fields(year, month, day, seconds // 3600, seconds // 60 % 60, seconds % 60, microsecond, days)


@scalar("to_char(timestamp,text)")
def timestamp_to_char(value: int, template: str) -> str | None:
    if not template or is_infinite_timestamp(value):
        return None
    return write_fields(fields_of(value), template)


@scalar("to_char(timestamptz,text)", context=True)
def timestamptz_to_char(context: Context, value: int, template: str) -> str | None:
    if not template or is_infinite_timestamp(value):
        return None
    zone = context_zone(context)
    fields = fields_of(utc_to_local(value, zone))
    fields.zone_offset = zone.offset_at(value)
    fields.zone_name = zone.abbreviation_at(value)
    return write_fields(fields, template)


@scalar("to_char(interval,text)")
def interval_to_char(value: Interval, template: str) -> str | None:
    if infinity_sign(value) or not template:
        return None
    return write_fields(Fields(*interval_fields(value), 0, is_interval=True), template)
