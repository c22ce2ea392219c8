"""The faults of `boreal sandbox` that strike every process of a host: a full disk, and an unreachable bucket or KMS.

The launcher of a local fleet names each host's faults file (`deploy.server.sandbox.faults`) in an environment variable,
which nodes and helper programs inherit. Without the variable, nothing here has any effect.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import msgspec

VARIABLE = "_BOREAL_HOST_FAULTS"
BUCKET, KMS = SERVICES = "bucket", "kms"
"""The names under which a faults file cuts these off, like peers."""
REASON = "`boreal sandbox partition` has cut it off"


class _Faults(msgspec.Struct):
    cut: tuple[str, ...] = ()
    disk_full: bool = False


def is_in_sandbox() -> bool:
    """Check whether this process belongs to a host of a local fleet."""
    return VARIABLE in os.environ


def _read() -> _Faults:
    if not is_in_sandbox():
        return _Faults()
    try:
        return msgspec.json.decode(Path(os.environ[VARIABLE]).read_bytes(), type=_Faults)
    except OSError, msgspec.MsgspecError:  # The host's `Faults` logs this.
        return _Faults()


def is_cut(service: str) -> bool:
    """Check whether one of the `SERVICES` must count as unreachable."""
    return service in _read().cut


def disk_bytes(path: Path) -> tuple[int, int]:
    """Return the size of a file system and its free space, which is 0 during an injected fault. Raise OSError."""
    total_bytes, _, free_bytes = shutil.disk_usage(path)
    return total_bytes, 0 if _read().disk_full else free_bytes
