"""The process of `boreal load`: runs a workload in a new schema, prints figures, and checks the result.

Each user stays with one place (a region or a node), so that the figures show which places work. Every write transaction
also inserts a receipt. A user numbers its receipts 1, 2, 3 and so on, and starts a new series after an error, because
that transaction may still commit. The client therefore needs to remember only the last acknowledged number of a series.
"""

from __future__ import annotations

# Import Locust first: it monkey-patches sockets for gevent, and psycopg checks for that when it is imported.
from locust.env import Environment
from locust.stats import stats_history

# isort: split
import itertools
import json
import os
import re
import secrets
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

import gevent
import psycopg
from click import echo
from gevent.event import Event

from deploy.tools.load.users import Connection, SqlUser, Work
from deploy.tools.load.workloads import READ_ONLY, WORKLOADS

RECEIPTS = "CREATE TABLE receipts (series bigint, number bigint, name text NOT NULL, PRIMARY KEY (series, number));"
RETRY_SECONDS = 0.5
SESSION_SECONDS_MAX = 600.0
"""The limit for creating, checking or dropping the tables."""
UNAVAILABLE_SECONDS_MAX = 30.0
"""How long those steps wait for any place to answer, as during an election."""
COLUMN_WIDTH = 44


@dataclass
class Place:
    """A region or node, and its figures. `latencies_ms` and `has_failed` cover the time since the last line."""

    name: str
    parameters: dict[str, str]
    latencies_ms: list[float] = field(default_factory=list)
    has_failed: bool = False
    outcomes: Counter[str] = field(default_factory=Counter)
    last_error: str = ""
    written_at: float = 0.0
    pause_seconds_max: float = 0.0

    def note_error(self, error: Exception) -> None:
        """Remember the first line of an error."""
        self.has_failed, self.last_error = True, str(error).partition("\n")[0]

    def end_pause(self) -> None:
        """Account for the time since the last acknowledged write."""
        now = time.monotonic()
        self.pause_seconds_max, self.written_at = max(self.pause_seconds_max, now - (self.written_at or now)), now

    def take_figures(self, seconds: float) -> str:
        """Describe the last `seconds`, and begin the next interval."""
        times, has_failed = sorted(self.latencies_ms), self.has_failed
        self.latencies_ms, self.has_failed = [], False
        if not times:
            return "unavailable" if has_failed else "waiting"
        median, slow = times[len(times) // 2], times[len(times) * 99 // 100]
        return f"{len(times) / seconds:4.0f} tx/s  p50 {median:3.0f} ms  p99 {slow:4.0f} ms{'  errors' * has_failed}"


class Run:
    """One run. `acknowledged` has the last acknowledged number of each series of receipts."""

    def __init__(self, places: list[Place], workload: str) -> None:
        self.places, self.next_places, self.next_series = places, itertools.cycle(places), itertools.count(1)
        self.user_class, self._script, self._totals = WORKLOADS[workload]
        self.schema = f"boreal_load_{secrets.token_hex(4)}"
        self.acknowledged: Counter[int] = Counter()

    def connect(self, place: Place) -> Connection:
        """Open a connection whose statements can find only the tables of this run."""
        options = f"{place.parameters.get('options', '')} -c search_path={self.schema}"
        return psycopg.connect(psycopg.conninfo.make_conninfo(**place.parameters | {"options": options}))

    @contextmanager
    def _session(self, place: Place) -> Iterator[Connection]:
        timeout = psycopg.OperationalError(f"no answer within {SESSION_SECONDS_MAX:.0f} seconds")
        with gevent.Timeout(SESSION_SECONDS_MAX, timeout), closing(self.connect(place)) as connection:
            yield connection
            connection.commit()

    def where_available[Result](self, work: Callable[[Place], Result], *, is_once: bool = False) -> dict[str, Result]:
        """Run `work` in each place, or until it succeeds once. Skip the places that fail, and exit if all do."""
        deadline, found = time.monotonic() + UNAVAILABLE_SECONDS_MAX, {}
        while True:
            for place in self.places:
                try:
                    found[place.name] = work(place)
                except psycopg.OperationalError as error:
                    place.note_error(error)
                if found and is_once:
                    break
            if found:
                return found
            if not self.acknowledged or time.monotonic() > deadline:
                sys.exit(f"Error: {self.places[0].last_error}\nCheck the database with `boreal status`.")
            time.sleep(RETRY_SECONDS)

    def create_tables(self, place: Place) -> None:
        """Create the schema and its tables, all or nothing."""
        with self._session(place) as connection:
            for (name,) in connection.execute("SELECT pubname FROM pg_publication WHERE puballtables"):
                sys.exit(f"Error: the subscribers of {name} would receive the load; name another database with -d.")
            connection.execute(f"CREATE SCHEMA {self.schema}; {RECEIPTS} {self._script}")

    def drop_tables(self, place: Place) -> None:
        """Drop what `create_tables` has created. Without CASCADE, this fails if any other object depends on it."""
        tables = ", ".join(re.findall(r"CREATE TABLE (\w+)", RECEIPTS + self._script))
        with self._session(place) as connection:
            connection.execute(f"DROP TABLE IF EXISTS {tables}; DROP SCHEMA IF EXISTS {self.schema}")

    def problems(self, place: Place) -> list[str]:
        """Describe the acknowledged writes that a place lacks, and the totals that differ."""
        missing, found = self.acknowledged.copy(), []
        with self._session(place) as connection:
            for row in connection.execute("SELECT series, count(*), max(number) FROM receipts GROUP BY series"):
                series, count, last = [int(str(each)) for each in row]
                missing[series] -= count - (last > self.acknowledged[series])  # Only one can be unacknowledged.
            if missing.total():
                found.append(f"{missing.total():,} of {self.acknowledged.total():,} acknowledged writes are missing")
            for one, other in self._totals.items():
                [(left, right)] = connection.execute(f"SELECT (SELECT {one}), (SELECT {other})")
                if (left or 0) != (right or 0):
                    found.append(f"{one} is {left}, but {other} is {right}")
        return found


class CheckedUser(SqlUser):
    """Adds the place and the receipts to a workload's user."""

    abstract = True
    load: Run

    def on_start(self) -> None:
        """Choose the next place in turn, and connect to it."""
        self._place, self._series = next(self.load.next_places), next(self.load.next_series)
        super().on_start()

    def on_stop(self) -> None:
        """Close the connection, if the place has ever been available."""
        if hasattr(self, "connection"):
            super().on_stop()

    def connect(self) -> Connection:
        """Connect to the user's place, and keep trying until the run ends."""
        while True:
            try:
                return self.load.connect(self._place)
            except psycopg.OperationalError as error:
                self._place.note_error(error)
                time.sleep(RETRY_SECONDS)

    def transaction(self, name: str, work: Work) -> None:
        """Run a transaction, with a receipt if it writes."""
        receipt = self._series, self.load.acknowledged[self._series] + 1, name

        def with_receipt(connection: Connection) -> None:
            connection.execute("INSERT INTO receipts VALUES (%s, %s, %s)", receipt)
            work(connection)

        super().transaction(name, work if name in READ_ONLY else with_receipt)

    def _report(self, kind: str, name: str, began: float, error: psycopg.Error | None) -> None:
        place = self._place
        if kind == "RETRY":
            place.outcomes["retried"] += 1
        else:
            place.outcomes["failed" if error else "committed"] += 1
        super()._report(kind, f"{place.name}: {name}", began, error)
        if error:
            place.note_error(error)
            self._series = next(self.load.next_series)
            time.sleep(RETRY_SECONDS)
        elif kind == "SQL":
            place.latencies_ms.append((time.perf_counter() - began) * 1000)
            if name not in READ_ONLY:
                self.load.acknowledged[self._series] += 1
                place.end_pause()


def main(places: dict[str, dict[str, str]], workload: str, users: int, seconds: int, web: bool) -> None:
    """Run `users` in each place, which is given by libpq's parameters, for `seconds` or, if 0, until a signal."""
    run = CheckedUser.load = Run([Place(*each) for each in places.items()], workload)
    environment = Environment(user_classes=[type(workload, (CheckedUser, run.user_class), {})], host=", ".join(places))
    runner = environment.create_local_runner()
    if web:
        page = environment.create_web_ui("127.0.0.1", 0)
        with gevent.Timeout(UNAVAILABLE_SECONDS_MAX):
            while page.server is None or not page.server.started:
                time.sleep(0.01)
        gevent.spawn(stats_history, runner)  # for the charts
        echo(f"Locust's page: http://127.0.0.1:{page.server.server_port}")
    stopped = Event()
    run.where_available(run.create_tables, is_once=True)
    handlers = [gevent.signal_handler(each, stopped.set) for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)]
    echo(f"Running the {workload} workload in the new schema {run.schema}. Ctrl-C ends it.\n")
    echo(" " * 8 + "".join([name.ljust(COLUMN_WIDTH) for name in places]).rstrip())
    runner.start(users * len(places), spawn_rate=100)
    began = last = time.monotonic()
    while (not seconds or last - began < seconds) and not stopped.wait(1 - (time.monotonic() - began) % 1):
        figures = [place.take_figures(time.monotonic() - last).ljust(COLUMN_WIDTH) for place in run.places]
        last = time.monotonic()
        echo(f"{last - began:4.0f} s  {''.join(figures).rstrip()}")
    runner.quit()
    for handler in handlers:
        handler.cancel()
    _finish(run)


