"""Tries every path through a backup that could lead to a restore point.

    list ──▶ plan ──▶ read ──▶ done
      ▲                │ an object is damaged, missing or unreadable
      └── without it ──┘

The planner then chooses other segments, an older base snapshot, a replay from the first transaction, or a newer base
snapshot without the older history. Each round excludes an object, so the search ends. It ignores the result of the
latest scrub, because an object may have been put back since.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress

from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import Listing, read_listing
from deploy.server.backup.planning import RestorePoint, plan, require_known_time
from deploy.server.backup.prune import spans
from deploy.server.backup.target import BackupError, DamagedObject, NoPath, Unreachable, Unreadable

logger = logging.getLogger(__name__)

MESSAGES_MAX = 5


def try_paths[Result](target: EncryptingTarget, point: RestorePoint, attempt: Callable[[Listing], Result]) -> Result:
    """Call `attempt` with what is left of the backup until it succeeds. It must start from scratch each time.

    Raises:
        BackupError: No path is left. The message names the damaged objects, and the latest position before `point`
            that can be restored. It is Unreachable if events are missing and no object was found to be damaged, or if
            `point` is a time among wrong timestamps.
    """
    damaged, messages, reached = set[str](), list[str](), 0
    while True:
        listing = read_listing(target.items(""), damaged)
        require_known_time(point.commit_ts, listing.wrong_times)
        try:
            return attempt(listing)
        except (Unreadable, DamagedObject) as error:
            messages.append(str(error))
            if damaged.issuperset(error.names):
                # CorruptData would mean that the caller's own files are damaged.
                raise BackupError("; ".join(messages[:MESSAGES_MAX])) from error
            logger.warning("%s; trying another path through the backup", error)
            damaged.update(error.names)
            # The damaged segment still yields the events before the damage.
            with suppress(NoPath):
                plan(listing, RestorePoint(error.position), is_recent=True, is_witness=False)
                reached = max(reached, error.position)
        except NoPath as error:
            advice = _advice(listing, point, reached)
            if messages:
                raise BackupError(f"{'; '.join(messages[:MESSAGES_MAX])}. {advice}") from error
            if isinstance(error, Unreachable):
                raise Unreachable(f"{error}. {advice}") from error
            raise


def _advice(listing: Listing, point: RestorePoint, reached: int) -> str:
    ends = [(span.last, span.through_us) for span in spans(listing)]
    ends += [(base.position, base.commit_ts) for base in listing.bases if not base.is_by_range]
    if latest := max([reached, *[position for position, commit_ts in ends if point.includes(position, commit_ts)]]):
        return f"The latest position that can be restored instead is {latest} (--at {latest})"
    return "No earlier position can be restored either"
