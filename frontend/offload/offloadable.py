"""Work that may turn out heavy, on its way from the serving loop into a copy of the node.

    session ──yield from carried(session, work)──▶ here, in slices, as long as it is light
                                                      │ 0.1 s of work, a slice that outstays, a value that is too large
                                                      ▼
                                                   os.fork ──▶ the copy goes on with `work` from the very place where it stands
                     rows, errors, writes ◀── Copy.follow ◀── packets ──┘ and ends with it; `kill -9` ends it at any time

A fork has, by construction, the same snapshot, own writes, settings, schema and plans. So nothing is undone and nothing begins
again: `Copies.leave` returns in the copy, which continues, and raises `Left` in the node, which from then on listens to the copy.

What crosses the border: what `work` sends to the client, its return value or error, and what it has changed in the session
(`state_transfer.py`). Everything else that it does must be local to the process, or is asked of the node (`worker.py`). Work that cannot
keep to this (DDL, SET, transaction control) is not `carried`, and runs in slices in the node.

One thing does begin again. Only the node can keep writes on disk, so a copy gives up a statement that writes more than a transaction keeps in memory
(`WritesTooMuch`). It runs in the node then, as CREATE TABLE AS does.
"""

from __future__ import annotations

from time import thread_time
from typing import TYPE_CHECKING, Protocol

from frontend.offload.interfaces import PortableSession
from frontend.offload.interruptible import Carriage, Followed, Work, copy_left_to
from frontend.sql.executor.state import Sleep

if TYPE_CHECKING:
    from frontend.offload.worker_pool import Copies

TEXT_HERE_MAX = 16 << 10
"""Characters of SQL that are read and planned in the node: up to a tenth of a second."""

WORK_SECONDS_MAX = 0.1
"""After so much CPU time in slices a statement is long, and goes on in a copy as soon as one may be made."""

WRITES_MAX = 1000
"""What has written more by then goes on in the node: bringing its writes back would take as long."""


class CarriedSession(PortableSession, Protocol):
    """A session whose work may leave."""

    @property
    def copies(self) -> Copies: ...


def carried(session: CarriedSession, work: Work, *, at_once: bool = False) -> Work:
    """Drive `work` to its end, here or in a copy; returns what it returns and raises what it raises.

    The session's transaction has begun: node and copy must agree on its snapshot.

    Args:
        at_once: it is known to be heavy, and nothing of it runs here. It waits until a copy may be made.
    """
    copies = session.copies
    transaction = session.block.transaction
    if not copies.enabled or (not at_once and transaction is not None and transaction.stays_in_node):
        return (yield from work)
    carriage = Carriage(session)
    copy: Followed | None = None
    if at_once or copies.always:
        yield from copies.admission(session.tasks, session.context.login_role_oid)
        copy = copies.fork(session)
        copies.go_on_inside(work, may_return=not at_once)
    worked = 0.0
    thrown: BaseException | None = None
    while copy is None:
        began = thread_time()
        try:
            signal = carriage.step(work, thrown)
        except BaseException as end:
            copies.end_inside(end)
            copy = copy_left_to(end)
            if copy is not None:
                break
            if isinstance(end, StopIteration):
                return end.value
            raise
        copies.go_on_inside(work, signal)
        if carriage.works_for_all:
            carriage.works_for_all = False
        else:
            worked += thread_time() - began
        thrown = None
        try:
            yield signal
        except GeneratorExit:
            work.close()
            raise
        except BaseException as error:
            thrown = error
            continue
        # Work that sleeps may be waiting for a lock or a verdict, which a copy would never hear of.
        if worked > WORK_SECONDS_MAX and not isinstance(signal, Sleep) and _may_fork(session):
            copy = copies.fork(session)
            copies.go_on_inside(work)
    work.close()
    return (yield from copy.follow())


def _may_fork(session: CarriedSession) -> bool:
    transaction = session.block.transaction
    is_portable = transaction is not None and len(transaction.writes) <= WRITES_MAX
    return is_portable and session.copies.has_room(session.context.login_role_oid)
