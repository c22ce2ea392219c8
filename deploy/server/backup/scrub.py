"""The scrub of a backup: reads every object that a restore may need, without the secret key.

    read_all ──▶ checks/… ──▶ any writer: the events again from its journal, or else a new base snapshot
                          ──▶ remove_damaged, once that loses nothing ──▶ describe_losses

The name of each object has the checksum of its stored bytes. Functions raise BackupError if the target is unreachable.
"""

from __future__ import annotations

import logging
from collections.abc import Generator

import msgspec

from deploy.server.backup.checks import Check, read_check, write_check
from deploy.server.backup.create import repair_mark, require_mark
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import (
    BASES,
    FILES,
    RANGES,
    Listing,
    lost_events,
    read_listing,
    superfluous,
)
from deploy.server.backup.manifests import incomplete_manifests, unused_files
from deploy.server.backup.prune import describe_unrestorable_end, remove_base, spans
from deploy.server.backup.target import BackupError, Missing
from journal.process_time import trusted_time

logger = logging.getLogger(__name__)

PERIOD_SECONDS = 7 * 86_400.0
"""The interval at which commands scrub a backup. A node's own scrubber has a shorter one."""


def is_due(read_at: float) -> bool:
    """Check whether a command should scrub a backup that was last read in full at this Unix time."""
    return not 0 <= trusted_time() - read_at < PERIOD_SECONDS


def read_all(target: EncryptingTarget, *, may_write: bool = True) -> Generator[None, None, Check]:
    """Read a backup in small steps. Return the result, and leave it in `target.damaged` and, if allowed, the backup."""
    mark, items = require_mark(target), target.items("")
    target.kms_keys()  # raises an error for a wrapped key that is malformed
    names = {item.name for item in items}
    suspects = names & (target.damaged | read_check(target).damaged)
    waiting = suspects | {name for name in names if name.startswith((BASES, RANGES, FILES))}
    done, damaged = set[str](), set[str]()
    while True:
        # A target that forbids deletion keeps the segments that were merged. They matter only if the result is damaged.
        segments = read_listing(items, damaged).segments
        waiting |= {name for segment in set(segments) - set(superfluous(segments)) for name in segment.objects} - done
        if not waiting:
            break
        for name in sorted(waiting):
            try:
                if not (yield from target.check(name)):
                    logger.warning("%s/%s is damaged or unreadable", target, name)
                    damaged.add(name)
            except Missing:  # it was merged or has expired, or else the listing that follows shows the loss
                continue
        done, waiting = done | waiting, set()

    damaged |= incomplete_manifests(target, damaged)
    target.damaged |= damaged
    check = Check(trusted_time(), frozenset(damaged), msgspec.json.encode(mark.with_checksum()))
    if may_write:
        write_check(target, check)
        repair_mark(target, mark)
    return check


def read_sound(target: EncryptingTarget) -> tuple[Listing, Check]:
    """List what is not known to be damaged, and return that with the evidence. This reads only manifests."""
    require_mark(target)
    check = read_check(target)
    damaged = check.damaged | target.damaged
    damaged |= incomplete_manifests(target, damaged)
    return read_listing(target.items(""), damaged), msgspec.structs.replace(check, damaged=damaged)


def describe_losses(target: EncryptingTarget, listing: Listing, check: Check) -> list[str]:
    """Return a message for each damage that no other object makes up for. The arguments are from `read_sound`."""
    messages, damaged = [], check.damaged
    for first, last in lost_events(listing):
        objects = [each.name for each in listing.spare if first <= each.last and each.first <= last]
        names = sorted(damaged.intersection(objects))
        cause = f"{target}/{names[0]} is damaged" if names else f"an object of {target} is missing"
        messages.append(f"the transactions at positions {first} to {last} are lost, because {cause}")
    for base in listing.damaged_bases:
        if not _is_replaced(listing, base.position):
            files = [item.name for item in listing.files if item.name in damaged]
            cause = f"{files[0]} is damaged" if files else "a manifest or a file is damaged or missing"
            messages.append(f"the base snapshot {target}/{base.folder} cannot be restored: {cause}")
    return messages + list(filter(None, [describe_unrestorable_end(listing)]))


def _is_replaced(listing: Listing, position: int) -> bool:
    """Check whether a base snapshot at this position has a successor, and every point can be restored without it."""
    is_restorable = any(span.first <= position <= span.last for span in spans(listing))
    return is_restorable and any(base.position >= position for base in listing.bases)


def conclude(target: EncryptingTarget, *, may_write: bool = True) -> list[str]:
    """Delete the damaged base snapshots and files that have been replaced, and return `describe_losses`."""
    listing, check = read_sound(target)
    replaced = [base for base in listing.damaged_bases if _is_replaced(listing, base.position)]
    files = {item.name for item in listing.files} & check.damaged
    try:
        for base in replaced if may_write else ():
            remove_base(target, base)
        if may_write and files:
            target.remove(sorted(files.intersection(unused_files(target, 1 << 63))))
    except BackupError as error:  # they do no harm
        logger.warning("could not delete damaged objects that have been replaced: %s", error)
    return describe_losses(target, listing, check)
