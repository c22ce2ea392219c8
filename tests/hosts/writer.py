"""A client that writes continuously and reports the errors and pauses that it experienced.

    python -m tests.hosts.writer DSN NAME        runs until its standard input ends, then prints one line of JSON

It behaves as an application should: after an error it reconnects, and it repeats a write only if that write did not
commit.
"""

from __future__ import annotations

import json
import select
import sys
import time

import psycopg

PAUSE_SECONDS = 0.02
SLOW_SECONDS = 0.1


def main(target: str, name: str) -> None:
    """Insert one row after another until standard input ends, then print the report."""
    written, longest, errors = 0, 0.0, []
    number: int | None = None  # the next row to write; it starts after the existing rows, which would be skipped
    slow: list[tuple[float, float]] = []
    connection: psycopg.Connection[tuple[int]] | None = None
    began = last = time.monotonic()
    while not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
        try:
            if connection is None:
                connection = psycopg.connect(target, autocommit=True, connect_timeout=5)
            if number is None:
                found = connection.execute("SELECT coalesce(max(number) + 1, 0) FROM written WHERE name = %s", (name,))
                (number,) = found.fetchone() or (0,)
            connection.execute("INSERT INTO written VALUES (%s, %s) ON CONFLICT DO NOTHING", (name, number))
        except psycopg.Error as error:
            errors.append(f"{error.sqlstate or ''} {str(error).splitlines()[0]}".strip())
            if connection is not None and connection.closed:
                connection = None
            continue
        now = time.monotonic()
        if now - last > SLOW_SECONDS:
            slow.append((round(last - began, 2), round(now - last, 2)))
        longest, last, number, written = max(longest, now - last), now, number + 1, written + 1
    report = {"name": name, "written": written, "longest_pause_seconds": round(longest, 3), "errors": errors}
    print(json.dumps(report | {"slow_since_and_seconds": slow}))


if __name__ == "__main__":
    main(*sys.argv[1:])
