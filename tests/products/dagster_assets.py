"""Dagster with its runs, events and schedules stored in PostgreSQL.

Four concurrent processes materialize assets with twelve partitions.
"""

import os
import subprocess
import sys
from pathlib import Path

import dagster

WORKERS = 4
PARTITIONS = [f"part{number}" for number in range(12)]
CONFIGURATION = f"""
storage:
  postgres:
    postgres_db:
      hostname: {os.environ["PGHOST"]}
      port: {os.environ["PGPORT"]}
      username: {os.environ["PGUSER"]}
      password: {os.environ["PGPASSWORD"]}
      db_name: {os.environ["PGDATABASE"]}
telemetry:
  enabled: false
"""


@dagster.asset(partitions_def=dagster.StaticPartitionsDefinition(PARTITIONS))
def numbers(context: dagster.AssetExecutionContext) -> dagster.MaterializeResult:
    return dagster.MaterializeResult(metadata={"rows": len(context.partition_key)})


@dagster.asset(partitions_def=dagster.StaticPartitionsDefinition(PARTITIONS), deps=[numbers])
def totals() -> None:
    pass


def materialize(partitions: list[str]) -> None:
    with dagster.DagsterInstance.get() as instance:
        for partition in partitions:
            assert dagster.materialize([numbers, totals], partition_key=partition, instance=instance).success


def main() -> None:
    home = Path("home").resolve()
    home.mkdir()
    (home / "dagster.yaml").write_text(CONFIGURATION)
    os.environ["DAGSTER_HOME"] = str(home)
    subprocess.run(["dagster", "instance", "migrate"], check=True)
    workers = [subprocess.Popen([sys.executable, __file__, *PARTITIONS[number::WORKERS]]) for number in range(WORKERS)]
    assert [worker.wait() for worker in workers] == [0] * WORKERS
    with dagster.DagsterInstance.get() as instance:
        runs = instance.get_runs()
        assert [run.status for run in runs] == [dagster.DagsterRunStatus.SUCCESS] * len(PARTITIONS)
        for asset in numbers, totals:
            assert instance.get_materialized_partitions(asset.key) == set(PARTITIONS)
        latest = instance.get_latest_materialization_event(numbers.key)
        assert latest.asset_materialization.metadata["rows"].value in (5, 6)
        instance.delete_run(runs[0].run_id)
        assert instance.get_runs_count() == len(PARTITIONS) - 1
    print(f"two assets of {len(PARTITIONS)} partitions materialize in four concurrent processes")


if __name__ == "__main__":
    materialize(sys.argv[1:]) if sys.argv[1:] else main()
