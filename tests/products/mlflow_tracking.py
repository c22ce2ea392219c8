"""MLflow: its migrations, runs that four threads log concurrently, searches, and the model registry."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor

from mlflow import MlflowClient
from mlflow.entities import Metric, Param, ViewType

RUNS, STEPS = 16, 20


def main() -> None:
    url = os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg2:")
    client = MlflowClient(url, url)
    experiment = client.create_experiment("tuning", tags={"team": "search"})
    client.create_registered_model("ranker")

    def train(number: int) -> str:
        run: str = client.create_run(experiment, run_name=f"run-{number}").info.run_id
        client.log_batch(run, [Metric("score", number, 0, 0)], [Param("depth", str(number % 4))])
        for step in range(STEPS):
            client.log_metric(run, "loss", 1 / (step + 1), step=step)
        client.set_tag(run, "kind", "Trial")
        client.set_terminated(run)
        return run

    with ThreadPoolExecutor(4) as pool:
        runs = list(pool.map(train, range(RUNS)))
    wanted = "metrics.score >= 4 AND params.depth = '1' AND tags.kind ILIKE 'tri%'"
    found = client.search_runs([experiment], wanted, order_by=["metrics.score DESC"])
    assert [run.data.metrics["score"] for run in found] == [13, 9, 5]
    assert all(run.data.metrics["loss"] == 1 / STEPS for run in found)
    assert all(len(client.get_metric_history(run, "loss")) == STEPS for run in runs)
    for run in runs[:3]:
        client.create_model_version("ranker", f"file:///models/{run}", run)
    client.set_registered_model_alias("ranker", "champion", "2")
    client.rename_registered_model("ranker", "sorter")
    assert client.get_model_version_by_alias("sorter", "champion").run_id == runs[1]
    assert len(client.search_model_versions("name = 'sorter'")) == 3
    client.delete_run(runs[0])
    assert len(client.search_runs([experiment], run_view_type=ViewType.DELETED_ONLY)) == 1
    assert [each.name for each in client.search_experiments(filter_string="tags.team = 'search'")] == ["tuning"]
    print(f"{RUNS} runs of {STEPS} steps from 4 threads were found by searches; 3 model versions were registered")


if __name__ == "__main__":
    main()
