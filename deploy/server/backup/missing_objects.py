"""Notices objects that a backup has lost since it was written, without a secret key. Functions raise BackupError."""

from __future__ import annotations

import msgspec

from deploy.server.backup.checks import record_damage
from deploy.server.backup.encryption import KEYS, EncryptingTarget
from deploy.server.backup.listing import CHECKS, EVENTS, FILES, MARK, group_of, read_listing
from deploy.server.backup.manifests import incomplete_manifests, remove_incomplete
from deploy.server.backup.target import BackupError, Item

COPIES_MAX = 16
COPY_BYTES_MAX = 64 << 10


class Contents(msgspec.Struct, frozen=True):
    """The size of each object by its name, and copies of the marker and the wrapped keys, which all others need."""

    sizes: dict[str, int] = {}
    copies: dict[str, bytes] = {}

    @property
    def has_events(self) -> bool:
        """Check whether there is anything to restore."""
        return any(name.startswith(EVENTS) for name in self.sizes)


def _sizes(items: list[Item]) -> dict[str, int]:
    return {item.name: item.byte_count for item in items if not item.name.startswith(CHECKS)}


def read_contents(target: EncryptingTarget) -> Contents:
    """List a backup."""
    sizes = _sizes(target.items(""))
    needed = [name for name, size in sizes.items() if name.startswith((MARK, KEYS)) and size <= COPY_BYTES_MAX]
    return Contents(sizes, {name: target.read(name) for name in needed[:COPIES_MAX]})


def prepare_rewrite(target: EncryptingTarget, written: Contents) -> bool:
    """Check whether a backup has changed. If so, remove what is incomplete, so that the next backup replaces it."""
    items = target.items("")
    sizes, listing = _sizes(items), read_listing(items)
    for name, content in written.copies.items() if sizes else ():
        if not sizes.get(name):
            target.put(name, [content])
    lost = {name for name, size in written.sizes.items() if sizes.get(name, -1) < size}
    folders = set(map(group_of, lost))
    try:
        target.remove([base.manifest for base in listing.bases if base.folder in folders])
        target.remove(sorted(lost.intersection(name for segment in listing.segments for name in segment.objects)))
        if FILES in folders:
            target.remove([item.name for item in listing.files if item.name in lost])
            remove_incomplete(target)
    except BackupError:  # the target forbids deletion, so the next backup must know what to avoid
        target.damaged |= (lost & sizes.keys()) | incomplete_manifests(target, lost)
        record_damage(target)
    return sizes != written.sizes
