"""Restores a cluster that may fit on no host, as one member without tables and any number of storage nodes.

Each of them reads the backup by itself. The ranges are those that the cluster had at the restore point, because a part
of the base snapshot may have grown without limit since. The new map names no replicas: the placer finds the copies.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from deploy.server.backup.create import require_mark
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.planning import Plan, RestorePoint
from deploy.server.backup.rebuild import rebuild_view
from deploy.server.backup.replay import backup_events
from deploy.server.backup.restore import read_events, unfinished
from deploy.server.config import Config
from deploy.server.data.disk_space import default_reserve_bytes
from deploy.server.data.restored_ranges import map_writes
from deploy.server.data.view_consumer import BASE_NAME, VIEW_NAME
from deploy.server.data_directory import lock
from deploy.server.keys.directory import unlock
from journal.runtime.host import SystemDisk
from journal.runtime.restore_bootstrap import begin_cluster
from storage.base_snapshot import CACHE_BYTES, copy_durably
from storage.comparison import batches
from storage.disk_room import require_free
from storage.encoding.bounds import SYSTEM_KEYS, Bounds
from storage.ranges.range_map import END_KEY, FIRST_KEY, RangeMap
from storage.ranges.replica_files import RANGES_NAME
from storage.view import StorageView

VIEWS_MAX = 32
"""How many ranges are open at a time. The events are read once for each such group."""


def restore_member(target: EncryptingTarget, config: Config, planned: Plan, point: RestorePoint) -> tuple[int, int]:
    """Create the directory of the member, and return (restored position, number of ranges). Raise like `restore`."""
    with _new_directory(config) as directory:
        last = planned._replace(segments=planned.segments[-1:])
        log = read_events(target, config, last, point, None, lambda *_: None)
        position, used_us = log.position, max(planned.newest_us, time.time_ns() // 1000)
        with closing(_system_view(target, directory, position)) as view:
            ranges, journal = _ranges(view), str(directory / "journal")
            writes, timelines = map_writes(view, dict.fromkeys(ranges, "")), require_mark(target).timelines
            view.apply(begin_cluster(SystemDisk(), journal, log, timelines, "", [], "", used_us, writes))
        copy_durably(directory / VIEW_NAME, directory / BASE_NAME)
    return position, len(ranges)


def restore_share(target: EncryptingTarget, config: Config, position: int, number: int, count: int) -> None:
    """Create the directory of one of `count` storage nodes, which are numbered from 0. Raise like `restore`."""
    with _new_directory(config) as directory:
        with closing(_system_view(target, directory, position)) as view:
            ranges = _ranges(view)[number::count]
        shutil.rmtree(directory / VIEW_NAME)
        (folder := directory / RANGES_NAME).mkdir()
        paths = [(folder / str(place), bounds) for place, bounds in enumerate(ranges)]
        for start in range(0, len(paths), VIEWS_MAX):
            _restore_views(target, folder, dict(paths[start : start + VIEWS_MAX]), position)


def _restore_views(target: EncryptingTarget, folder: Path, ranges: Mapping[Path, Bounds], position: int) -> None:
    check = partial(require_free, folder, default_reserve_bytes(shutil.disk_usage(folder).total))
    with ExitStack() as stack:
        views = []
        for path, bounds in ranges.items():
            rebuild_view(target, bounds, path, 0, position, check)
            views.append(stack.enter_context(closing(StorageView(path, bounds=bounds, cache_bytes=CACHE_BYTES))))
            views[-1].written_database().compact_range(None, None)  # its files have the keys of a whole part
        after = min(view.frontier.position for view in views)
        for batch in batches(stack.enter_context(closing(backup_events(target, after, position, folder)))):
            check()
            for view in views:
                view.apply(batch)


@contextmanager
def _new_directory(config: Config) -> Iterator[Path]:
    directory = Path(config.node.data_directory)
    directory.mkdir(0o700, exist_ok=True)
    unlock(directory, config.encryption.kms_key)
    with lock(directory), unfinished(directory):
        yield directory


def _system_view(target: EncryptingTarget, directory: Path, position: int) -> StorageView:
    rebuild_view(target, SYSTEM_KEYS, directory / VIEW_NAME, position, position)
    return StorageView(directory / VIEW_NAME, bounds=SYSTEM_KEYS, cache_bytes=CACHE_BYTES)


def _ranges(view: StorageView) -> list[Bounds]:
    ranges = RangeMap.read(view.store, view.snapshot).ranges
    return [Bounds(each.low, each.high) for each in ranges] or [Bounds(FIRST_KEY, END_KEY)]
