"""to_date and to_timestamp: parsing of dates and times with a template (PostgreSQL manual, 9.8).

Templates are parsed by `date_formatting`. Input is read as leniently as in PostgreSQL: spaces before a field are
skipped, a separator in the template matches one separator or nothing, and any other literal character matches any one
character. With FX, the input must line up exactly with the template.

All fields are collected first, and a field that is given twice must have the same value. They are then combined:
century and short year, ISO week or Gregorian date, day of the year, Julian day.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.functions.dates.date_formatting import (
    NOT_DIGITS,
    ROMAN_MONTHS,
    Node,
    first_iso_day,
    parse_template,
)
from frontend.types import oids
from frontend.types.datetime import (
    FULL_DAY_NAMES,
    FULL_MONTH_NAMES,
    JULIAN_DAY_OF_EPOCH,
    check_date,
    check_timestamp,
    civil_from_days,
    context_zone,
    days_from_civil,
    days_in_month,
    local_to_utc,
)
from frontend.types.integers import atoi, saturating_int
from frontend.types.interface import skip_space
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND

_SPACE = " \t\n\r\v\f"
_INTEGER = re.compile(r"[ \t\n\r\v\f]*[+-]?[0-9]+")
_GREGORIAN = frozenset(
    {"DDD", "DD", "D", "DAY", "DY", "MM", "MONTH", "MON", "RM", "WW", "W", "Y,YYY", "YYYY", "YYY", "YY", "Y"}
)
_ISO = frozenset({"IDDD", "ID", "IW", "IYYY", "IYY", "IY", "I"})
_FIELD_OF = {
    "HH24": "hour", "MI": "minute", "SS": "second", "MM": "month", "DD": "day", "IW": "week", "WW": "week",
}  # fmt: skip


@dataclass(slots=True)
class ParsedFields:
    """The field values read from the input. A field that was not given is 0."""

    numbers: dict[str, int] = field(default_factory=dict)
    iso: bool | None = None
    clock12: bool = False
    afternoon: bool = False
    before_christ: bool = False
    year_digits: int = 0
    fraction: int = 0  # In microseconds.
    fraction_digits: int = 6  # The precision to which `fraction` is rounded.
    zone_sign: int = 0

    def get(self, name: str) -> int:
        return self.numbers.get(name, 0)


def _bad_value(text: str, node: Node, detail: str, hint: str | None = None) -> SqlError:
    return SqlError("22007", f'invalid value "{text}" for "{node.key}"', detail=detail, hint=hint)


def _is_separator(character: str) -> bool:
    return " " < character < "\x7f" and not character.isalnum()


def _adjusted_year(year: int) -> int:
    """Expand a year of fewer than four digits to the matching year nearest to 2020."""
    if year < 70:
        return year + 2000
    if year < 100:
        return year + 1900
    if year < 520:
        return year + 2000
    return year + 1000 if year < 1000 else year


class _Reader:
    def __init__(self, text: str, template: str) -> None:
        self.text = text
        self.nodes = parse_template(template)
        self.at = 0
        self.skipped = 0  # Skipped input characters that the template does not account for.
        self.fixed = False
        self.found = ParsedFields()

    def peek(self) -> str:
        return self.text[self.at : self.at + 1]

    def skip_space(self) -> int:
        start, self.at = self.at, skip_space(self.text, self.at)
        return self.at - start

    def read(self) -> ParsedFields:
        self.fixed = any(node.pattern == "FX" for node in self.nodes)
        for place, node in enumerate(self.nodes):
            if self.at >= len(self.text):
                break
            if not self.fixed and (node.key or place == 0):
                self.skipped += self.skip_space()
            if not node.key:
                self._literal(node)
                continue
            if node.pattern == "FX":
                continue
            self._field(place, node)
            if node.suffix in ("TH", "th") and node.pattern not in NOT_DIGITS:
                self.at += 2
            if not self.fixed:
                self.skipped = self.skip_space()
        return self.found

    def _literal(self, node: Node) -> None:
        if not node.quoted and (node.literal in _SPACE or _is_separator(node.literal)):
            if self.fixed:
                self.at += 1
                return
            self.skipped -= 1
            if self.peek() and (self.peek() in _SPACE or _is_separator(self.peek())):
                self.at += 1
                self.skipped += 1
        elif not self.fixed and self.skipped > 0:
            self.skipped -= 1
        else:
            self.at += 1

    # fields

    def set(self, name: str, value: int, node: Node) -> None:
        known = self.found.get(name)
        if known not in (0, value):
            raise SqlError(
                "22007",
                f'conflicting values for "{node.key}" field in formatting string',
                detail="This value contradicts a previous setting for the same field type.",
            )
        self.found.numbers[name] = value

    def _is_open_ended(self, place: int) -> bool:
        """Check whether the field may consume all following digits because the next node cannot start with one."""
        node = self.nodes[place]
        if node.suffix in ("TH", "th") or place + 1 == len(self.nodes):
            return True
        following = self.nodes[place + 1]
        return following.pattern in NOT_DIGITS if following.key else not following.literal.isdigit()

    def integer(self, place: int, width: int) -> tuple[int, int]:
        """Read an integer field and return (value, number of characters consumed)."""
        node = self.nodes[place]
        start = self.at
        self.skip_space()
        shown = self.text[self.at : self.at + width]
        if node.fill_mode or self._is_open_ended(place):
            found = _INTEGER.match(self.text, self.at)
        else:
            if len(shown) < width:
                raise SqlError(
                    "22007",
                    f'source string too short for "{node.key}" formatting field',
                    detail=f"Field requires {width} characters, but only {len(shown)} remain.",
                    hint='If your source string is not fixed-width, try using the "FM" modifier.',
                )
            found = _INTEGER.match(self.text, self.at, self.at + width)
            if found is not None and found.end() - self.at < width:
                raise _bad_value(
                    shown,
                    node,
                    f"Field requires {width} characters, but only {found.end() - self.at} could be parsed.",
                    'If your source string is not fixed-width, try using the "FM" modifier.',
                )
        if found is None:
            raise _bad_value(shown, node, "Value must be an integer.")
        self.at = found.end()
        value = saturating_int(found[0])
        if not -(2**31) <= value < 2**31:
            raise SqlError(
                "22008",
                f'value for "{node.key}" in source string is out of range',
                detail=f"Value must be in the range {-(2**31)} to {2**31 - 1}.",
            )
        return value, self.at - start

    def word(self, node: Node, words: tuple[str, ...]) -> int:
        """Consume the first of `words` that matches the input, ignoring case, and return its index."""
        rest = self.text[self.at :].lower()
        for index, candidate in enumerate(words):
            if rest.startswith(candidate.lower()):
                self.at += len(candidate)
                return index
        shown = re.split(r"[ \t\n\r\v\f]", self.text[self.at :], maxsplit=1)[0]
        raise _bad_value(shown, node, "The given value did not match any of the allowed values for this field.")

    def _mode(self, node: Node) -> None:
        iso = node.pattern in _ISO
        if not iso and node.pattern not in _GREGORIAN:  # The pattern fits both conventions.
            return
        if self.found.iso not in (None, iso):
            raise SqlError(
                "22007",
                "invalid combination of date conventions",
                hint="Do not mix Gregorian and ISO week date conventions in a formatting template.",
            )
        self.found.iso = iso

    def _field(self, place: int, node: Node) -> None:
        """Read the input for one pattern. The number given to `integer` is the pattern's usual width in digits."""
        self._mode(node)
        found = self.found
        match node.pattern:
            # AM, PM, AD and BC modify other fields, and are applied when all have been read.
            case "A.M." | "P.M." | "AM" | "PM":
                words = ("a.m.", "p.m.") if "." in node.key else ("am", "pm")
                found.afternoon = self.word(node, words) == 1
                found.clock12 = True
            case "A.D." | "B.C." | "AD" | "BC":
                words = ("a.d.", "b.c.") if "." in node.key else ("ad", "bc")
                found.before_christ = self.word(node, words) == 1
            case "HH" | "HH12":
                self.set("hour", self.integer(place, 2)[0], node)
                found.clock12 = True
            case "HH24" | "MI" | "SS" | "MM" | "DD" | "WW" | "CC" | "TZM" | "IW":
                self.set(_FIELD_OF.get(node.pattern, node.pattern), self.integer(place, 2)[0], node)
            case "SSSS" | "SSSSS":
                self.set("SSSS", self.integer(place, len(node.key))[0], node)
            case "MS" | "US" | "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6":
                self._fraction(place, node)
            case "TZH":
                self._zone_hours(place, node)
            case "TZ" | "OF":
                raise SqlError("0A000", f'formatting field "{node.key}" is only supported in to_char')
            # Names of months and days. Several patterns set the same field, and `set` checks that they agree.
            case "MONTH":
                self.set("month", self.word(node, FULL_MONTH_NAMES) + 1, node)
            case "MON":
                self.set("month", self.word(node, tuple(name[:3] for name in FULL_MONTH_NAMES)) + 1, node)
            case "DAY":
                self.set("weekday", self.word(node, FULL_DAY_NAMES) + 1, node)
            case "DY":
                self.set("weekday", self.word(node, tuple(name[:3] for name in FULL_DAY_NAMES)) + 1, node)
            case "RM":  # Longer numerals are tried first, or III would match as I.
                numeral = self.word(node, tuple(sorted(ROMAN_MONTHS, key=len, reverse=True)))
                self.set("month", ROMAN_MONTHS.index(sorted(ROMAN_MONTHS, key=len, reverse=True)[numeral]) + 1, node)
            case "DDD" | "IDDD":
                self.set("yearday", self.integer(place, 3)[0], node)
            case "D":
                self.set("weekday", self.integer(place, 1)[0], node)
            case "ID":
                day = self.integer(place, 1)[0] + 1  # ID counts from Monday = 1, "weekday" from Sunday = 1.
                self.set("weekday", 1 if day > 7 else day, node)
            case "W" | "J":
                self.set(node.pattern, self.integer(place, 1)[0], node)
            case "Q":
                self.integer(place, 1)  # read and ignored, as in PostgreSQL
            case _:
                self._year(place, node)

    def _fraction(self, place: int, node: Node) -> None:
        digits = {"MS": 3, "US": 6}.get(node.pattern)
        value, length = self.integer(place, digits or int(node.pattern[2]))
        self.set(node.pattern[:2], value, node)
        if digits is None:
            self.found.fraction_digits = int(node.pattern[2])
            digits = 6
        value *= 10 ** max(digits - length, 0)
        self.found.fraction += value * 10 ** (6 - digits)

    def _zone_hours(self, place: int, node: Node) -> None:
        if self.peek() and self.peek() in "+- ":
            self.found.zone_sign = -1 if self.peek() == "-" else 1
            self.at += 1
        else:  # The sign may already have been consumed as a separator.
            self.found.zone_sign = -1 if self.skipped > 0 and self.text[self.at - 1] == "-" else 1
        self.set("TZH", self.integer(place, 2)[0], node)

    def _year(self, place: int, node: Node) -> None:
        if node.pattern == "Y,YYY":
            found = re.compile(r"\s*(\d+),(\d{1,3})", re.ASCII).match(self.text, self.at)
            if found is None:
                raise SqlError("22007", 'invalid input string for "Y,YYY"')
            self.set("year", atoi(found[1]) * 1000 + int(found[2]), node)
            self.at = found.end()
            self.found.year_digits = 4
            return
        width = len(node.pattern)
        value, length = self.integer(place, width)
        if length < 4 and width < 4:
            value = _adjusted_year(value)
        self.set("year", value, node)
        self.found.year_digits = width


