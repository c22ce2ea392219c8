"""Run the parts of `make soak`, or those named, and print each one's commit, duration and result.

Each part must finish within 45 minutes on two cores. The exit status is 1 if a part has failed.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from typing import NamedTuple
from xml.etree import ElementTree


class Part(NamedTuple):
    """A set of tests that one pytest process runs.

    Attributes:
        paths: Folders, files or tests. Those that another part names more exactly are left to that part.
        workers: The number of pytest-xdist workers; 0 for tests that need the whole machine.
        share: "2/3" keeps the second of every three tests.
        variable: The environment variable that is set to 1; see `tests.soak` and `tests.server`.
    """

    paths: tuple[str, ...]
    workers: int = 2
    share: str = ""
    variable: str = "TEST_SOAK"


def _shares(name: str, count: int, part: Part) -> dict[str, Part]:
    return {f"{name}-{number}": part._replace(share=f"{number}/{count}") for number in range(1, count + 1)}


def _files(folder: str, names: str) -> tuple[str, ...]:
    return tuple([f"tests/{folder}/test_{name}.py" for name in names.split()])


PARTS = {
    "core": Part(("tests",)),
    **_shares("columnar", 3, Part(("tests/columnar",))),
    "frontend": Part(("tests/frontend",)),
    "frontend-sql": Part(("tests/frontend/sql", "tests/frontend/offload")),
    "one-key": Part(_files("frontend/transaction", "one_key")),
    "frontend-stream": Part(("tests/frontend/stream",)),
    "hostile": Part(("tests/frontend/offload/test_hostile_calls.py::test_generated_calls_for_half_an_hour",), 0),
    "compat": Part(("tests/compat",)),
    "generated": Part(_files("compat", "generated declared_values")),
    "random-cases": Part(_files("compat", "random_routines random_values")),
    **_shares("random-security", 2, Part(_files("compat", "random_security"))),
    "interleavings": Part(_files("compat", "interleavings")),
    **_shares("metamorphic", 6, Part(_files("metamorphic", "histories"))),
    "deploy": Part(("tests/deploy", "tests/loadtest")),
    "fleet": Part(("tests/deploy/control/fleet",), 0),
    "cluster": Part(("tests/cluster",)),
    "role-faults": Part(("tests/cluster/test_role_faults.py",), 0),
    "regions": Part(_files("cluster", "three_regions lock_waits local_cluster region_activity"), 0),
    **_shares("region-locks", 2, Part(_files("cluster", "region_locks"), 0)),
    "chaos": Part(("tests/cluster/chaos",), 0),
    "chaos-long": Part(("tests/cluster/chaos/test_chaos.py::test_thirty_minutes",), 0),
    **_shares("products", 2, Part(("tests/products",))),
    "simulation": Part(("tests/simulation",)),
    **_shares("journal-seeds", 5, Part(("tests/simulation/test_simulation.py::test_seeds",))),
    "sql-seeds": Part(("tests/simulation/test_simulation.py::test_sql_seeds",)),
    "region-seeds": Part(("tests/simulation/test_simulation.py::test_row_locks_of_a_region_survive_faults",)),
    "scale-out-seeds": Part(("tests/simulation/test_scale_out.py",)),
    "gateways-compat": Part(("tests/compat", "tests/metamorphic"), variable="SCALE_OUT"),
    "gateways-frontend": Part(("tests/frontend",), variable="SCALE_OUT"),
    "workers-compat": Part(("tests/compat",), variable="WITH_WORKERS"),
    "portable": Part(("tests/compat",), variable="PORTABLE"),
    "hosts-deploy": Part(_files("hosts", "deploy"), 0),
    "hosts-fleet": Part(_files("hosts", "fleet"), 0),
    "hosts": Part(("tests/hosts",), 0),
}


def run(part: Part) -> str:
    """Run a part's tests, and return "FAILED", "NOT RUN" if all were skipped, or how many passed and were skipped."""
    named = {path for each in PARTS.values() if each.variable == part.variable for path in each.paths}
    inside = tuple([path + separator for path in part.paths for separator in ("/", "::")])
    others = [
        f"--{'deselect' if '::' in path else 'ignore'}={path}" for path in sorted(named) if path.startswith(inside)
    ]
    command = [sys.executable, "-m", "pytest", f"-n{part.workers}", "--dist=loadgroup", "-rfEs", *others, *part.paths]
    command += ["--instafail", "--timeout=900"]  # The default timeout suits the small sizes of `make test`.
    variables = {part.variable: "1", "SOAK_SHARE": part.share}
    with tempfile.NamedTemporaryFile() as report:
        command.append(f"--junitxml={report.name}")
        if subprocess.run(command, env={**os.environ, **variables}, check=False).returncode:
            return "FAILED"
        cases = ElementTree.parse(report.name).findall(".//testcase")
    passed = sum(case.find("skipped") is None for case in cases)
    return f"{passed} passed, {len(cases) - passed} skipped" if passed else "NOT RUN"


def main() -> int:
    """Parse the arguments and run."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak_parts", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS))
    names = parser.parse_args().parts or list(PARTS)
    if unknown := [name for name in names if name not in PARTS]:
        parser.error(f"there is no part {unknown[0]}; choose from {', '.join(PARTS)}")
    commit = subprocess.check_output(["git", "describe", "--always", "--dirty"], text=True).strip()
    results = []
    for name in names:
        before = os.times()
        result = run(PARTS[name])
        *cpu_minutes, minutes = [(after - began) / 60 for after, began in zip(os.times(), before, strict=True)]
        results.append(f"soak: {name} at {commit}, {minutes:.1f} min, {sum(cpu_minutes):.1f} min of CPU time, {result}")
        print(results[-1], flush=True)
    if len(results) > 1:
        print("", *results, sep="\n")
    return int(any(each.endswith("FAILED") for each in results))


if __name__ == "__main__":
    sys.exit(main())
