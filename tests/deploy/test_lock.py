"""Tests that the lock file has hashes and satisfies pyproject.toml, and that the Python versions agree everywhere.

Method: evaluate the markers of both files for each version and system, without a network. After a change to the
dependencies, run `make lock UPGRADE=`.
"""

import re
import tomllib
from itertools import chain

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from deploy.hosts.package import LOCK, SOURCE, locked_requirements
from deploy.hosts.requirements import DISTRIBUTION

PYPROJECT = tomllib.loads((SOURCE / "pyproject.toml").read_text("utf-8"))
PROJECT = PYPROJECT["project"]
PYTHONS = list(SpecifierSet(PROJECT["requires-python"]).filter(f"3.{minor}" for minor in range(100)))


def applicable(lines: list[str], python: str, system: str) -> list[Requirement]:
    environment = {"python_version": python, "python_full_version": f"{python}.0", "sys_platform": system}
    requirements = [Requirement(line) for line in lines if not line.startswith(("#", DISTRIBUTION))]
    return [each for each in requirements if each.marker is None or each.marker.evaluate(environment)]


@pytest.mark.parametrize("system", ["linux", "darwin"])
@pytest.mark.parametrize("python", PYTHONS)
def test_every_requirement_has_one_locked_version(python: str, system: str) -> None:
    locked = {}
    pins = re.findall(r"(?m)^(\w.*) \\$", (SOURCE / LOCK).read_text("utf-8"))
    for each in applicable(pins, python, system):
        (pin,) = each.specifier
        assert pin.operator == "=="
        assert each.name not in locked
        locked[each.name] = pin.version
    declared = chain(
        PYPROJECT["build-system"]["requires"],
        *PYPROJECT["dependency-groups"].values(),
        PROJECT["dependencies"],
        *PROJECT["optional-dependencies"].values(),
    )
    for each in applicable(list(declared), python, system):
        assert each.specifier.contains(locked[canonicalize_name(each.name)], prereleases=True), each


def test_every_locked_version_has_hashes_and_no_index() -> None:
    for line in locked_requirements().values():
        assert re.fullmatch(r"[\w-]+==[^/]+?( --hash=sha256:[0-9a-f]{64})+", line), line


@pytest.mark.parametrize(
    "affected", ["aiohttp 3.14.2", "click 8.3.2", "cryptography 49.0.0", "pg8000 1.31.4", "pyjwt 2.12.1"]
)
def test_no_bound_admits_a_version_with_a_known_advisory(affected: str) -> None:
    """`make audit` finds later advisories, but needs a network."""
    name, version = affected.split()
    declared = [*PROJECT["dependencies"], *PROJECT["optional-dependencies"]["test"]]
    (bound,) = [each for each in map(Requirement, declared) if each.name == name]
    assert not bound.specifier.contains(version)


def test_python_versions_agree() -> None:
    assert [each.split()[-1] for each in PROJECT["classifiers"] if ":: Python ::" in each] == PYTHONS
    [python] = PYTHONS
    for name, text in {
        ".python-version": f"{python}\n",
        "Containerfile": f"python:{python}-slim",
        "README.md": f"Python {python}",
        "docs/guides/install.md": f"Python {python} and",
    }.items():
        assert text in (SOURCE / name).read_text("utf-8"), name