class _ExactReader(_Reader):
    """A reader for the SQL standard's rules, under which the input must match the whole template exactly."""

    def read(self) -> ParsedFields:
        self.fixed = True
        for place, node in enumerate(self.nodes):
            if self.at >= len(self.text):
                raise SqlError("22007", "input string is too short for datetime format")
            if not node.key:
                if self.peek() != node.literal:
                    raise SqlError(
                        "22007", f'unmatched format {"character" if node.quoted else "separator"} "{node.literal}"'
                    )
                self.at += 1
            elif node.pattern != "FX":
                self._field(place, node)
                self.at += 2 * (node.suffix in ("TH", "th") and node.pattern not in NOT_DIGITS)
        if self.text[self.at :].strip(_SPACE):
            raise SqlError("22007", "trailing characters remain in input string after datetime format")
        return self.found


# ── combining the fields ────────────────────────────────────────────────────────────────────────────────────────────


def _overflow(text: str) -> SqlError:
    return SqlError("22008", f'date/time field value out of range: "{text}"')


def _year_of(found: ParsedFields) -> int | None:
    """Return the astronomical year (0 is 1 BC), or None if neither year nor century was given."""
    year, century = found.get("year"), found.get("CC")
    if year:
        # CC counts only next to a year of at most two digits. The 21st century is 2001 to 2100, so the year 00 is a
        # century's last. Before Christ, the years count backward.
        if century and found.year_digits <= 2:
            century = -century if found.before_christ else century
            short = year % 100
            if short:
                return short + (century - 1) * 100 if century >= 0 else (century + 1) * 100 - short + 1
            return century * 100 + (0 if century >= 0 else 1)
        # Otherwise the year stands alone. There is no year 0 between 1 BC and 1 AD.
        year = -year if found.before_christ else year
        return year + 1 if year < 0 else year
    if century:  # A century alone means its first year.
        century = -century if found.before_christ else century
        return (century - 1) * 100 + 1 if century >= 0 else century * 100 + 1
    return None


