"""The record of each backup in a target. It outlives its cluster, and says whose the backup is.

TARGET/ID, TARGET/fleet/JOURNAL    the scheduled backup, which grows until its cluster is deleted or restored
TARGET/points/ID                   a full backup that StartBackupJob has asked for

CREATING ──▶ COMPLETED ──an erasure──▶ EXPIRED          in any status: expires_at ──▶ the folder is removed
        └──▶ FAILED
"""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec.structs import replace

from deploy.control.service.clusters import DAY_SECONDS, Cluster, Receipt
from deploy.control.service.tables import Table

DEFAULT_VAULT = "Default"
_ERASED = "it has rows that were erased from the cluster later"
_SOURCE_FIELDS = (
    *("identifier", "account", "region", "profile"),
    *("policy", "is_suspended", "kms_key", "is_customer_key"),
)


class RecoveryPoint(msgspec.Struct, frozen=True, kw_only=True):
    """One backup. Times are Unix times in seconds.

    Attributes:
        key: The ID of the first peer.
        sources: What a restore must know about the cluster and its peers, even after their deletion.
        target, folder: Where it is. The target is empty until a host has begun.
        role_arn, creation: The role and the call, if StartBackupJob has asked for it.
        is_growing: Scheduled backups still add to it.
        byte_count, size_bytes: The size of its objects, and the logical size of its tables, if they are known.
        erased_us: The latest erasure that it includes. A restore repeats that erasure.
        needs_secret_key: It is encrypted to `backup_encrypt_to`, so no host can read it.
    """

    identifier: str
    key: str
    sources: tuple[Cluster, ...]
    folder: str
    created_at: float
    target: str = ""
    vault: str = DEFAULT_VAULT
    role_arn: str = ""
    creation: Receipt | None = None
    status: Literal["CREATING", "COMPLETED", "FAILED", "EXPIRED"] = "CREATING"
    message: str = ""
    is_growing: bool = False
    completed_at: float | None = None
    expires_at: float | None = None
    byte_count: int | None = None
    size_bytes: int = 0
    erased_us: int = 0
    needs_secret_key: bool = False

    @property
    def account(self) -> str:
        """Return the account that pays for it."""
        return self.sources[0].account if self.sources else ""

    @property
    def address(self) -> str:
        """Return the argument for `open_target`."""
        return f"{self.target}/{self.folder}"

    def is_deleted(self, now: float) -> bool:
        """Check whether it only waits for the removal of its folder."""
        return self.status != "CREATING" and self.expires_at is not None and self.expires_at <= now

    def closed(self, now: float, keep_days: float, message: str = "") -> RecoveryPoint:
        """Return the record for the time after its journal has ended. 0 days keep it until it is deleted."""
        if self.status == "CREATING":
            return replace(self, status="FAILED", message="the cluster has been deleted", completed_at=now)
        if not self.is_growing:
            return self
        expires_at = now + keep_days * DAY_SECONDS if keep_days else None
        return replace(self, is_growing=False, completed_at=now, expires_at=expires_at, message=self.message or message)

    def after_erasure(self, erased_us: int, now: float, keep_days: float) -> RecoveryPoint:
        """Return the record given its cluster's latest erasure. Erased rows age out as in a scheduled backup."""
        if self.erased_us >= erased_us:
            return self
        new = replace(self, status="EXPIRED", message=_ERASED) if self.status == "COMPLETED" else self
        end = now + keep_days * DAY_SECONDS
        if keep_days and not self.is_growing and (self.expires_at is None or self.expires_at > end):
            return replace(new, expires_at=end)
        return new


POINTS = Table("recovery point", RecoveryPoint)


def sources_of(group: list[Cluster]) -> tuple[Cluster, ...]:
    """Return `RecoveryPoint.sources`."""
    return tuple([Cluster(**{name: getattr(each, name) for name in _SOURCE_FIELDS}) for each in group])
