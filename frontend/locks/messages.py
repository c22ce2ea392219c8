"""The messages with which two nodes exchange lock tokens. All of them use one channel, and are handled in order.

    first node ──OPEN, its minted tokens──▶ second node ──its minted tokens──▶ first node
    Ask ──▶ no conflicting lock:  Answer with the tokens, and those of the unused keys around
            a conflicting lock:   Answer that refuses, or, with QUEUES, one with the tokens after the holder has ended

An Ask needs no release, and nothing is sent while a node has the tokens that it needs.
"""

from __future__ import annotations

import msgspec

from frontend.locks.tokens import TokenRange
from journal.channel import Kind

Request = tuple[bytes, int]
"""A token key, and a lock strength with the flags of `frontend.locks.table`."""


class Ask(msgspec.Struct, array_like=True):
    """A request for tokens.

    Attributes:
        number: Identifies the request in its answer. 0 if no session waits for it.
        stamp: Orders the requests of all nodes, together with the sender's name. It is at least the time in
            microseconds since the Unix epoch, and greater than all stamps that the sender has seen.
        first: The lock that the session needs next. None if the receiver is asked only for `others`.
        others: Further locks. Their tokens are sent if they are free.
        process_id: With QUEUES, the waiting session, or 0 for a background job.
        is_upgrade: Whether the session has a weaker lock on the first key, and so goes ahead of those who wait.
        blocks_updates: Whether that lock is on a row, and is stronger than KEY SHARE.
    """

    number: int
    stamp: int
    first: Request | None
    others: list[Request] = []
    process_id: int = 0
    is_upgrade: bool = False
    blocks_updates: bool = False


class Answer(msgspec.Struct, array_like=True):
    """Tokens that now belong to the receiver.

    Attributes:
        number: That of the request, or 0 if there was none.
        snapshot: Includes the commits of all earlier lock holders. The receiver applies it before it uses the tokens.
        is_refused: Whether another transaction's lock conflicts with `Ask.first`.
        locked: After a request with SKIPS, the rows of its table on which it would be refused.
        is_last: Whether the sender is stopping, and holds no lock any more.
    """

    number: int
    snapshot: int
    ranges: list[TokenRange]
    is_refused: bool = False
    locked: list[bytes] = []
    is_last: bool = False


OPEN = Kind[str, None]("open lock tokens")
"""Carries the name of the first node. Two nodes can have two channels, and this chooses one."""
ASK = Kind[Ask, None]("ask for lock tokens")
ANSWER = Kind[Answer, None]("give lock tokens")
WITHDRAW = Kind[int, None]("withdraw lock request")
"""Carries the number of a request with QUEUES that no longer waits."""