def _hour_of(found: ParsedFields) -> int:
    hour = found.get("hour")
    if not found.clock12:
        return hour
    if not 1 <= hour <= 12:
        raise SqlError(
            "22007",
            f'hour "{hour}" is invalid for the 12-hour clock',
            hint="Use the 24-hour clock, or give an hour between 1 and 12.",
        )
    if found.afternoon:
        return hour + 12 if hour < 12 else hour
    return 0 if hour == 12 else hour


def _date_of(found: ParsedFields, text: str) -> int:
    """Return the date that the fields describe, as days since 2000-01-01."""
    year, month, day = _year_of(found), found.get("month") or 1, found.get("day") or 1
    year_day = found.get("yearday")

    # As in PostgreSQL's do_to_timestamp, later fields override earlier ones: the Julian day, then the weeks.
    if found.get("J"):
        year, month, day = civil_from_days(found.get("J") - JULIAN_DAY_OF_EPOCH)
    week = found.get("week")
    if week:
        if found.iso:
            weekday = found.get("weekday")
            # `weekday` counts from Sunday = 1, but ISO weeks begin on Monday.
            offset = (weekday + 5) % 7 if weekday else 0
            year, month, day = civil_from_days(first_iso_day(year or 0) + (week - 1) * 7 + offset)
        else:  # WW counts from January 1, whichever weekday that is.
            year_day = (week - 1) * 7 + 1
    if found.get("W"):  # The week of the month gives its first day, unless there is a day too.
        day = (found.get("W") - 1) * 7 + 1
        day = found.get("day") or day

    # A day of the year applies unless both a month and a day were given.
    if year_day and (month <= 1 or day <= 1):
        if year is None and not found.before_christ:
            raise SqlError("22007", "cannot calculate day of year without year information")
        start = first_iso_day(year or 0) if found.iso else days_from_civil(year or 0, 1, 1)
        last = 371 if found.iso else 365 + (days_in_month(year or 0, 2) == 29)
        if not 1 <= year_day <= last:
            raise _overflow(text)
        return start + year_day - 1

    # Without a year, the date is in 1 BC.
    if year is None:
        year = 0
    if not 1 <= month <= 12 or not 1 <= day <= days_in_month(year, month):
        raise _overflow(text)
    return days_from_civil(year, month, day)


