"""Time zones. Names, abbreviations, POSIX specifications and fixed offsets all share the `Zone` interface.

The rules come from the IANA database through `zoneinfo`. Timestamps outside the range of Python's datetime (years 1 to
9999) are shifted into it by whole 400-year cycles, since the calendar repeats and so do the rules in effect at either
end. A zone caches the offset of each day that starts and ends with the same offset, so a conversion costs one
dictionary lookup (about 0.15 µs) except on transition days.
"""

from __future__ import annotations

import io
import re
import struct
import zoneinfo
from datetime import UTC, datetime, timedelta
from functools import cache

from frontend.errors import SqlError
from frontend.evaluation.large_values import text_cache
from frontend.types.pg_type import load_rows

MICROSECONDS_PER_DAY = 86_400_000_000
MICROSECONDS_PER_SECOND = 1_000_000
_CYCLE_MICROSECONDS = 146_097 * MICROSECONDS_PER_DAY  # 400 Gregorian years
_EPOCH = datetime(2000, 1, 1)
_EPOCH_UTC = datetime(2000, 1, 1, tzinfo=UTC)
_LOW = -1998 * 365 * MICROSECONDS_PER_DAY  # safely after 0001-01-02
_HIGH = 7998 * 365 * MICROSECONDS_PER_DAY  # safely before 9999-12-30
_DAY_CACHE_SIZE_MAX = 100_000


class Zone:
    """A time zone. Offsets are in seconds east of UTC, and timestamps in microseconds since 2000-01-01."""

    __slots__ = ("_days", "_rules", "name")

    def __init__(self, name: str, rules: zoneinfo.ZoneInfo) -> None:
        self.name = name
        self._rules = rules
        self._days: dict[int, int] = {}

    def offset_at(self, utc: int) -> int:
        """Return the offset in effect at a UTC timestamp."""
        day = utc // MICROSECONDS_PER_DAY
        offset = self._days.get(day)
        if offset is not None:
            return offset
        first = self._offset_at(day * MICROSECONDS_PER_DAY)
        last = self._offset_at((day + 1) * MICROSECONDS_PER_DAY - 1)
        if first != last:
            return self._offset_at(utc)
        if len(self._days) >= _DAY_CACHE_SIZE_MAX:
            self._days.clear()
        self._days[day] = first
        return first

    def _local(self, utc: int) -> datetime:
        instant = _EPOCH_UTC + timedelta(microseconds=_into_range(utc))
        return instant.astimezone(self._rules)

    def _offset_at(self, utc: int) -> int:
        offset = self._local(utc).utcoffset()
        assert offset is not None
        return round(offset.total_seconds())

    def abbreviation_at(self, utc: int) -> str:
        """Return the abbreviation in effect at a UTC timestamp, such as EST, CEST or +03."""
        return self._local(utc).tzname() or ""

    def offset_of_local(self, local: int) -> int:
        """Return the offset that applies to a local timestamp.

        As in PostgreSQL, a time skipped in spring uses the offset before the transition, and a time repeated in autumn
        uses the offset after it.
        """
        naive = _EPOCH + timedelta(microseconds=_into_range(local))
        early = naive.replace(tzinfo=self._rules, fold=0).utcoffset()
        late = naive.replace(tzinfo=self._rules, fold=1).utcoffset()
        assert early is not None
        assert late is not None
        return round(min(early, late).total_seconds())


class FixedZone(Zone):
    """A time zone with a constant offset."""

    __slots__ = ("_abbreviation", "_offset")

    def __init__(self, name: str, offset: int, abbreviation: str | None = None) -> None:
        self.name = name
        self._offset = offset
        self._abbreviation = abbreviation if abbreviation is not None else name

    def offset_at(self, utc: int) -> int:
        return self._offset

    def abbreviation_at(self, utc: int) -> str:
        return self._abbreviation

    def offset_of_local(self, local: int) -> int:
        return self._offset


