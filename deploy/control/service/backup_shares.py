"""Each account's bytes in `backup_target`: their count, their limits and their line on the bill.

The count is that of the account's recovery points, which include the scheduled backups and those of deleted clusters.
At its limit an account's clusters refuse new rows. Stopping their uploads instead would leave acknowledged commits
without a backup. Requested backups are refused earlier, so that they do not stop the account's own writes.

An account can still add to the target without new rows, for example with messages, definitions and branches. Its
uploads therefore do stop before they take the room of others (`require_room`). Its journals then fill its own share of
the hosts' disks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from deploy.control import machine
from deploy.control.service.accounts import HINT, Accounts
from deploy.control.service.recovery_points import POINTS, RecoveryPoint
from deploy.control.service.settings import ServiceSettings
from deploy.server.backup.target import BackupError
from journal.raft.free_space import UNLIMITED

REQUESTED_SHARE = 3 / 4
"""A requested backup must fit in this part of its account's limit."""
REQUESTED_COPIES = 4
"""Without the quota `backup_bytes`, an account's requested backups may take this multiple of what it may store."""
BUCKET_MULTIPLE = 4
"""Without that quota, all its backups in a bucket may take this multiple of the limit on its requested ones."""
EXCESS_SHARE = 1 / 8
"""An account's uploads stop when it exceeds its limit by this part of the free space of a directory target."""


class BackupShares:
    """The limits that follow from this host's target. `bill` is `Ledger.set_backup_sizes`."""

    def __init__(
        self, settings: ServiceSettings, accounts: Accounts, bill: Callable[[Mapping[str, int]], None]
    ) -> None:
        self._settings = settings
        self._accounts = accounts
        self._bill = bill
        self._used, self._stored = Counter[str](), Counter[str]()
        self._free_bytes: int | None = None  # None for a bucket, which reports no size
        self._disk_bytes = machine.disk_usage(settings.directory).total_bytes if settings.backup_target else 0

    def read_free_bytes(self) -> int | None:
        """Return the free space of a directory target, or None if it is unknown. This may block on a network."""
        target = self._settings.backup_address
        if not target or "://" in target:
            return None
        try:
            nearest = next(each for each in (Path(target), *Path(target).parents) if each.exists())
            return machine.disk_usage(nearest).free_bytes
        except OSError:  # the next backup fails too, and reports the reason
            return None

    def update(self, free_bytes: int | None) -> None:
        """Count all accounts again, given the result of `read_free_bytes`."""
        self._used, self._free_bytes = self.used_bytes(), free_bytes
        self._stored = self._accounts.stored_bytes()

    def bill(self) -> None:
        """Put the last count on the bill."""
        self._bill(self._used)

    def used_bytes(self) -> Counter[str]:
        """Return the bytes of each account that has backups."""
        return _by_account(self._accounts.read(POINTS).values())

    def limit_bytes(self, account: str) -> int:
        """Return an account's quota, or else its default limit, which is UNLIMITED unless it has a share."""
        if (quota := self._accounts.quotas(account).backup_bytes) is not None:
            return quota
        if not self._settings.backup_target or not self._accounts.is_limited(account):
            return UNLIMITED
        if self._free_bytes is None:
            # A small `bytes` does not lower this limit, because an archive also has days of changes to the rows.
            return BUCKET_MULTIPLE * max(self._disk_based_bytes(account), self._quota_based_bytes(account) or 0)
        total = self._used.total()
        return self._accounts.share(account, self._free_bytes + total, total - self._used[account])

    def needs_current_count(self, account: str) -> bool:
        """Check whether an account's folders should be listed often. A bucket charges for each listing."""
        limit = self.limit_bytes(account)
        is_bucket_default = self._free_bytes is None and self._accounts.quotas(account).backup_bytes is None
        return self._used[account] > limit // 2 if is_bucket_default else limit < UNLIMITED

    def require_room(self, account: str) -> None:
        """Raise BackupError if further uploads of an account would take the room that others need."""
        if self.overflows(account):
            raise BackupError(
                f"account {account} has more than its limit of {self.limit_bytes(account)} bytes in backup_target, "
                f"and other accounts need the rest: delete a recovery point. {HINT}"
            )

    def overflows(self, account: str) -> bool:
        """Check whether `require_room` refuses an account."""
        if self._free_bytes is None or not self._accounts.is_limited(account):
            return False
        return -self.room_bytes(account) > self._free_bytes * EXCESS_SHARE

    def room_bytes(self, account: str) -> int:
        """Return how much an account may add as of the last count, which may be negative, or UNLIMITED."""
        limit = self.limit_bytes(account)
        return limit if limit == UNLIMITED else limit - self._used[account]

    def refusal(self, point: RecoveryPoint, others: Iterable[RecoveryPoint]) -> str:
        """Return why a requested backup does not fit in addition to the other recovery points, or ""."""
        account, points = point.account, [point, *others]
        used, most = _by_account(points)[account], int(self.limit_bytes(account) * REQUESTED_SHARE)
        if used <= most:
            used, most = _by_account(each for each in points if each.role_arn)[account], self._requested_max(account)
        if used <= most:
            return ""
        return (
            f"the backups of account {account} would take {used} bytes, and may take {most}: delete a recovery point. "
            f"{HINT}"
        )

    def _requested_max(self, account: str) -> int:
        """Return the default limit on requested backups. It needs no size of the target, so it covers buckets."""
        if self._accounts.quotas(account).backup_bytes is not None:
            return UNLIMITED
        if (most := self._quota_based_bytes(account)) is not None:
            return most
        return self._disk_based_bytes(account) if self._accounts.is_limited(account) else UNLIMITED

    def _quota_based_bytes(self, account: str) -> int | None:
        quota = self._accounts.quotas(account).bytes
        return None if quota is None else REQUESTED_COPIES * quota

    def _disk_based_bytes(self, account: str) -> int:
        """Return the account's share of this host's disk, or more if it stores more in the whole fleet."""
        return max(self._accounts.share(account, self._disk_bytes), REQUESTED_COPIES * self._stored[account])

    def warnings(self) -> list[str]:
        """Return a sentence for each account that is near its limit, or beyond it."""
        found = []
        for account, used in sorted(self._used.items()):
            if used > (limit := self.limit_bytes(account)) * REQUESTED_SHARE:
                effect = "its clusters refuse new rows" if used >= limit else "it cannot request more backups"
                if self.overflows(account):
                    effect += " and are no longer backed up"
                found.append(f"account {account} has {used >> 20} of {limit >> 20} MB in backup_target, so {effect}")
        return found


def _by_account(points: Iterable[RecoveryPoint]) -> Counter[str]:
    totals = Counter[str]()
    for point in points:
        totals[point.account] += point.size_bytes if point.byte_count is None else point.byte_count
    return totals
