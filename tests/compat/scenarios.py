"""Runs multi-session scenarios step by step, so that PostgreSQL's and Boreal's results can be compared.

A scenario ("play") is a list of steps separated by line breaks or `|`. A letter names the session of each step:

    a: SQL     run the statement; the result is its rows, command tag or error
    a! SQL     start the statement, which must block on a lock
    a.         wait for the blocked statement to finish
    a?         collect all notifications that the session has been sent so far
    a-         disconnect the session
    locks      list the granted and awaited advisory locks by session
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable
from typing import Any

import psycopg

SECONDS_MAX = 60.0
"""Timeout for operations that take milliseconds unless the machine is heavily loaded."""

_FENCE = "fence"

Connect = Callable[[], psycopg.Connection[Any]]


class Stage:
    """The sessions of one scenario."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._sessions: dict[str, psycopg.Connection[Any]] = {}
        self._names: dict[int, str] = {}
        self._waiting: dict[str, tuple[threading.Thread, list[object]]] = {}
        self._observer = connect()

    def close(self) -> None:
        """Close all sessions and wait for the threads of blocked statements to end."""
        for session in [*self._sessions.values(), self._observer]:
            session.close()
        for thread, _ in self._waiting.values():
            thread.join()

    def session(self, name: str) -> psycopg.Connection[Any]:
        """Return the named session, connecting on first use."""
        found = self._sessions.get(name)
        if found is None:
            found = self._sessions[name] = self._connect()
            self._names[found.info.backend_pid] = name
        return found

    def play(self, text: str) -> list[object]:
        """Run the steps in `text` and return the result of each."""
        steps = [step.strip() for step in re.split(r"[\n|]", text)]
        return [self._step(step) for step in steps if step]

    def _step(self, step: str) -> object:
        if step == "locks":
            return self._locks()
        name, kind, sql = step[0], step[1], step[2:].strip()
        session = self.session(name)
        if kind == ":":
            return run(session, sql)
        if kind == "!":
            return self._begin_waiting(name, session, sql)
        if kind == ".":
            thread, results = self._waiting.pop(name)
            thread.join(SECONDS_MAX)
            return results
        if kind == "?":
            return self._notifications(session)
        assert kind == "-", step
        del self._sessions[name]
        process_id = session.info.backend_pid
        session.close()
        _until(
            lambda: not self._observer.execute("SELECT FROM pg_stat_activity WHERE pid = %s", (process_id,)).rowcount
        )
        return None

    def _begin_waiting(self, name: str, session: psycopg.Connection[Any], sql: str) -> None:
        results: list[object] = []
        thread = threading.Thread(target=lambda: results.append(run(session, sql)))
        self._waiting[name] = thread, results
        thread.start()
        waits = "SELECT FROM pg_locks WHERE pid = %s AND NOT granted"
        _until(lambda: bool(self._observer.execute(waits, (session.info.backend_pid,)).rowcount))

    def _notifications(self, session: psycopg.Connection[Any]) -> list[tuple[str, str, str]]:
        """Return the session's pending notifications as (sender, channel, payload).

        A final notification on a separate fence channel marks the end.
        """
        session.execute(f"LISTEN {_FENCE}")
        self._observer.execute(f"NOTIFY {_FENCE}")
        heard = []
        for notification in session.notifies(timeout=SECONDS_MAX):
            if notification.channel == _FENCE:
                break
            heard.append((self._names[notification.pid], notification.channel, notification.payload))
        session.execute(f"UNLISTEN {_FENCE}")
        return heard

    def _locks(self) -> list[tuple[object, ...]]:
        rows = self._observer.execute(
            "SELECT pid, classid::int8, objid::int8, objsubid, mode, granted FROM pg_locks WHERE locktype = 'advisory'"
        )
        return sorted((self._names[pid], *rest) for pid, *rest in rows)


def run(session: psycopg.Connection[Any], sql: str) -> object:
    """Run `sql` and return its rows, its command tag, or (SQLSTATE, message) on error."""
    try:
        cursor = session.execute(sql)
        return cursor.fetchall() if cursor.description else cursor.statusmessage
    except psycopg.Error as error:
        return error.sqlstate, error.diag.message_primary


def _until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)