def _finish(run: Run) -> None:
    """Print each place's totals, check the data, and drop the tables. Exit with an error if the check fails."""
    echo()
    for place in run.places:
        place.end_pause()
        counts = ", ".join([f"{place.outcomes[each]:,} {each}" for each in ("committed", "retried", "failed")])
        pause = f"; at most {place.pause_seconds_max:.1f} s without a write" if place.pause_seconds_max else ""
        echo(f"{place.name}: {counts}{pause}" + f"\n  last error: {place.last_error}" * bool(place.last_error))

    # After a failed check, the tables stay for an investigation.
    available = run.where_available(run.problems)
    if problems := [f"Error: in {name}, {each}." for name, found in available.items() for each in found]:
        sys.exit("\n".join([*problems, f"The schema {run.schema} was kept."]))

    # Without an acknowledged write, a passed check would prove nothing.
    for place in run.places if run.acknowledged else ():
        verdict = f"all {run.acknowledged.total():,} acknowledged writes are there, and the totals agree"
        echo(f"Check in {place.name}: {verdict if place.name in available else 'skipped, because it is unavailable'}.")
    run.where_available(run.drop_tables, is_once=True)
    if not run.acknowledged:
        sys.exit("Error: no write was acknowledged, so nothing could be checked.")


if __name__ == "__main__":
    try:
        main(*json.loads(os.environ.pop("LOAD_ARGUMENTS")))
    except psycopg.Error as failure:
        sys.exit(f"Error: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
