"""The dependencies of a server's installation: a host package, the container, or that of `make install`.

    python -m deploy.hosts.requirements backup,mcp      print those with these extras, in pip's format
    python -m deploy.hosts.requirements server          the same with all extras of a host package

`make install` runs this before it has installed any dependency but `packaging`, so import nothing else.
"""

from __future__ import annotations

import importlib.metadata
import sys
from collections.abc import Collection

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

DISTRIBUTION = "boreal-db"
OMITTED = ("locust", "pgcli")
"""Only `boreal load` and the interactive shell need these, which bring a web framework and many other packages."""
NOT_FOR_SERVERS = ("all", "load", "mcp", "release", "test")
"""The extras of clients and developers. A host package has every other one, so that it cannot lack a new feature."""


def server_extras() -> list[str]:
    """Return the extras of a host package. Raise PackageNotFoundError if Boreal is not installed."""
    known = importlib.metadata.distribution(DISTRIBUTION).metadata.get_all("Provides-Extra", [])
    return [extra for extra in known if extra not in NOT_FOR_SERVERS]


def server_requirements(extras: Collection[str]) -> set[str]:
    """Return the direct dependencies of the installed Boreal and of its `extras` that apply to this machine.

    Raises:
        PackageNotFoundError: Boreal is not installed.
        ValueError: An extra is unknown.
    """
    installed = importlib.metadata.distribution(DISTRIBUTION)
    known = installed.metadata.get_all("Provides-Extra", [])
    for extra in extras:
        if canonicalize_name(extra) not in known:
            raise ValueError(f"there is no extra {extra}; choose from {', '.join(known)}")

    found = set()
    for requirement in map(Requirement, installed.requires or ()):
        marker, requirement.marker = requirement.marker, None
        applies = marker is None or any(marker.evaluate({"extra": extra}) for extra in ("", *extras))
        if applies and requirement.name not in OMITTED:
            found.add(str(requirement))
    return found


if __name__ == "__main__":
    named = " ".join(sys.argv[1:]).replace(",", " ").split()
    try:
        print(*sorted(server_requirements(server_extras() if named == ["server"] else named)), sep="\n")
    except ValueError as error:
        sys.exit(str(error))
