"""Prometheus postgres_exporter with its default collectors: two scrapes give correct values and no errors."""

import os
import socket
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import psycopg

START_SECONDS_MAX = 60


def scrape(port: int) -> dict[str, float]:
    """Return the samples keyed by metric name and labels, retrying until the exporter is listening."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + START_SECONDS_MAX
    while True:
        try:
            lines = opener.open(f"http://127.0.0.1:{port}/metrics").read().decode().splitlines()
            return {line.rpartition(" ")[0]: float(line.rpartition(" ")[2]) for line in lines if line[0] != "#"}
        except urllib.error.URLError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def main() -> None:
    with psycopg.connect(autocommit=True) as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    environment = os.environ | {"DATA_SOURCE_NAME": os.environ["DATABASE_URL"] + "?sslmode=disable"}
    command = ["prometheus-postgres-exporter", f"--web.listen-address=127.0.0.1:{port}"]
    with Path("log").open("w") as log, subprocess.Popen(command, env=environment, stderr=log) as process:
        try:
            scrape(port)
            samples = scrape(port)
        finally:
            process.kill()
            print(Path("log").read_text())
    assert "level=error" not in Path("log").read_text().lower()
    assert (samples["pg_up"], samples["pg_exporter_last_scrape_error"]) == (1, 0)
    collectors = [value for name, value in samples.items() if name.startswith("pg_scrape_collector_success")]
    assert set(collectors) == {1}
    by_name = {name.partition("{")[0]: value for name, value in samples.items()}
    assert by_name["pg_settings_authentication_timeout_seconds"] == 60
    assert {"pg_stat_database_conflicts_confl_lock", "pg_stat_archiver_failed_count", "pg_locks_count"} <= set(by_name)
    print(f"{sum(name.startswith('pg_') for name in samples)} samples, no failed collector")


if __name__ == "__main__":
    main()
