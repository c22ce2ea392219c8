"""Brings back a lost fleet from its backup target (`boreal fleet restore`).

    saved state ─▶ no hosts, every cluster CREATING without nodes ─▶ `identity.found`                     the command
    a host of the cluster's region founds it ─▶ `lifecycle` restores it ─▶ `repair` replicates it         the hosts

Each cluster gets a journal with a new name, and so a new folder. The command writes nothing to the target.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections.abc import Callable
from fnmatch import fnmatchcase
from itertools import filterfalse
from pathlib import Path

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.admission import removal
from deploy.control.fleet.identity import found
from deploy.control.fleet.links import Links
from deploy.control.fleet.placement import Capacity, choose, emptied, with_node
from deploy.control.fleet.state import ADMISSIONS, FILE_NAME, Changes, Host, Placement, State
from deploy.control.fleet.state_backup import LINEAGE, SavedState, new_name, require_no_later_state
from deploy.control.service.audit import record_action
from deploy.control.service.clusters import SYSTEM, BackupSource, Cluster, ClusterStore, Failure
from deploy.control.service.fleet_keys import FleetKeys
from deploy.control.service.lifecycle import CLONES_MAX
from deploy.control.service.named_clusters import NAME_TAG
from deploy.control.service.recovery_points import POINTS, RecoveryPoint, sources_of
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.streams import StreamState
from deploy.server.backup.listing import BASES, EVENTS, RANGES, exact_time, read_listing
from deploy.server.backup.status_file import recorded_address
from deploy.server.backup.target import open_target
from deploy.server.config import ConfigError
from frontend.wire.auth.access_keys import AccessKeys
from journal.durable_files import replace_file

THREADS_MAX = 16
CONNECT_SECONDS_MAX = 2.0


def install_keys(settings: ServiceSettings, saved: SavedState, key: str, say: Callable[[str], None]) -> None:
    """Write the keys with which this host reads the clusters' backups, for the owner of its directory."""
    files = {}
    for name in filterfalse(os.path.lexists, saved.key_files):
        if _is_key_path(settings, name):
            files[Path(name)] = saved.key_files[name]
        else:
            say(f"WARNING: skipped the KMS key {name!r}; to write it, add it to kms_keys_allowed and use --keys-only")
    if settings.backup_encrypt_to:
        files[settings.restore_key_file] = key.encode()
    owner = settings.directory.stat()
    for file, content in files.items():
        created = [each for each in file.parents if not each.exists()]
        file.parent.mkdir(0o700, parents=True, exist_ok=True)
        replace_file(file, content)
        for path in (*created, file) if os.geteuid() == 0 else ():
            os.lchown(path, owner.st_uid, owner.st_gid)


def _is_key_path(settings: ServiceSettings, path: str) -> bool:
    """Check whether this host's own settings name a file or its directory. The target must not direct root's writes."""
    patterns = [
        each for each in (settings.kms_key, *settings.kms_keys_allowed) if re.match(r"file:/[^*?[]+(/|$)", each)
    ]
    return ".." not in Path(path).parts and any(
        fnmatchcase(f"file:{path}", each.replace("{account}", "[0-9]" * 12)) for each in patterns
    )


async def restore(settings: ServiceSettings, address: str, saved: SavedState, say: Callable[[str], None]) -> None:
    """Make this host the first of the restored fleet. The caller holds the lock on a directory without `fleet.key`.

    That file is written last, so an interrupted call can be repeated. Raises ConfigError and BackupError.
    """
    for name, value in saved.settings.items():
        if getattr(settings, name) != value:
            raise ConfigError(f'the lost fleet had another {name}: set {name} = "{value}"')
    if any(settings.directory.glob("clusters/*")):
        raise ConfigError(f"{settings.directory} has clusters: restore into an empty directory")
    if settings.backup_target:
        await asyncio.to_thread(require_no_later_state, settings.backup_target, saved)
    for file in (*settings.directory.glob(f"{FILE_NAME}*"), settings.access_keys_file):
        file.unlink(missing_ok=True)
    with contextlib.closing(State(settings.directory, FleetKeys.parse(saved.fleet_key))) as state:
        await state.apply(saved.rows)
        say(f"the fleet's state is from {exact_time(round(saved.saved_at * 1e6))}")
        changes = await _changes(settings, state, recorded_address(address).rstrip("/"), saved, say)
        await state.apply(state.encode(state.version + 1, changes))
        AccessKeys(settings.access_keys_file).merge(list(state.keys.values()))
    replace_file(settings.fleet_key_file.with_suffix(".pending"), saved.fleet_key.encode())
    await found(settings)
    record_action(settings.directory, "RestoreFleet", {"target": recorded_address(address)})


