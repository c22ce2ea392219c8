"""WalFlux, a consumer of logical replication: its aggregates equal GROUP BY after concurrent writes and a kill."""

import os
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg

WAIT_SECONDS_MAX = 120
CONFIGURATION = f"""
database:
  dsn: "{os.environ["DATABASE_URL"]}"
views:
  - name: by_status
    source: public.orders
    group_by: [status]
    aggregates:
      - {{ fn: count, as: orders }}
      - {{ fn: count, column: coupon, as: coupons }}
      - {{ fn: sum, column: total, as: revenue }}
"""
DIFFERENCE = """
WITH wanted AS (SELECT status, count(*), count(coupon), sum(total) FROM orders GROUP BY status),
     found AS (SELECT status, orders, coupons, revenue FROM walflux.by_status)
(TABLE wanted EXCEPT TABLE found) UNION ALL (TABLE found EXCEPT TABLE wanted)
"""


def write(seed: int) -> None:
    generator = random.Random(seed)
    with psycopg.connect(autocommit=True) as connection:
        for _ in range(100):
            status, total = generator.choice(["new", "paid", "sent", None]), generator.randrange(10_000)
            statement = "INSERT INTO orders (status, total) VALUES (%s, %s / 100.0) RETURNING id"
            [(number,)] = connection.execute(statement, [status, total])
            if generator.random() < 0.5:
                connection.execute("UPDATE orders SET status = 'paid', coupon = 'x' WHERE id = %s", [number - 3])
            if generator.random() < 0.2:
                connection.execute("DELETE FROM orders WHERE id = %s", [number - 5])


def write_concurrently(first_seed: int) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(first_seed, first_seed + 4)))


def follow(connection: psycopg.Connection, first_seed: int) -> None:
    """Run the daemon during writes and until the view is right, and kill it."""
    with subprocess.Popen(["walflux", "run", "-c", "walflux.yaml"]) as daemon:
        try:
            write_concurrently(first_seed)
            deadline = time.monotonic() + WAIT_SECONDS_MAX
            while difference := connection.execute(DIFFERENCE).fetchall():
                assert daemon.poll() is None
                assert time.monotonic() < deadline, difference
                time.sleep(0.2)
        finally:
            daemon.kill()


def main() -> None:
    Path("walflux.yaml").write_text(CONFIGURATION)
    with psycopg.connect(autocommit=True) as connection:
        connection.execute("CREATE TABLE orders (id serial PRIMARY KEY, status text, coupon text, total numeric(9, 2))")
        write_concurrently(0)
        subprocess.run(["walflux", "setup", "-c", "walflux.yaml"], check=True)
        follow(connection, 10)
        connection.execute("TRUNCATE orders")
        write_concurrently(20)
        follow(connection, 30)
        subprocess.run(["walflux", "status", "-c", "walflux.yaml"], check=True)
        subprocess.run(["walflux", "teardown", "-c", "walflux.yaml", "--yes"], check=True)
        assert connection.execute("SELECT FROM pg_replication_slots").rowcount == 0
    print("backfill, streaming, TRUNCATE and a restart after SIGKILL gave the right aggregates")


if __name__ == "__main__":
    main()
