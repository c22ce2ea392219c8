"""What a request for /v1/stream asks for: its parameters, and the place where it begins.

`from` names what the consumer has; the stream has what follows. Five forms tell themselves apart:

    now, beginning      0/16B3748, 0/16B3748-m2 (a cursor or LSN)      1234 (a position)      2026-12-20T03:40:18Z (a time)
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple, TypeVar

from frontend.http.errors import Refusal
from frontend.stream.changes import TableName
from frontend.stream.cursors import Cursor, format_lsn, parse_cursor
from frontend.stream.jsonlines import WORDS, Format, Moment
from frontend.stream.selection import OPERATIONS, parse_tables
from frontend.stream.tail import Tail
from journal.log.event_log import FIRST_LSN
from journal.log.lookup import lsn_of, position_after, position_behind

HEARTBEAT_SECONDS = 10.0
HEARTBEAT_SECONDS_MIN = 0.1
HEARTBEAT_SECONDS_MAX = 300.0
TABLES_MAX = 1000

PARAMETERS = {
    "database": "whose changes; `postgres` if it is not said",
    "from": "what the consumer has: a cursor, LSN, position or time, `now` or `beginning`",
    "timeline": "that a position in `from` belongs to; 1 if it is not given",
    "tables": "names, separated by commas; without a schema in `public`",
    "operations": "of insert, update, delete, truncate, message",
    "snapshot": "true: first all rows of the tables",
    "format": "transaction, debezium or dsql",
    "heartbeat": "seconds between two heartbeats",
}


Choice = TypeVar("Choice")


class StreamRequest(NamedTuple):
    """The parameters, see `PARAMETERS`. `tables`: None for all."""

    begin: str
    timeline: int
    tables: frozenset[TableName] | None
    operations: frozenset[int]
    messages: bool
    snapshot: bool
    form: Format
    heartbeat_seconds: float


def parse_request(query: Mapping[str, str], names: list[str], last_event_id: str | None) -> StreamRequest:
    """The parameters.

    Args:
        names: of all that were given, with repetitions.
        last_event_id: of an EventSource that comes again; it counts more than `from`.

    Raises:
        Refusal, SqlError: 22023.
    """
    for name in names:
        if name not in PARAMETERS:
            raise _invalid(f'there is no parameter "{name}"', f"Parameters are {', '.join(PARAMETERS)}.")
        if names.count(name) > 1:
            raise _invalid(f'parameter "{name}" is given more than once')
    operations, messages = _operations(query.get("operations"))
    return StreamRequest(
        last_event_id or query.get("from", "now"),
        _timeline(query),
        parse_tables(query["tables"]) if "tables" in query else None,
        operations,
        messages,
        _choice("snapshot", query.get("snapshot", "false"), {"true": True, "false": False}),
        _choice("format", query.get("format", "transaction"), {form.value: form for form in Format}),
        _seconds(query.get("heartbeat")),
    )


def _invalid(message: str, hint: str | None = None) -> Refusal:
    return Refusal("22023", message, hint)


def _choice(name: str, given: str, choices: Mapping[str, Choice]) -> Choice:
    if given not in choices:
        raise _invalid(f'{name} is "{given}"', f"It can be {', '.join(choices)}.")
    return choices[given]


def _operations(text: str | None) -> tuple[frozenset[int], bool]:
    """Numbers of operations, and whether messages are among them."""
    if text is None:
        return OPERATIONS, True
    numbers = {word: number for number, word in enumerate(WORDS) if number in OPERATIONS}
    chosen = {_choice("operations", word, {**numbers, "message": -1}) for word in text.split(",")}
    return frozenset(chosen - {-1}), -1 in chosen


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit()


def _timeline(query: Mapping[str, str]) -> int:
    text = query.get("timeline")
    if text is None:
        return 1
    if not _is_number(query.get("from", "")):
        raise _invalid("timeline applies only to a position in from", "A cursor or LSN identifies its timeline.")
    if not _is_number(text) or len(text) > 9 or not int(text):
        raise _invalid(f'timeline is "{text}"', "It is a number from 1, as pg_control_checkpoint() reports it.")
    return int(text)


def _seconds(text: str | None) -> float:
    if text is None:
        return HEARTBEAT_SECONDS
    try:
        seconds = float(text)
    except ValueError:
        seconds = 0.0
    if not HEARTBEAT_SECONDS_MIN <= seconds <= HEARTBEAT_SECONDS_MAX:  # nan is not
        raise _invalid(
            f'heartbeat is "{text}"',
            f"It is a number of seconds, {HEARTBEAT_SECONDS_MIN:g} to {HEARTBEAT_SECONDS_MAX:g}.",
        )
    return seconds


# ── the place ───────────────────────────────────────────────────────────────────────────────────────────────────────


class Begin(NamedTuple):
    """Where a stream begins.

    Attributes:
        position: of the first transaction that the consumer does not have whole.
        cursor: what it has.
        before: the last transaction that it has whole: of this moment is a snapshot.
    """

    position: int
    cursor: Cursor
    before: Moment


def find_begin(tail: Tail, wanted: StreamRequest, now_us: int, *, is_current: bool) -> Begin:
    """The place that `from` names.

    Args:
        now_us: µs since the Unix epoch.
        is_current: this node has everything that a client can have heard of.

    Raises:
        Refusal: 22023, there is none, or it lies ahead or on another timeline; 57P03, this node may not have it yet; 72000, what follows is not retained.
    """
    log, text = tail.log, wanted.begin
    newest_lsn = log.lsn  # has the log take in what waits for it
    cursor: Cursor | None = None
    try:
        if text == "now":
            position = min(tail.view.frontier.position, log.position) + 1
        elif text == "beginning":
            position = oldest_position(tail)
        elif (cursor := parse_cursor(text)) is not None:
            if (lsn := log.timelines.translate(cursor.lsn)) is None:
                raise _invalid(
                    f"{text} is not in the history of this database, which was restored from a backup "
                    f"(timeline {log.timelines.number})",
                    "Discard the consumer's data and cursor, and start again with snapshot=true.",
                )
            cursor = cursor._replace(lsn=lsn)
            if cursor.lsn > newest_lsn:
                raise _ahead(text, f"the newest LSN is {format_lsn(newest_lsn)}", is_current)
            position = position_behind(log, max(cursor.lsn + 1, FIRST_LSN + log.timelines.offset))
        elif _is_number(text):
            if len(text) > 18 or int(text) > log.position:
                raise _ahead(f"position {text}", f"the newest is {log.position}", is_current)
            position = int(text) + 1
        else:
            position = position_after(log, _unix_us(text, now_us))
        if text != "now" and position < oldest_position(tail):
            raise not_retained(tail)
        before = _moment_before(tail, position)
    except IndexError:
        raise not_retained(tail) from None
    if _is_number(text) and not log.timelines.shares(wanted.timeline, before.lsn + 1):
        raise _invalid(
            f"position {text} of timeline {wanted.timeline} is not in the history of this database, "
            f"which is on timeline {log.timelines.number}",
            "If the position is from before a restore, discard the consumer's data and start again with snapshot=true. "
            f"If it is from this database as it is now, add timeline={log.timelines.number}.",
        )
    if cursor is None or cursor.lsn < before.lsn or (wanted.snapshot and not cursor.table):
        cursor = Cursor(before.lsn)
    return Begin(position, cursor, before)


def _ahead(what: str, newest: str, is_current: bool) -> Refusal:
    if not is_current:
        return Refusal(
            "57P03", f"{what} is not here yet, and no majority answers: {newest}", "Ask another node, or again."
        )
    return _invalid(f"{what} lies ahead: {newest}", "Does it come from another database?")


def oldest_position(tail: Tail) -> int:
    """The first from which on everything can be told: the rows before each change, too."""
    try:
        return position_after(tail.log, tail.view.horizon)
    except IndexError:
        return tail.log.first_position


def not_retained(tail: Tail) -> Refusal:
    """For who asks for more than there is."""
    oldest = oldest_position(tail)
    return Refusal(
        "72000",
        f"not everything that follows is retained; the oldest transaction that is has position {oldest}",
        "Begin with from=beginning, or with snapshot=true.",
        oldest_position=oldest,
    )


def _moment_before(tail: Tail, position: int) -> Moment:
    """Behind the transaction before a position."""
    log, frontier = tail.log, tail.view.frontier
    lsn = lsn_of(log, position) - 1
    if position - 1 == frontier.position:
        return Moment(position - 1, frontier.commit_ts, lsn)
    if position == log.first_position:
        return Moment(position - 1, log.retained_after, lsn)
    return Moment(position - 1, next(log.read(position - 1)).commit_ts, lsn)


def _unix_us(text: str, now_us: int) -> int:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise _invalid(
            f'from is "{text}"',
            "It can be now, beginning, a cursor, an LSN, a position or a time such as 2026-01-31T12:00:00Z.",
        ) from None
    if moment.tzinfo is None:
        raise _invalid(f"from: {text} has no time zone", "Add one, such as Z or +02:00.")
    unix_us = (moment - _EPOCH) // timedelta(microseconds=1)
    if unix_us > now_us:
        raise _invalid(f"from: {text} lies ahead")
    return unix_us


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
