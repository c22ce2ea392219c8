"""Each module belongs to a room, and imports only from its own room and from those below it.

Method: the imports of every module, read from its syntax tree (those made inside functions and for type checking included). `ROOMS` is the
house from the bottom up; a room is a folder, or a few modules that lie beside the folders.
"""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

import pytest

pytestmark = pytest.mark.xdist_group("layering")  # each module is read once

ROOT = Path(__file__).parent.parent
PACKAGES = ("journal", "storage", "frontend", "deploy", "loadtest")
DRAWERS = {"utils", "util", "common", "helpers", "helper", "misc"}

ROOMS: tuple[tuple[str, ...], ...] = (
    # what the journal's modules have words for
    (
        "journal.errors",
        "journal.event",
        "journal.value_chunks",
        "journal.frames",
        "journal.environment",
        "journal.clock",
        "journal.settings",
        "journal.configuration",
        "journal.pending_connections",
        "journal.pacing",
        "journal.histogram",
    ),
    ("journal.log",),
    ("journal.raft",),
    ("journal.adjudication",),
    ("journal.reads",),
    ("journal.feeds",),
    ("journal.proposals",),
    ("journal.runtime",),
    ("storage",),
    ("frontend.builtin",),
    # what all of the frontend has words for
    (
        "frontend.errors",
        "frontend.access.audit",
        "frontend.builtin.keywords",
        "frontend.evaluation.large_values",
        "frontend.evaluation.safepoints",
        "frontend.evaluation.strong_reads",
        "frontend.evaluation.system_information",
        "frontend.access.acl",
        "frontend.access.memberships",
        "frontend.access.privileges",
        "frontend.evaluation.context",
    ),
    ("frontend.types",),
    ("frontend.settings",),
    ("frontend.wire",),
    ("frontend.sql.parser",),
    ("frontend.transaction",),
    ("frontend.sql.plan",),
    ("frontend.sql.executor",),
    ("frontend.sql.binder",),
    ("frontend.sql.deparse",),
    ("frontend.sql.system_catalog",),
    ("frontend.sql.functions",),
    ("frontend.sql.compiler",),
    ("frontend.sql.planner",),
    ("frontend.sql.ddl",),
    ("frontend.stream",),
    ("frontend.offload",),
    ("frontend.gateway",),
    ("frontend.session",),
    ("frontend.http",),
    ("deploy",),
    ("loadtest",),
)


@cache
def modules() -> dict[str, Path]:
    """Every module of the product by its dotted name; a package without code is none."""
    found = {}
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            parts = path.relative_to(ROOT).with_suffix("").parts
            if parts[-1] != "__init__":
                found[".".join(parts)] = path
            elif ast.parse(path.read_text()).body[1:]:
                found[".".join(parts[:-1])] = path
    return found


def room_of(module: str) -> int | None:
    """Which storey the module stands on; None where it belongs nowhere."""
    for storey, names in enumerate(ROOMS):
        if any(module == name or module.startswith(f"{name}.") for name in names):
            return storey
    return None


@cache
def imports_of(path: Path) -> frozenset[str]:
    """The product's modules that a module imports, also for type checking only."""
    known = modules()
    found = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            assert not node.level, f"{path} uses a relative import"
            module = node.module or ""
            found |= {inner if (inner := f"{module}.{alias.name}") in known else module for alias in node.names}
    return frozenset([name for name in found if name.partition(".")[0] in (*PACKAGES, "tests")])


def test_every_module_has_a_room() -> None:
    assert not [module for module in modules() if room_of(module) is None]


def test_rooms_exist() -> None:
    """A name that means nothing any more would let anybody in."""
    known = modules()
    for name in [name for names in ROOMS for name in names]:
        assert any(module == name or module.startswith(f"{name}.") for module in known), name


def test_imports_run_down() -> None:
    known = modules()
    upwards = []
    for module, path in known.items():
        storey = room_of(module)
        for imported in imports_of(path):
            below = room_of(imported)
            if storey is None or below is None or below > storey:
                upwards.append(f"{module} imports {imported}")
    assert not upwards, "\n".join(sorted(upwards))


RECURSIVE = {"frontend.sql.binder", "frontend.sql.compiler"}
"""SQL is: a query in an expression in a query."""


def test_no_module_imports_itself_by_way_of_others() -> None:
    known = modules()
    imports = {module: imports_of(path) & known.keys() for module, path in known.items()}
    while leaves := [module for module, imported in imports.items() if not imported & imports.keys()]:
        for module in leaves:
            del imports[module]
    while ends := [module for module in imports if not any(module in imported for imported in imports.values())]:
        for module in ends:
            del imports[module]
    assert {module.rpartition(".")[0] for module in imports} <= RECURSIVE, sorted(imports)


def test_the_load_test_knows_nothing_of_the_product() -> None:
    known = modules()
    for module, path in known.items():
        if module.startswith("loadtest"):
            assert all(imported.startswith("loadtest") for imported in imports_of(path)), module


def test_no_module_is_a_drawer() -> None:
    for module in modules():
        assert module.rpartition(".")[2] not in DRAWERS, module
