"""Eight concurrent processes share one Optuna study through an RDB storage.

This follows Optuna's "distributed optimization" tutorial.
"""

import os
import subprocess
import sys

import optuna

WORKERS = 8
TRIALS = 15
URL = os.environ["DATABASE_URL"]


def objective(trial: optuna.Trial) -> float:
    x = trial.suggest_float("x", -10, 10)
    kind = trial.suggest_categorical("kind", ["near", "far"])
    for step in range(4):
        trial.report((x - 2) ** 2 + 4 - step, step)
        if trial.should_prune():
            raise optuna.TrialPruned
    trial.set_user_attr("worker", os.getpid())
    return (x - 2) ** 2 + (kind == "far")


def work() -> None:
    study = optuna.load_study(study_name="shared", storage=URL, pruner=optuna.pruners.MedianPruner(n_startup_trials=20))
    study.optimize(objective, n_trials=TRIALS)


def main() -> None:
    optuna.create_study(study_name="shared", storage=URL)
    workers = [subprocess.Popen([sys.executable, __file__, "work"]) for _ in range(WORKERS)]
    assert [worker.wait() for worker in workers] == [0] * WORKERS
    study = optuna.load_study(study_name="shared", storage=URL)
    trials = study.trials
    assert sorted(trial.number for trial in trials) == list(range(WORKERS * TRIALS))
    assert all(trial.state in (optuna.trial.TrialState.COMPLETE, optuna.trial.TrialState.PRUNED) for trial in trials)
    assert all(len(trial.params) == 2 and trial.intermediate_values for trial in trials)
    assert study.best_value == min(trial.value for trial in trials if trial.state == optuna.trial.TrialState.COMPLETE)
    assert study.best_value < 1
    optuna.delete_study(study_name="shared", storage=URL)
    assert optuna.get_all_study_names(URL) == []
    print(f"{WORKERS} processes share a study of {WORKERS * TRIALS} trials")


if __name__ == "__main__":
    work() if sys.argv[1:] else main()
