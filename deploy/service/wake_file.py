"""The file `wake-at` in a cluster's directory, which tells a restarted service when the cluster must run again.

It holds a Unix time. A process writes 0 before it starts its node. After a clean stop it writes the time at which work
is next due, or deletes the file if none will be. A cluster that was killed is therefore woken immediately.

The empty file `peers-lag` exists if a member may have lacked commits when this node's demand last ended. The file
`position` has the journal position at its last clean stop.
"""

from __future__ import annotations

from pathlib import Path

from journal.durable_files import replace_file

NAME = "wake-at"
LAG_NAME = "peers-lag"
POSITION_NAME = "position"
JOBS_NAME = "has-jobs"


def write_wake_time(directory: Path, wake_at: float | None) -> None:
    """Record when the cluster must run again; None means only for a client. Raise OSError on failure."""
    if wake_at is None:
        (directory / NAME).unlink(missing_ok=True)  # losing the deletion only causes a needless wake-up
    else:
        replace_file(directory / NAME, b"%f\n" % wake_at)


def read_wake_time(directory: Path) -> float | None:
    """Return the recorded time, None if there is none, or 0 if the file is unreadable."""
    try:
        return float((directory / NAME).read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValueError):
        return 0.0


def write_jobs(directory: Path, *, has_jobs: bool) -> None:
    """Record whether there is work that this member must take over if another one fails. Raise OSError on failure."""
    if not has_jobs:
        (directory / JOBS_NAME).unlink(missing_ok=True)
    elif not (directory / JOBS_NAME).exists():
        replace_file(directory / JOBS_NAME, b"")


def write_position(directory: Path, position: int) -> None:
    """Record the position at a clean stop, before the time. Raise OSError on failure."""
    replace_file(directory / POSITION_NAME, b"%d\n" % position)


def read_position(directory: Path) -> int | None:
    """Return the position of a node that has stopped cleanly, or None if it runs or the position is unknown."""
    try:
        return None if read_wake_time(directory) == 0 else int((directory / POSITION_NAME).read_bytes())
    except (OSError, ValueError):
        return None


def write_lag(directory: Path, *, has_lagging_peers: bool) -> None:
    """Record whether a member lacks commits. Raise OSError on failure."""
    if has_lagging_peers:
        replace_file(directory / LAG_NAME, b"")
    else:
        (directory / LAG_NAME).unlink(missing_ok=True)
