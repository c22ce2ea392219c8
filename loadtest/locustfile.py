"""The workloads of `boreal load` as a Locust file, for Locust's own options such as several client machines.

    locust -f loadtest/locustfile.py --host postgresql://postgres@127.0.0.1:5433/postgres
    locust -f loadtest/locustfile.py --host … --headless -u 16 -r 16 -t 30s BankUser       one workload only

Missing tables are created and filled when the test starts, and are kept.
"""

from __future__ import annotations

import time

# Import Locust first: it monkey-patches sockets for gevent, and psycopg checks for that when it is imported.
from locust import events
from locust.env import Environment

import psycopg  # isort: skip

from deploy.tools.load.workloads import BANK, SHOP, BankUser, ShopUser  # isort: skip

__all__ = ["BankUser", "ShopUser"]

ATTEMPTS_MAX = 5


def prepare(environment: Environment, **options: object) -> None:
    """Create and fill the missing tables, or exit. Locust would only log an exception, and then start its users."""
    for attempts_left in reversed(range(ATTEMPTS_MAX)):
        try:
            _create_tables(str(environment.host))
            return
        except psycopg.Error as error:
            if not attempts_left or not isinstance(error, psycopg.OperationalError):  # An election is worth a retry.
                raise SystemExit(f"cannot create the tables: {error}") from None
            time.sleep(1)


def _create_tables(dsn: str) -> None:
    with psycopg.connect(dsn) as connection:
        for table, script in (("bank_accounts", BANK), ("shop_orders", SHOP)):
            if connection.execute("SELECT to_regclass(%s)", (table,)).fetchone() == (None,):
                connection.execute(script)
            connection.commit()


events.test_start.add_listener(prepare)  # type: ignore[no-untyped-call]  # locust types its hooks in part
