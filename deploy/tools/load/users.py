"""The base class for Locust users that run SQL transactions with psycopg and retry them after conflicts.

Conflicts are expected. A transaction that fails with SQLSTATE 40001 or 40P01 (deadlock) is retried, for at most
`ATTEMPTS_MAX` attempts in total. Exponential backoff with jitter keeps two conflicting clients from colliding again.

In Locust's statistics, each transaction is one entry of type SQL, whose time includes all attempts and pauses. Each
conflicting attempt is also an entry of type RETRY with the same name. A conflict counts as a failure only if the
transaction runs out of attempts.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable

# Import Locust first: it monkey-patches sockets for gevent, and psycopg checks for that when it is imported.
from locust import User, constant

import gevent  # isort: skip
import psycopg  # isort: skip

ATTEMPTS_MAX = 12
PAUSE_SECONDS_FIRST = 0.002
PAUSE_SECONDS_MAX = 0.25

Connection = psycopg.Connection[tuple[object, ...]]
Work = Callable[[Connection], object]

# gevent's cached clock does not advance during imports. Update it, or Locust's -t limit would include the import time.
gevent.get_hub().loop.update_now()


class SqlUser(User):
    """A Locust user with one database connection."""

    abstract = True
    wait_time = constant(0)

    def on_start(self) -> None:
        """Open the connection."""
        self.connection = self.connect()
        self.chance = random.Random()

    def connect(self) -> Connection:
        """Open a connection to Locust's host, which is a connection string."""
        return psycopg.connect(str(self.host))

    def on_stop(self) -> None:
        """Close the connection."""
        self.connection.close()

    def transaction(self, name: str, work: Work) -> None:
        """Run `work` in a transaction, retrying after conflicts, and report the outcome to Locust."""
        began = time.perf_counter()
        error: psycopg.Error | None = None
        for attempt in range(ATTEMPTS_MAX):
            attempted = time.perf_counter()
            try:
                with self.connection.transaction():
                    try:
                        work(self.connection)
                    except gevent.GreenletExit:  # The run has ended during a statement, so ROLLBACK cannot be sent.
                        self.connection.close()
                        raise
                error = None
                break
            except (psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected) as failure:
                error = failure
                self._report("RETRY", name, attempted, None)
                pause = min(PAUSE_SECONDS_MAX, PAUSE_SECONDS_FIRST * 2**attempt)
                time.sleep(pause * self.chance.random())
            except psycopg.Error as failure:
                error = failure
                break
        self._report("SQL", name, began, error)
        if self.connection.broken:
            self.connection = self.connect()

    def _report(self, kind: str, name: str, began: float, error: psycopg.Error | None) -> None:
        self.environment.events.request.fire(
            request_type=kind,
            name=name,
            response_time=(time.perf_counter() - began) * 1000,
            response_length=0,
            exception=error,
            context={},
        )
