"""Finds the hosts in the directory of `boreal serve`: one, or all those of a local fleet."""

from __future__ import annotations

from pathlib import Path

from deploy.control.service.settings import ADDRESSES_NAME
from deploy.server.data_directory import holder
from deploy.server.sandbox.faults import read_faults

FAULTS_NAME = "faults.json"


def all_hosts(directory: Path) -> list[Path]:
    """Return the directory of each host, whether or not it is running."""
    return [directory, *sorted(directory.glob("hosts/*"))]


def is_serving(host: Path) -> bool:
    """Check whether the host in a directory is running and has finished starting."""
    return (host / ADDRESSES_NAME).exists() and holder(host) is not None


def serving_hosts(directory: Path) -> list[Path]:
    """Return the directories of the hosts that take clients. Those with the most injected faults come last."""

    def trouble(host: Path) -> tuple[bool, int]:
        faults = read_faults(host / FAULTS_NAME)
        return faults.is_frozen, len(faults.troubled_peers)

    return sorted(filter(is_serving, all_hosts(directory)), key=trouble)


def surviving_host(directory: Path) -> Path:
    """Return the directory of the host that a command should use, or `directory` itself if none takes clients."""
    return next(iter(serving_hosts(directory)), directory)
