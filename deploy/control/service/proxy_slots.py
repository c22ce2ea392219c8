"""The slots for the connections whose bytes a host copies, and who pays for each.

    proxied ──▶ the client's address pays ──login──▶ the cluster's account pays

Anyone can name a cluster, so a connection counts against an account only after its login. Until then it is evicted
when a newer connection needs its slot (`journal.pending_connections`).
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator

from deploy.control.service.accounts import Accounts
from frontend.errors import SqlError
from journal.pending_connections import PendingConnections


class ProxySlots:
    """One kind of proxied connection on this host. The cluster limits the time of a login.

    Args:
        kind: The name of these connections in errors, in the plural.
        hint: What a client can do if sessions have all `count_max` slots.
    """

    def __init__(self, kind: str, count_max: int, hint: str) -> None:
        self._kind = kind
        self._count_max = count_max
        self._hint = hint
        self._pending = PendingConnections(count_max, count_max, math.inf)
        self._session_count = 0

    @contextlib.contextmanager
    def holding(
        self, accounts: Accounts, identifier: str, address: str, evict: Callable[[], None]
    ) -> Iterator[Callable[[], None]]:
        """Give a client of a cluster a slot during the block, and yield the function to call when it has logged in.

        Both raise SqlError 53300 if sessions have all slots, or all those of the cluster's account.
        """
        if self._session_count >= self._count_max:
            raise SqlError("53300", f"unable to accept connection, the host has too many {self._kind}", hint=self._hint)
        accounts.take_connection(self._kind, self._count_max, identifier)()  # only sessions can cause this refusal
        if self._session_count + len(self._pending) >= self._count_max:
            self._pending.displace()

        with contextlib.ExitStack() as as_pending, contextlib.ExitStack() as as_session:
            as_pending.enter_context(self._pending.counting(address, evict))

            def log_in() -> None:
                as_session.close()  # a repeated report must not take a second slot
                as_session.callback(accounts.take_connection(self._kind, self._count_max, identifier))
                as_pending.close()
                self._session_count += 1
                as_session.callback(self._end_session)

            yield log_in

    def _end_session(self) -> None:
        self._session_count -= 1