def _parse(text: str, template: str, reader: type[_Reader] = _Reader) -> tuple[int, int, int | None]:
    """Return (days since 2000-01-01, microseconds since midnight, seconds east of UTC or None)."""
    found = reader(text, template).read()
    hour, minute, second = found.get("hour"), found.get("minute"), found.get("second")
    if found.get("SSSS"):
        total = found.get("SSSS")
        hour, minute, second = total // 3600, total // 60 % 60, total % 60
    if found.get("hour") or found.clock12:
        hour = _hour_of(found)
    days = _date_of(found, text)
    if not (0 <= hour < 24 and 0 <= minute < 60 and 0 <= second < 60 and 0 <= found.fraction < MICROSECONDS_PER_SECOND):
        raise _overflow(text)
    unit = 10 ** (6 - found.fraction_digits)
    fraction = (found.fraction + unit // 2) // unit * unit
    offset = None
    if found.zone_sign or "TZM" in found.numbers:  # TZM without TZH counts as east of UTC.
        if found.get("TZH") > 15 or found.get("TZM") >= 60 or found.get("TZH") < 0 or found.get("TZM") < 0:
            raise SqlError("22009", f'time zone displacement out of range: "{text}"')
        offset = (found.zone_sign or 1) * (found.get("TZH") * 3600 + found.get("TZM") * 60)
    return days, ((hour * 60 + minute) * 60 + second) * MICROSECONDS_PER_SECOND + fraction, offset


def parse_exactly(text: str, template: str) -> tuple[int, Any, int]:
    """Parse a date or time for jsonpath's .datetime(), whose type depends on the fields of the template.

    Return the type OID, the value, and the zone in seconds east of UTC. Raises 22007, 22008 or 22009.
    """
    nodes = parse_template(template)
    for node in nodes:
        if not node.key and not node.quoted and node.literal not in "-./,':; ":
            raise SqlError("22007", f'invalid datetime format separator: "{node.literal}"')
    days, microseconds, offset = _parse(text, template, _ExactReader)
    fields = {node.pattern for node in nodes if node.key} - {"FX", "TZH", "TZM"}
    times = {name for name in fields if name.startswith(("HH", "MI", "SS", "MS", "US", "FF", "AM", "PM", "A.M", "P.M"))}
    if not times and (offset is not None or not fields):
        raise SqlError("22007", f"datetime format is {'zoned but' if fields else 'not dated and'} not timed")
    if not times:
        return oids.DATE, check_date(days), 0
    if fields == times:
        return (oids.TIME, microseconds, 0) if offset is None else (oids.TIMETZ, (microseconds, -offset), offset)
    value = days * MICROSECONDS_PER_DAY + microseconds - (offset or 0) * MICROSECONDS_PER_SECOND
    return oids.TIMESTAMP if offset is None else oids.TIMESTAMPTZ, check_timestamp(value), offset or 0


@scalar("to_date(text,text)")
def to_date(text: str, template: str) -> int:
    return check_date(_parse(text, template)[0])


@scalar("to_timestamp(text,text)", context=True)
def to_timestamp(context: Context, text: str, template: str) -> int:
    days, microseconds, offset = _parse(text, template)
    local = days * MICROSECONDS_PER_DAY + microseconds
    if offset is not None:
        return check_timestamp(local - offset * MICROSECONDS_PER_SECOND)
    return local_to_utc(check_timestamp(local), context_zone(context))
