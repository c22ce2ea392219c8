"""CPU and memory quotas that let a process stand for a small host. They need root, and cgroups of version 1 or 2."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path

PERIOD_US = 10_000
"""Short, because a process that has used its quota stands still for the rest of the period."""

_ROOT = Path("/sys/fs/cgroup")
_numbers = count()


@contextmanager
def limited(cores: Mapping[int, float | None]) -> Iterator[None]:
    """Put each process id into a cgroup with this share of a core (None: no limit), which its children inherit.

    The cgroups take precedence over all other work on the machine. Afterwards the processes return to their former
    cgroups, and the new ones are removed.

    Raises:
        SystemExit: This user cannot create cgroups.
    """
    is_v2 = (_ROOT / "cgroup.controllers").exists()
    root = _ROOT if is_v2 else _ROOT / "cpu"
    parent = root / f"boreal-scale-{os.getpid()}-{next(_numbers)}"
    with ExitStack() as stack:
        _create(parent)
        stack.callback(parent.rmdir)
        if is_v2:
            _write(root, {"cgroup.subtree_control": "+cpu"})
        _write(parent, {"cgroup.subtree_control": "+cpu", "cpu.weight": 10_000} if is_v2 else {"cpu.shares": 102_400})
        for process, share in cores.items():
            group = parent / str(process)
            group.mkdir()
            stack.callback(_dissolve, group, root / _cgroup_of(process, "" if is_v2 else "cpu"))
            if share is not None:
                quota_us = round(share * PERIOD_US)
                v1 = {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota_us}
                _write(group, {"cpu.max": f"{quota_us} {PERIOD_US}"} if is_v2 else v1)
            _write(group, {"cgroup.procs": process})
        yield


@contextmanager
def limited_memory(limit_bytes: int) -> Iterator[None]:
    """Limit the memory and the file cache of this process and its future children together.

    Raises:
        SystemExit: This user cannot create cgroups.
    """
    is_v2, process = (_ROOT / "cgroup.controllers").exists(), os.getpid()
    controller = "" if is_v2 else "memory"
    former = _ROOT / controller / _cgroup_of(process, controller)
    # In version 2, a cgroup that has processes cannot pass controllers to children.
    _create(group := (_ROOT if is_v2 else former) / f"boreal-memory-{process}")
    try:
        _write(group, {"memory.max" if is_v2 else "memory.limit_in_bytes": limit_bytes, "cgroup.procs": process})
        yield
    finally:
        _dissolve(group, former)


def _create(group: Path) -> None:
    try:
        group.mkdir()
    except OSError as error:
        raise SystemExit(f"cannot create a cgroup ({error}); run this benchmark as root") from None


def _write(group: Path, values: Mapping[str, object]) -> None:
    for name, value in values.items():
        (group / name).write_text(str(value))


def _cgroup_of(process: int, controller: str) -> str:
    """Return the process's cgroup in the hierarchy of a controller ("" in version 2), as a relative path."""
    lines = (line.split(":", 2) for line in Path(f"/proc/{process}/cgroup").read_text().splitlines())
    return next(path for _, controllers, path in lines if controller in controllers.split(","))[1:]


def _dissolve(group: Path, former: Path) -> None:
    for process in (group / "cgroup.procs").read_text().split():
        with suppress(ProcessLookupError):  # it has just exited
            _write(former, {"cgroup.procs": process})
    group.rmdir()
