"""Runs scenarios, each in a forked process of an interpreter whose standard library has been replaced.

    pytest ──`simulate`──▶ this module as a server ──fork──▶ one scenario ──▶ `Result`

The replacement cannot be undone, and a run leaves stacks, files and RocksDB handles that are never released. A fork
gives every run the same clean start, and spares it the imports.
"""

from __future__ import annotations

import atexit
import functools
import gc
import hashlib
import importlib
import inspect
import logging
import os
import pickle
import random
import resource
import shutil
import subprocess
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.simulation.fleet.system import standard_library
from tests.simulation.fleet.system.kernel import Computer, Process, kernel
from tests.simulation.fleet.system.network import network
from tests.simulation.fleet.trace import trace

ROOT = Path(__file__).resolve().parents[3]
RANDOM_RUN = "tests.simulation.fleet.random_run:run_seed"
SECONDS_MAX = 7200.0
"""The virtual time after which any run has failed."""
COLLECT_SECONDS = 20.0
SHOWN_LINES = 150


@dataclass(frozen=True)
class Order:
    """A scenario to run: MODULE:FUNCTION with its arguments, and the name of a defect in `mutants` or ""."""

    scenario: str = RANDOM_RUN
    seed: int = 0
    arguments: dict[str, Any] = field(default_factory=dict)
    mutant: str = ""
    is_printed: bool = False


@dataclass
class Result:
    """The end of a run. `value` is the scenario's result, and `digest` is the same for equal traces."""

    problems: list[str]
    last_lines: list[str] = field(default_factory=list)
    digest: str = ""
    counts: Counter[str] = field(default_factory=Counter)
    virtual_seconds: float = 0.0
    cpu_seconds: float = 0.0
    value: Any = None

    def report(self) -> str:
        """Return the operator's lines of the trace, and all those that lead up to the first problem."""
        return "\n".join(self.last_lines or self.problems)


# ---- in the caller's interpreter ------------------------------------------------------------------------------------


@functools.cache
def _server() -> subprocess.Popen[bytes]:
    command = [sys.executable, "-c", f"import {__name__} as launcher; launcher.serve()"]
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("PG", "AWS_", "BOREAL_"))}
    server = subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT, env=variables | {"PYTHONHASHSEED": "0"}
    )
    atexit.register(server.communicate)
    return server


def simulate(order: Order) -> Result:
    """Run a scenario, and return its result."""
    server = _server()
    assert server.stdin is not None
    assert server.stdout is not None
    try:
        server.stdin.write(pickle.dumps(order))
        server.stdin.flush()
        result: Result = pickle.load(server.stdout)
    except BaseException:  # After a test's timeout, the next caller must not get this result.
        server.kill()
        _server.cache_clear()
        raise
    return result


def simulated[**Parameters](test: Callable[Parameters, None]) -> Callable[Parameters, None]:
    """Make a test run in the simulation. Its arguments must be plain values, and `TEST_SEED` is its seed."""

    @functools.wraps(test)
    def run(*_: Parameters.args, **arguments: Parameters.kwargs) -> None:
        seed = int(os.environ.get("TEST_SEED") or 0)
        is_printed = bool(os.environ.get("SIMULATION_TRACE"))
        result = simulate(Order(f"{test.__module__}:{test.__name__}", seed, arguments, is_printed=is_printed))
        assert not result.problems, result.report()

    return run


# ---- in the server --------------------------------------------------------------------------------------------------


def serve() -> None:
    """Answer the orders on standard input. Whatever else is printed goes to standard error."""
    replies = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    _load()
    while sys.stdin.buffer.peek(1):
        order = pickle.load(sys.stdin.buffer)
        directory = Path(tempfile.mkdtemp(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None))
        if not (child := standard_library.real_fork()):
            _run_forked(order, directory)
        _, status = os.waitpid(child, 0)
        file = directory / "result"
        replies.write(file.read_bytes() if file.exists() else pickle.dumps(Result([f"the run has died: {status}"])))
        replies.flush()
        shutil.rmtree(directory)


def _load() -> None:
    """Replace the standard library, and only then import Boreal, which binds some of its functions at import."""
    assert "journal" not in sys.modules
    gc.disable()
    sys.setrecursionlimit(10_000)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    standard_library.install()
    for name in ("system.boreal", "system.libpq", "programs"):
        importlib.import_module(f"tests.simulation.fleet.{name}").install()
    importlib.import_module("deploy.control.service.fork_server").preload()
    for name in ("pytest", "deploy.tools.cli.main", RANDOM_RUN.partition(":")[0]):
        importlib.import_module(name)
    importlib.import_module("journal.invariants").enable()

    # Boreal keeps its objects in sets, whose order must not depend on addresses.
    modules = [each for name, each in sys.modules.items() if name.startswith(_HASHED_PACKAGES)]
    for module in modules:
        for kind in vars(module).values():
            is_own_class = isinstance(kind, type) and kind.__module__ == module.__name__
            if is_own_class and kind.__dictoffset__ and kind.__hash__ is object.__hash__:
                standard_library.hash_by_age(kind)
    gc.freeze()


_HASHED_PACKAGES = ("deploy.", "journal.", "storage.", "frontend.", "tests.simulation.fleet.")


def _run_forked(order: Order, directory: Path) -> None:
    try:
        importlib.import_module("journal.system.linux").exit_with_parent(os.getppid())
        result = _run(order, directory)
    except BaseException:
        result = Result([traceback.format_exc()], [*trace.lines[-SHOWN_LINES:], traceback.format_exc()])
    try:
        (directory / "result").write_bytes(pickle.dumps(result))
    finally:
        standard_library.real_exit(0)


def _run(order: Order, directory: Path) -> Result:
    from tests.simulation.fleet import checks, mutants
    from tests.simulation.fleet.system.boreal import scratch

    scratch.append(directory)
    trace.hidden, trace.is_printed = str(directory), order.is_printed
    for number, generator in enumerate((kernel.chance, standard_library.entropy, random)):
        generator.seed(f"{order.seed}/{number}")
    logging.root.handlers, logging.root.level = [checks.LogChecker()], logging.INFO
    kernel.on_crash = checks.on_crash

    module, _, name = order.scenario.partition(":")
    values = []
    operator = network.computers["10.9.0.9"] = Computer("laptop", "10.9.0.9", "")

    def run_scenario() -> None:
        # Imports may need the simulated system, and so a thread.
        scenario = inspect.unwrap(getattr(importlib.import_module(module), name))
        if order.mutant:
            mutants.install(order.mutant)
        values.append(scenario(**order.arguments))

    main = Process(operator, "operator", run_scenario)

    def supervise() -> None:
        if kernel.now > SECONDS_MAX:
            trace.problem("the run does not end")
        if trace.problems:
            main.kill()
        # The collector runs at fixed virtual times, because finalizers may close sockets.
        if kernel.now % COLLECT_SECONDS == 0:
            gc.collect()
            gc.freeze()
        kernel.call_at(kernel.now + 0.25, supervise)

    kernel.call_at(0.25, supervise)
    kernel.run(main)

    end = trace.lines.index(trace.problems[0]) + 1 if trace.problems else len(trace.lines)
    digest = hashlib.sha256("\n".join(trace.lines).encode()).hexdigest()[:12]
    start, cpu_seconds = max(end - SHOWN_LINES, 0), standard_library.real_cpu_seconds()
    shown = [line for line in trace.lines[:start] if f" {main.name} " in line] + trace.lines[start:end]
    return Result(trace.problems, shown, digest, trace.counts, kernel.now, cpu_seconds, values[0] if values else None)
