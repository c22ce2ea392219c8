"""The result of a backup's latest scrub, which is kept in the backup itself.

Every writer avoids the damaged objects that it names, and `boreal data backup list` shows it. A new result is a new
object, so a target need not allow overwriting. It is not encrypted, and has only what a listing shows anyway.
"""

from __future__ import annotations

import hashlib
import logging

import msgspec

from deploy.server.backup.encryption import EncryptingTarget, stem_of
from deploy.server.backup.listing import CHECKS
from deploy.server.backup.target import BackupError, Unreadable

logger = logging.getLogger(__name__)

TRIED_MAX = 4
"""How many of the newest results are tried if one is damaged, or has just been replaced."""


class Check(msgspec.Struct, frozen=True):
    """What is known about a backup's objects.

    Attributes:
        read_at: The Unix time at which the backup was last read in full, or 0.
        damaged: The damaged objects, and the manifests that name a damaged or missing file.
        mark: A copy of the marker, without which nothing can be restored.
    """

    read_at: float = 0.0
    damaged: frozenset[str] = frozenset()
    mark: bytes = b""


def _names(target: EncryptingTarget) -> list[str]:
    return [item.name for item in target.items(CHECKS) if _number(item.name)]


def _number(name: str) -> int:
    text = stem_of(name).removeprefix(f"{CHECKS}/")
    return int(text) if text.isdecimal() else 0


def read_check(target: EncryptingTarget) -> Check:
    """Return the newest sound result, or an empty one. Raise BackupError if the target cannot be listed."""
    for name in reversed(_names(target)[-TRIED_MAX:]):
        try:
            content = target.read(name)
            if name.endswith(hashlib.sha256(content).hexdigest()[:16]):
                return msgspec.json.decode(content, type=Check)
        except (Unreadable, msgspec.MsgspecError) as error:
            logger.debug("skipping %s/%s: %s", target, name, error)
    return Check()


def write_check(target: EncryptingTarget, check: Check) -> None:
    """Store a result and delete the earlier ones. Log a failure, because the caller may have only read access."""
    try:
        earlier = _names(target)
        # A counter orders the results, because the writers' clocks may differ.
        number = max(map(_number, earlier), default=0) + 1
        target.put_checked(f"{CHECKS}/{number:010d}", "", [msgspec.json.encode(check, order="sorted")])
    except BackupError as error:
        logger.warning("could not record what is known about the backup: %s", error)
        return
    try:
        target.remove(earlier)
    except BackupError as error:  # the writer's own cleanup warns of that
        logger.debug("%s", error)


def record_damage(target: EncryptingTarget) -> None:
    """Add the damage that this process has found to the stored result. Raises BackupError."""
    check, found = read_check(target), frozenset(target.damaged)
    if not found <= check.damaged:
        write_check(target, msgspec.structs.replace(check, damaged=check.damaged | found))
