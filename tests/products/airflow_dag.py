"""Airflow with its scheduler, DAG processor and API server.

Runs two concurrent instances of a DAG with twelve tasks, ten of which can run in parallel.
"""

import os
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import psycopg2

DAG = """
from datetime import datetime
from airflow.sdk import dag, task


@dag(schedule=None, start_date=datetime(2024, 1, 1), max_active_runs=4)
def many():
    @task
    def first() -> int:
        return 2

    @task
    def multiply(factor: int, number: int) -> int:
        return factor * number

    @task
    def total(numbers: list[int]) -> None:
        assert sum(numbers) == 90, numbers  # The numbers have passed through the database.

    factor = first()
    total([multiply.override(task_id=f"multiply{number}")(factor, number) for number in range(10)])


many()
"""
RUNS = 2
SECONDS_MAX = 600


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def main() -> None:
    home = Path("home").resolve()
    (home / "dags").mkdir(parents=True)
    (home / "dags" / "many.py").write_text(DAG)
    port = free_port()
    url = os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg2:")
    os.environ |= {
        "AIRFLOW_HOME": str(home),
        "AIRFLOW__DATABASE__SQL_ALCHEMY_CONN": url,
        "AIRFLOW__CORE__LOAD_EXAMPLES": "False",
        "AIRFLOW__CORE__EXECUTOR": "LocalExecutor",
        "AIRFLOW__CORE__PARALLELISM": "4",
        "AIRFLOW__CORE__EXECUTION_API_SERVER_URL": f"http://127.0.0.1:{port}/execution/",
        "AIRFLOW__API__HOST": "127.0.0.1",
        "AIRFLOW__API__PORT": str(port),
        "AIRFLOW__API__WORKERS": "1",
        # The API server builds its models on the first request, which takes a minute on a busy machine.
        "AIRFLOW__WORKERS__EXECUTION_API_TIMEOUT": "300",
        "AIRFLOW__API_AUTH__JWT_SECRET": "only for this run, and long enough for it",
    }
    subprocess.run(["airflow", "db", "migrate"], check=True)
    connection = psycopg2.connect("")
    connection.autocommit = True
    cursor = connection.cursor()

    def ask(query: str) -> list[tuple]:
        cursor.execute(query)
        return cursor.fetchall()

    def wait_for(query: str, wanted: list[tuple]) -> None:
        until = time.monotonic() + SECONDS_MAX
        while (found := ask(query)) != wanted:
            assert not (errors := ask("SELECT stacktrace FROM import_error")), errors[0][0]
            assert time.monotonic() < until, f"{query}: {found}"
            time.sleep(1)

    with ExitStack() as stack:
        for component in "api-server", "scheduler", "dag-processor":
            process = stack.enter_context(subprocess.Popen(["airflow", component]))
            stack.callback(process.terminate)
        wait_for("SELECT dag_id::text FROM dag WHERE NOT is_stale", [("many",)])
        subprocess.run(["airflow", "dags", "unpause", "many", "--yes"], check=True)
        for number in range(RUNS):
            subprocess.run(["airflow", "dags", "trigger", "many", "--run-id", f"run{number}"], check=True)
        wait_for("SELECT count(*)::int FROM dag_run WHERE state IN ('success', 'failed')", [(RUNS,)])
    tasks = ask("SELECT state::text, count(*)::int, max(try_number)::int FROM task_instance GROUP BY state")
    assert tasks == [("success", 12 * RUNS, 1)], tasks
    print(f"migrated; {RUNS} concurrent runs of a DAG of 12 tasks, every task right at its first try")


if __name__ == "__main__":
    main()