def answers(host: Host) -> bool:
    """Check whether a host's fleet port accepts connections."""
    with contextlib.suppress(OSError), machine.connect(host.address, host.port, CONNECT_SECONDS_MAX):
        return True
    return False


async def _changes(
    settings: ServiceSettings, state: State, target: str, saved: SavedState, say: Callable[[str], None]
) -> Changes:
    changes: Changes = {("host", name): None for name in state.hosts}
    changes[LINEAGE.name, new_name()] = len(state.read(LINEAGE))
    for name in state.read(ADMISSIONS):
        changes |= removal(state, name)
    growing = {}
    for name, point in state.read(POINTS).items():  # the target may be a copy of the one that the fleet wrote to
        moved = replace(point, target=target) if point.target == saved.target else point
        if point.status == "CREATING":
            moved = replace(moved, status="FAILED", message="the fleet was lost")
        elif point.is_growing:
            growing[point.key] = moved
        changes[POINTS.name, name] = moved

    # Each host and each backup takes a round trip or more, so they are asked concurrently.
    threads, restoring = machine.thread_pool(THREADS_MAX), []
    try:
        rivals = [each for each in state.hosts.values() if each.backup_target == settings.backup_address]
        running = await asyncio.gather(*[machine.in_thread(threads, answers, each) for each in rivals])
        for host, is_running in zip(rivals, running, strict=True):
            if is_running:
                raise ConfigError(f"{host.address}:{host.port} still runs: stop it, or set another backup_target here")

        placements = [each for each in state.placements.values() if each.key != SYSTEM]
        restoring = [machine.in_thread(threads, _restored, state, it, target, growing.get(it.key)) for it in placements]
        for each in restoring:
            more, line = await each
            changes |= more
            say(line)
    finally:
        for each in restoring:  # The first failure ends the restore, so later results are of no interest.
            each.cancel()
        threads.shutdown(cancel_futures=True)
    return changes


def _restored(state: State, placement: Placement, target: str, point: RecoveryPoint | None) -> tuple[Changes, str]:
    """Return the records of a placement and its clusters in the restored fleet, and a line for the operator."""
    key, first = placement.key, state.clusters[placement.key]
    group, label = [first, *(state.clusters[each] for each in first.peers)], f"cluster {key} of account {first.account}"
    label += f" ({first.tags[NAME_TAG]})" if NAME_TAG in first.tags else ""
    if first.status == "DELETING":
        changes: Changes = {("cluster", each.identifier): None for each in group}
        return changes | {("placement", key): None}, f"{label}: stays deleted"

    # A cluster that was still being restored has no backup of its own yet, and returns from its earlier one.
    addresses = [f"{target}/fleet/{placement.journal}", *([point.address] if point else [])]
    # That excludes one that the operator has named, whose secret key and credentials the hosts may lack.
    is_operators = first.backup is not None and first.backup.is_operators
    earlier = first.backup.address if first.backup is not None and not is_operators else ""
    if earlier and (point is None or (first.is_returning and not earlier.endswith(point.folder))):
        addresses.append(earlier)
    ends = {each: backup_end(each)[1] for each in dict.fromkeys(addresses)}
    if len(ends) > 1 and ends[addresses[0]] and not has_start(addresses[0]):  # its first backup was interrupted
        ends[addresses[0]] = 0
    address, failure = max(ends, key=ends.__getitem__), first.failure if first.status == "FAILED" else None

    # Erased rows must not return. A backup that is known to exist is awaited, and a clone must never come back empty.
    if point is not None and (point.status == "EXPIRED" or 0 < ends[address] < point.erased_us):
        failure = Failure("INTERNAL_ERROR", "its backup lacks an erasure")
    elif ends[address]:
        outcome = f"its last commit is from {exact_time(ends[address])}"
    elif len(addresses) > 1:
        address, outcome = addresses[-1], f"WARNING: it stays CREATING, because {addresses[-1]} is missing"
    elif first.source is not None or is_operators:
        failure = failure or Failure("INTERNAL_ERROR", "the fleet was lost before this clone had a backup")
    elif placement.is_recovered:  # Its commits may be in the unrecorded folder of its previous journal.
        failure = failure or Failure("INTERNAL_ERROR", "the fleet was lost before this recovered cluster had a backup")
    else:
        address, outcome = "", "WARNING: no commit of it was ever backed up, so it will be EMPTY"
    changes = {("cluster", each.identifier): each for each in returning(group, address, point, failure)}
    changes["placement", key] = emptied(placement)
    return changes, f"{label}: {f'WARNING: it is FAILED: {failure.message}' if failure else outcome}"


