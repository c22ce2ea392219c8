"""Each account's bytes in `backup_target`: their count, their limits and their line on the bill.

The count is that of the account's recovery points, which include the scheduled backups and those of deleted clusters.
At its limit an account's clusters refuse new rows. Stopping their uploads instead would leave acknowledged commits
without a backup. Requested backups are refused earlier, so that they do not stop the account's own writes.
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from deploy.control.service.accounts import HINT, Accounts
from deploy.control.service.recovery_points import POINTS, RecoveryPoint
from deploy.control.service.settings import ServiceSettings
from journal.raft.free_space import UNLIMITED

REQUESTED_SHARE = 3 / 4
"""A requested backup must fit in this part of its account's limit."""
REQUESTED_COPIES = 4
"""Without the quota `backup_bytes`, an account's requested backups may take this multiple of what it may store."""


class BackupShares:
    """The limits that follow from this host's target. `bill` is `Ledger.set_backup_sizes`."""

    def __init__(
        self, settings: ServiceSettings, accounts: Accounts, bill: Callable[[Mapping[str, int]], None]
    ) -> None:
        self._settings = settings
        self._accounts = accounts
        self._bill = bill
        self._used = Counter[str]()
        self._free_bytes: int | None = None  # None for a bucket, which reports no size
        self._disk_bytes = shutil.disk_usage(settings.directory).total if settings.backup_target else 0

    def read_free_bytes(self) -> int | None:
        """Return the free space of a directory target, or None if it is unknown. This may block on a network."""
        target = self._settings.backup_address
        if not target or "://" in target:
            return None
        try:
            return shutil.disk_usage(next(each for each in (Path(target), *Path(target).parents) if each.exists())).free
        except OSError:  # the next backup fails too, and reports the reason
            return None

    def update(self, free_bytes: int | None) -> None:
        """Count all accounts again, given the result of `read_free_bytes`."""
        self._used, self._free_bytes = self.used_bytes(), free_bytes

    def bill(self) -> None:
        """Put the last count on the bill."""
        self._bill(self._used)

    def used_bytes(self) -> Counter[str]:
        """Return the bytes of each account that has backups."""
        return _by_account(self._accounts.read(POINTS).values())

    def limit_bytes(self, account: str) -> int:
        """Return an account's quota, or else its share of a directory target, or else UNLIMITED."""
        if (quota := self._accounts.quotas(account).backup_bytes) is not None:
            return quota
        if self._free_bytes is None or not self._accounts.is_limited(account):
            return UNLIMITED
        total = self._used.total()
        return self._accounts.share(account, self._free_bytes + total, total - self._used[account])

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
        accounts, quotas = self._accounts, self._accounts.quotas(account)
        if quotas.backup_bytes is not None:
            return UNLIMITED
        if quotas.bytes is not None:
            return REQUESTED_COPIES * quotas.bytes
        if not accounts.is_limited(account):
            return UNLIMITED
        return max(accounts.share(account, self._disk_bytes), REQUESTED_COPIES * accounts.stored_bytes()[account])

    def warnings(self) -> list[str]:
        """Return a sentence for each account that is near its limit, or beyond it."""
        found = []
        for account, used in sorted(self._used.items()):
            if used > (limit := self.limit_bytes(account)) * REQUESTED_SHARE:
                effect = "its clusters refuse new rows" if used >= limit else "it cannot request more backups"
                found.append(f"account {account} has {used >> 20} of {limit >> 20} MB in backup_target, so {effect}")
        return found


def _by_account(points: Iterable[RecoveryPoint]) -> Counter[str]:
    totals = Counter[str]()
    for point in points:
        totals[point.account] += point.size_bytes if point.byte_count is None else point.byte_count
    return totals
