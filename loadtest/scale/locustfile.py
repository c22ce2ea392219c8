"""The bank workload for gateways that come and go. Like a pool with a maximum lifetime, a user renews its connection.

Each user also runs a query that costs the gateway a few milliseconds, so that one Locust process can keep several busy.
"""

from __future__ import annotations

import time

# Import Locust first: it monkey-patches sockets for gevent, and psycopg checks for that when it is imported.
from locust import task

import psycopg  # isort: skip

from loadtest import locustfile  # isort: skip

LIFETIME_SECONDS = 2.0


class PooledUser(locustfile.BankUser):
    """Transfers money, computes, and reconnects."""

    renew_at = 0.0

    @task
    def compute(self) -> None:
        """Run the expensive query, on a new connection if the old one has reached its lifetime."""
        if (began := time.perf_counter()) > self.renew_at:
            self.renew_at = began + LIFETIME_SECONDS * (0.5 + self.chance.random())
            try:
                old, self.connection = self.connection, psycopg.connect(str(self.host))
            except psycopg.Error as error:
                self._report("SQL", "connect", began, error)
            else:
                old.close()
                self._report("SQL", "connect", began, None)
        query = "SELECT max(md5(i::text)) FROM generate_series(1, 5000) i"
        self.transaction("compute", lambda connection: connection.execute(query).fetchone())
