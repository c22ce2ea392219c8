"""Parses the parameters of a /v1/stream request and finds the point where the stream starts.

`from` identifies the last data that the consumer already has, and the stream starts after it. Its form is recognized by
syntax:

    now, beginning              keywords
    0/16B3748, 0/16B3748-m2     an LSN or a cursor
    1234                        a journal position
    2026-12-20T03:40:18Z        a timestamp
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from frontend.http.errors import HttpError
from frontend.stream.changes import TableName
from frontend.stream.cursors import Cursor, format_lsn, parse_cursor
from frontend.stream.jsonlines import WORDS, CommitPoint, Format
from frontend.stream.selection import OPERATIONS, parse_tables
from frontend.stream.tail import JournalTailer
from journal.errors import DamagedHistory
from journal.log.event_log import FIRST_LSN
from journal.log.lookup import lsn_of, place_of, position_after, position_at_lsn

HEARTBEAT_SECONDS = 10.0
HEARTBEAT_SECONDS_MIN = 0.1
HEARTBEAT_SECONDS_MAX = 300.0

PARAMETERS = {
    "database": "the database to stream; `postgres` by default",
    "from": "the point to resume after: a cursor, LSN, position or time, `now` or `beginning`",
    "timeline": "the timeline of a position in `from`; 1 by default",
    "tables": "comma-separated table names; the default schema is `public`",
    "operations": "any of insert, update, delete, truncate, message",
    "snapshot": "true: send all existing rows of the tables first",
    "format": "transaction, debezium or dsql",
    "heartbeat": "seconds between heartbeats",
}


class StreamRequest(NamedTuple):
    """The parsed query parameters of a request for an HTTP change stream.

    Attributes:
        begin: The `from` parameter: a cursor, LSN, journal position or time to resume after, `now` or `beginning`.
        timeline: The timeline of a position in `begin`.
        tables: The tables to stream, or None for all.
        operations: The `Operation` values to stream.
        messages: Include the messages of pg_logical_emit_message.
        snapshot: Send all existing rows of the tables first.
        form: The output format.
    """

    begin: str
    timeline: int
    tables: frozenset[TableName] | None
    operations: frozenset[int]
    messages: bool
    snapshot: bool
    form: Format
    heartbeat_seconds: float


def parse_request(query: Mapping[str, str], names: list[str], last_event_id: str | None) -> StreamRequest:
    """Validate and parse the query parameters of a stream request.

    Args:
        names: The names of all parameters in the request, including duplicates.
        last_event_id: The Last-Event-ID header of a reconnecting EventSource. It overrides `from` and `snapshot`.

    Raises:
        HttpError, SqlError: A parameter is unknown, repeated or invalid (22023).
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
        _choice("snapshot", query.get("snapshot", "false"), {"true": True, "false": False}) and not last_event_id,
        _choice("format", query.get("format", "transaction"), {form.value: form for form in Format}),
        _seconds(query.get("heartbeat")),
    )


def _invalid(message: str, hint: str | None = None) -> HttpError:
    return HttpError("22023", message, hint)


def _choice[Choice](name: str, given: str, choices: Mapping[str, Choice]) -> Choice:
    if given not in choices:
        raise _invalid(f'invalid value for {name}: "{given}"', f"Valid values are {', '.join(choices)}.")
    return choices[given]


def _operations(text: str | None) -> tuple[frozenset[int], bool]:
    """Parse `operations` into (set of `Operation` values, whether logical messages are included)."""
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
        raise _invalid(
            f'invalid value for timeline: "{text}"',
            "Use the timeline number (1 or greater) from pg_control_checkpoint().",
        )
    return int(text)


def _seconds(text: str | None) -> float:
    if text is None:
        return HEARTBEAT_SECONDS
    try:
        seconds = float(text)
    except ValueError:
        seconds = 0.0
    if not HEARTBEAT_SECONDS_MIN <= seconds <= HEARTBEAT_SECONDS_MAX:  # also rejects NaN
        raise _invalid(
            f'invalid value for heartbeat: "{text}"',
            f"Use a number of seconds from {HEARTBEAT_SECONDS_MIN:g} to {HEARTBEAT_SECONDS_MAX:g}.",
        )
    return seconds


# ── Start position ───────────────────────────────────────────────────────────────────────────────────────────────


class StreamStart(NamedTuple):
    """The point at which a stream starts.

    Attributes:
        position: Position of the first transaction that the consumer has not received completely.
        cursor: Cursor of the last data that the consumer has received.
        before: The last transaction that the consumer has received completely. An initial snapshot is read as of this
            transaction.
    """

    position: int
    cursor: Cursor
    before: CommitPoint


