"""Copies ranges from the storage nodes, for a process that runs on a member's host.

A verification compares the copies. A base snapshot needs them only for ranges that no storage node can upload.
The member says where the replicas are, and which files hold its certificate. The process then opens channels of its own
under the member's name, so the copies do not pass through the member's event loop.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path

from deploy.server.admin.api import RangeLocation, RangeLocations, fetch_range_locations
from deploy.server.backup.target import BackupError
from deploy.server.backup.threads import paced
from deploy.server.certificates import peer_contexts
from deploy.server.data_directory import SCRATCH_PREFIX, lock, remove_abandoned_scratch
from journal.channel import Endpoint
from journal.configuration import Peer
from journal.errors import BorealError
from journal.runtime.host import real_environment
from storage.base_snapshot import CACHE_BYTES
from storage.comparison import contents
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.encoding.versions import SENTINEL, stored_between
from storage.ranges.range_map import range_name
from storage.ranges.transfer import fetch_range
from storage.view import Frontier, StorageView

logger = logging.getLogger(__name__)

COPY_SECONDS_MAX = 120.0
"""How long to go on trying the replicas of a range after the first round has failed."""
RETRY_SECONDS = 0.5
STALL_SECONDS = 120.0
"""A copy of a range is given up when it has made no progress for this long."""


@contextmanager
def scratch_directory(directory: Path) -> Iterator[Path]:
    """Yield a temporary directory for copies within a member's data directory, and delete any that a kill has left."""
    remove_abandoned_scratch(directory)
    with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX, dir=directory) as made, lock(Path(made)):
        yield Path(made)


def locate(directory: Path, key: bytes) -> tuple[RangeLocations, RangeLocation]:
    """Ask the member in `directory` for the range of a key. Raise ControlError, or BackupError if there is none."""
    locations = fetch_range_locations(directory)
    for each in locations.ranges:
        if each.low <= key < each.high:
            return locations, each
    raise BackupError("the cluster has no storage nodes, so it has no ranges to copy")


def copy_replica(locations: RangeLocations, peer: Peer, bounds: Bounds, path: Path, position_min: int) -> StorageView:
    """Replace the directory `path` with one node's copy of at least these keys, read it through, and return it open.

    Raises:
        CorruptData: The copy is damaged.
        BorealError, OSError: The node is unreachable, does not have the keys, or is before `position_min`.
    """
    shutil.rmtree(path, ignore_errors=True)
    asyncio.run(_fetch(locations, peer, bounds, path))
    view = StorageView(path, bounds=bounds, cache_bytes=CACHE_BYTES)
    try:
        if view.frontier.position < position_min:
            raise BackupError(f"it is at position {view.frontier.position}, before position {position_min}")
        read_every_key(view)
    except BaseException:
        view.close()
        raise
    return view


def read_every_key(view: StorageView) -> None:
    """Read a view's rows and its own records, such as the queue of garbage. Raise CorruptData if a block is damaged."""
    database, first_row = view.written_database(), max(view.bounds.low, keys.prefix(1, 0))
    before, after = stored_between(database, b"", first_row), stored_between(database, view.bounds.high, SENTINEL)
    for _ in paced(chain(before, contents(view), after)):
        pass


def endpoint_of(locations: RangeLocations) -> Endpoint:
    """Return an endpoint that has the member's name and certificate."""
    tls = peer_contexts(*locations.tls_files) if locations.tls_files is not None else (None, None)
    return Endpoint(real_environment(), locations.cluster, locations.name, locations.region, *tls)


async def _fetch(locations: RangeLocations, peer: Peer, bounds: Bounds, path: Path) -> None:
    endpoint, received_bytes = endpoint_of(locations), 0
    try:
        fetching = asyncio.ensure_future(fetch_range(await endpoint.connect(peer), bounds, path))
        while (await asyncio.wait([fetching], timeout=STALL_SECONDS))[1]:
            before, received_bytes = received_bytes, _size_bytes(path)
            if received_bytes == before:
                fetching.cancel()
                raise TimeoutError(f"it has sent nothing for {STALL_SECONDS:g} s")
        fetching.result()
    finally:
        await endpoint.close()


def _size_bytes(folder: Path) -> int:
    return sum([file.stat().st_size for file in folder.glob("*")])


def copy_range(directory: Path, key: bytes, path: Path, position_min: int) -> tuple[bytes, Frontier]:
    """Copy the range of a key from any replica, like `copy_replica`. It may be split or moved in the meantime.

    Returns:
        The end of the keys of the closed storage view at `path`, and its frontier.

    Raises:
        BackupError: No replica could be copied. The message has the reason for each.
        ControlError: No member is running in `directory`.
    """
    deadline = None
    while True:
        locations, found = locate(directory, key)
        failures = []
        for peer in paced(found.replicas):
            try:
                with closing(copy_replica(locations, peer, Bounds(key, found.high), path, position_min)) as view:
                    return view.bounds.high, view.frontier
            except (BorealError, OSError) as error:
                failures.append(f"{peer.name}: {error}")
                logger.info("could not copy the range %s from %s", range_name(key), failures[-1])
        deadline = deadline or time.monotonic() + COPY_SECONDS_MAX
        if time.monotonic() > deadline:
            reasons = "; ".join(failures) or "it has no serving replica"
            raise BackupError(f"could not copy the range {range_name(key)}: {reasons}")
        time.sleep(RETRY_SECONDS)