def _into_range(timestamp: int) -> int:
    if timestamp < _LOW:
        return timestamp + -((timestamp - _LOW) // _CYCLE_MICROSECONDS) * _CYCLE_MICROSECONDS
    if timestamp > _HIGH:
        return timestamp - -((_HIGH - timestamp) // _CYCLE_MICROSECONDS) * _CYCLE_MICROSECONDS
    return timestamp


_POSIX = re.compile(
    r"(?P<standard><[A-Za-z0-9+:-]+>|[A-Za-z]{3,})?(?P<offset>[+-]?\d{1,2}(?::\d{1,2}){0,2})"
    r"(?:(?P<daylight><[A-Za-z0-9+:-]+>|[A-Za-z]{3,})(?P<rest>[+-]?\d{1,2}(?::\d{1,2}){0,2})?(?P<rules>,.*)?)?\Z"
)


@cache
def zone_names() -> dict[str, str]:
    """Return the name of each known time zone, keyed by its lowercase form."""
    return {name.lower(): name for name in zoneinfo.available_timezones()}


_UTC_NAMES = {
    name.lower(): name
    for name in ("UTC", "GMT", "Etc/UTC", "UCT", "Zulu", "Etc/GMT", "Etc/UCT", "Etc/Zulu", "Greenwich", "Universal")
}
"""Most sessions only use these zones, which avoids `zone_names`, whose first call takes tens of milliseconds."""


@text_cache(4096)
def find_zone(name: str) -> Zone | None:
    """Look up a zone by case-insensitive IANA name or POSIX specification. Return None if it is unknown."""
    lowered = name.lower()
    canonical = _UTC_NAMES.get(lowered)
    if canonical is not None:
        return FixedZone(canonical, 0, "GMT" if "gmt" in lowered or lowered == "greenwich" else "UTC")
    canonical_name = zone_names().get(lowered)
    if canonical_name is None:
        return _posix_zone(name)
    rules = zoneinfo.ZoneInfo(canonical_name)
    offset = rules.utcoffset(None)  # Only a zone whose offset has never changed has one without a date.
    if offset is not None:
        return FixedZone(canonical_name, int(offset.total_seconds()), rules.tzname(None))
    return Zone(canonical_name, rules)


def _posix_zone(name: str) -> Zone | None:
    match = _POSIX.match(name)
    if match is None:
        return None
    offset = _posix_seconds(match["offset"])
    if abs(offset) > 167 * 3600:
        return None
    standard = (match["standard"] or "").strip("<>")
    if match["daylight"] is None:
        return FixedZone(name, -offset, standard)
    rules = match["rules"] or ",M3.2.0,M11.1.0"
    try:
        footer = f"{match['standard']}{match['offset']}{match['daylight']}{match['rest'] or ''}{rules}"
        return Zone(name, zoneinfo.ZoneInfo.from_file(io.BytesIO(_tzif(footer, -offset)), key=name))
    except ValueError:
        return None


def _posix_seconds(text: str) -> int:
    sign = -1 if text.startswith("-") else 1
    parts = [int(part) for part in text.lstrip("+-").split(":")] + [0, 0]
    return sign * (parts[0] * 3600 + parts[1] * 60 + parts[2])


def _tzif(footer: str, offset: int) -> bytes:
    """Build a TZif file (RFC 8536) without transitions, whose footer holds the rules."""
    header = b"TZif2" + bytes(15) + struct.pack(">6l", 0, 0, 0, 0, 1, 4)
    body = struct.pack(">lbb", offset, 0, 0) + b"LMT\0"
    return header + body + header + body + b"\n" + footer.encode() + b"\n"


class Abbreviation:
    """An entry in PostgreSQL's default abbreviation set: a fixed offset, or a zone whose history defines it."""

    __slots__ = ("is_daylight", "offset", "zone")

    def __init__(self, offset: int | None, is_daylight: bool, zone: str | None) -> None:
        self.offset = offset
        self.is_daylight = is_daylight
        self.zone = zone


@cache
def abbreviations() -> dict[str, Abbreviation]:
    """Return the default time zone abbreviations, keyed in lower case."""
    return {row[0]: Abbreviation(row[1], row[2], row[3]) for row in load_rows("timezone_abbreviations")[1]}


@text_cache(1024)
def zone_of_abbreviation(word: str) -> Zone | None:
    """Return the zone for an abbreviation, or None if it is unknown.

    EST is always UTC-5, whereas MSK means whichever offset Moscow called MSK at the time.
    """
    entry = abbreviations().get(word.lower())
    if entry is None:
        return None
    if entry.offset is not None:
        return FixedZone(word.upper(), entry.offset)
    assert entry.zone is not None
    zone = find_zone(entry.zone)
    return None if zone is None else _AbbreviatedZone(word.upper(), zone)


class _AbbreviatedZone(Zone):
    """An abbreviation whose offset changed during the history of its zone."""

    __slots__ = ("_zone",)

    def __init__(self, abbreviation: str, zone: Zone) -> None:
        super().__init__(abbreviation, zone._rules)
        self._zone = zone

    def offset_at(self, utc: int) -> int:
        """Return the offset that the abbreviation denoted at `utc`, or else at its nearest earlier or later use."""
        if self._zone.abbreviation_at(utc) == self.name:
            return self._zone.offset_at(utc)
        for distance in range(1, 60):  # Search in half-year steps, trying the earlier time first.
            for candidate in (utc - distance * _HALF_YEAR, utc + distance * _HALF_YEAR):
                if self._zone.abbreviation_at(candidate) == self.name:
                    return self._zone.offset_at(candidate)
        return self._zone.offset_at(utc)

    def offset_of_local(self, local: int) -> int:
        return self.offset_at(local - self._zone.offset_of_local(local) * MICROSECONDS_PER_SECOND)


_HALF_YEAR = 182 * MICROSECONDS_PER_DAY


@text_cache(4096)
def parse_fixed_offset(text: str) -> int | None:
    """Parse "+h[h][:m[m][:s[s]]]" or "+hhmm" into seconds east of UTC. Return None for any other text."""
    match = re.match(r"([+-])(\d{1,4})(?::(\d{0,2})(?::(\d{0,2}))?)?\Z", text)
    if match is None:
        return None
    hours, minutes = match[2], match[3]
    if minutes is None and len(hours) > 2:
        hours, minutes = hours[:-2], hours[-2:]
    if int(minutes or 0) > 59 or int(match[4] or 0) > 59:
        return None
    seconds = int(hours) * 3600 + int(minutes or 0) * 60 + int(match[4] or 0)
    return -seconds if match[1] == "-" else seconds


def zone_by_name(name: str) -> Zone:
    """Resolve an AT TIME ZONE argument: an abbreviation, zone name or POSIX specification. Raises 22023."""
    zone = zone_of_abbreviation(name) or find_zone(name)
    if zone is None:
        raise SqlError("22023", f'time zone "{name}" not recognized')
    return zone


@text_cache(1024)
def session_zone(setting: str) -> Zone:
    """Return the zone for a value of the TimeZone setting. Raises 22023 if it is not recognized."""
    zone = find_zone(setting)
    if zone is None:
        offset = parse_fixed_offset(setting)
        if offset is None:
            raise SqlError("22023", f'time zone "{setting}" not recognized')
        return FixedZone(setting, offset)
    return zone