def find_begin(
    tail: JournalTailer,
    wanted: StreamRequest,
    now_us: int,
    *,
    is_current: bool,
    objection: Callable[[int], str] = lambda _: "",
) -> StreamStart:
    """Resolve the `from` parameter to the point at which the stream starts. This may wait (`storage.waiting`).

    Args:
        now_us: Current time in microseconds since the Unix epoch.
        is_current: True if this node has applied every transaction that a client could have seen.
        objection: Returns why a time cannot be looked up (`frontend.services.time_lookups`), or "".

    Raises:
        HttpError: `from` is invalid, in the future, among wrong timestamps or on another timeline (22023); this node
            may not have received it yet (57P03); or the changes after it are no longer retained (72000).
    """
    log, text = tail.log, wanted.begin
    newest_lsn = log.lsn  # reading `lsn` makes the log append its pending events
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
            position = position_at_lsn(log, max(cursor.lsn + 1, FIRST_LSN + log.timelines.offset))
        elif _is_number(text):
            if len(text) > 18 or int(text) > log.position:
                raise _ahead(f"position {text}", f"the newest is {log.position}", is_current)
            position = int(text) + 1
        else:
            unix_us = _unix_us(text)
            if doubt := objection(unix_us):
                hint = f"{doubt} Use a position instead of a time. sys.journal shows the position of each transaction."
                raise _invalid(f"from: cannot tell which transactions had committed at {text}", hint)
            if unix_us > now_us:
                raise _invalid(f"from: {text} is in the future")
            position = position_after(log, unix_us)
        if text != "now" and _is_expired(tail, position) and not _is_archived(tail, position):
            raise not_retained(tail)
        before = _commit_before(tail, position)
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
    return StreamStart(position, cursor, before)


def _is_archived(tail: JournalTailer, position: int) -> bool:
    """Check whether a removed event can still be streamed. Raises IndexError if no archive has it."""
    return position < tail.log.first_position and place_of(tail.log, position).commit_ts > tail.view.horizon


def _ahead(what: str, newest: str, is_current: bool) -> HttpError:
    if not is_current:
        return HttpError(
            "57P03",
            f"{what} has not reached this node, which cannot contact a quorum: {newest}",
            "Retry, or connect to another node.",
        )
    return _invalid(f"{what} is in the future: {newest}", "Does it come from another database?")


def oldest_position(tail: JournalTailer) -> int:
    """Return the oldest position from which all changes, including their before-images, can be streamed."""
    try:
        return position_after(tail.log, tail.view.horizon)
    except IndexError:
        return tail.log.first_position


def _is_expired(tail: JournalTailer, position: int) -> bool:
    """Check whether a position precedes `oldest_position`."""
    try:
        return position < oldest_position(tail)
    except DamagedHistory:  # a stream that begins after the damage must not fail
        return 0 < place_of(tail.log, position).commit_ts <= tail.view.horizon


def not_retained(tail: JournalTailer) -> HttpError:
    """Build the error (72000) for a request that needs history that is no longer retained. This may wait."""
    oldest = oldest_position(tail)
    return HttpError(
        "72000",
        f"the requested changes are no longer retained; the oldest retained transaction has position {oldest}",
        "Begin with from=beginning, or with snapshot=true.",
        oldest_position=oldest,
    )


def _commit_before(tail: JournalTailer, position: int) -> CommitPoint:
    """Return the position, commit timestamp and commit LSN of the transaction before `position`."""
    log, frontier = tail.log, tail.view.frontier
    lsn = lsn_of(log, position) - 1
    if position - 1 == frontier.position:
        return CommitPoint(position - 1, frontier.commit_ts, lsn)
    if position == 1:
        return CommitPoint(0, 0, lsn)
    if position == log.first_position:
        return CommitPoint(position - 1, log.retained_after, lsn)
    return CommitPoint(position - 1, place_of(log, position - 1).commit_ts, lsn)


def _unix_us(text: str) -> int:
    try:
        parsed = datetime.fromisoformat(text)
    except ValueError:
        raise _invalid(
            f'invalid value for from: "{text}"',
            "Use now, beginning, a cursor, an LSN, a position or a time such as 2026-01-31T12:00:00Z.",
        ) from None
    if parsed.tzinfo is None:
        raise _invalid(f"from: {text} has no time zone", "Add one, such as Z or +02:00.")
    return (parsed - _EPOCH) // timedelta(microseconds=1)


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