def returning(
    group: list[Cluster], address: str, point: RecoveryPoint | None, failure: Failure | None
) -> list[Cluster]:
    """Return the records of peers that are to be restored from a backup, or that have failed."""
    sources = tuple([replace(each, policy="") for each in sources_of(group)])
    if point is None and group[0].backup is not None:
        sources += group[0].backup.sources

    records = []
    for each in with_new_streams(group):
        is_pending = each.status == "PENDING_DELETE" or (each.is_returning and each.backup and each.backup.is_pending)
        backup = BackupSource(address, sources, is_pending=bool(is_pending))
        records.append(replace(each, status="FAILED" if failure else "CREATING", failure=failure, backup=backup))
    return records


def with_new_streams(group: list[Cluster]) -> list[Cluster]:
    """Give the streams of peers new numbers, and so new slots, because a new timeline invalidates all slots."""
    offset, records = max(each.last_stream_number for each in group), []
    for each in group:
        streams = [
            replace(stream, number=stream.number + offset, state=StreamState("CREATING")) if stream.is_live else stream
            for stream in each.streams
        ]
        records.append(replace(each, streams=tuple(streams), last_stream_number=2 * offset))
    return records


def backup_end(address: str) -> tuple[int, int]:
    """Return the position and the timestamp (µs) of a backup's last commit, or zeros. Raise BackupError."""
    segments = read_listing(open_target(address).items(EVENTS)).segments
    return max((each.last for each in segments), default=0), max((each.commit_ts for each in segments), default=0)


def has_start(address: str) -> bool:
    """Check whether a backup has a base snapshot or the first event, as a restore needs. Raise BackupError."""
    target = open_target(address)
    listing = read_listing([item for folder in (EVENTS, BASES, RANGES) for item in target.items(folder)])
    return bool(listing.bases) or any(each.first <= 1 for each in listing.segments)


def _returning(state: State) -> list[Cluster]:
    return [each for each in state.clusters.values() if each.is_returning and each.placement == each.identifier]


def progress(settings: ServiceSettings, state: State, links: Links, store: ClusterStore) -> Changes:
    """Return the changes by which this host reports on the clusters that it restores, and takes on one more."""
    if not (clusters := _returning(state)):
        if state.version:
            settings.restore_key_file.unlink(missing_ok=True)
        return {}
    changes: Changes = {}
    capacity, count, waiting = Capacity.of(state, links), 0, []
    for cluster in clusters:
        placement = state.placements[cluster.placement]
        if not placement.nodes:
            # After a recovery, any region with its tables will do, because the others may have no host for long.
            slots = placement.slots_of("full") if placement.is_recovered else placement.slots[:1]
            waiting += [(placement, slot) for slot in slots if slot.region == settings.region]
        elif placement.nodes[0].host == links.name:
            count, local = count + (cluster.failure is None), store.get(placement.nodes[0].identifier)
            if local is not None and (local.failure is None) != (cluster.failure is None):
                changes["cluster", cluster.identifier] = replace(cluster, failure=local.failure)
    for placement, slot in waiting if count < CLONES_MAX and links.name in capacity.open else ():
        if placement.is_recovered or len(choose(placement, capacity)) >= len(placement.slots):
            changes["placement", placement.key] = with_node(placement, links.name, slot, is_founder=True)
            break
    return changes


def problems(state: State) -> list[str]:
    """Describe a restore that is in progress. A tenant can make its own fail, so that is only one of `warnings`."""
    found = [each for each in _returning(state) if each.failure is None]
    regions = sorted({slot.region for each in found for slot in state.placements[each.placement].slots})
    return [f"{len(found)} cluster(s) have yet to be restored, on hosts in {', '.join(regions)}"] if found else []


def warnings(store: ClusterStore) -> list[str]:
    """Describe the restores that this host keeps trying."""
    found = sorted(
        f"{each.journal_key}: {each.failure.message}" for each in store.all() if each.is_returning and each.failure
    )
    return [f"the restore of {len(found)} cluster(s) keeps failing, such as {found[0]}"] if found else []
