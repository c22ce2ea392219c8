"""Errands: work that belongs to no session's statement, and is done in a copy of the node.

    run_errand(copies, errand, work) ──fork──▶ the copy: work ──errand.send──▶ the node: errand's `deliver`
                                          ◀── what `work` returns, or its error

So that whoever reads a long way behind what is committed takes another core, and nothing of the event loop but the bytes that pass through.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from frontend.offload.tasks import TICK
from frontend.sql.executor.state import Sleep

if TYPE_CHECKING:
    from frontend.offload.interfaces import PortableSession
    from frontend.offload.interruptible import Work
    from frontend.offload.worker_pool import Copies
    from storage.view import View


class Errand:
    """What a copy wants to know of a session (`frontend.offload.interfaces`), where there is none.

    Args:
        deliver: gets, in the node, what the work sends: whole messages. It takes everything at once, so that a consumer who does not read keeps no
            copy from ending; the work must therefore be small.
    """

    login_role_oid = 0  # background jobs have one share of the workers together
    transaction = None
    last_sequence = 0
    times = (0, 0)
    write_paused = False
    temporary_files = temporary_bytes = 0

    def __init__(self, view: View, deliver: Callable[[bytes], None]) -> None:
        self.view = view
        self.loop = asyncio.get_running_loop()
        self.woken = asyncio.Event()
        self.deferred: list[Any] = []
        self.keys: dict[Any, Any] = {}
        self.random = random.Random(0)
        self.away: Any = None
        self.sequences: Any = self
        self._deliver = deliver
        self._outlet: asyncio.Transport | None = None
        self.connection = self.block = self.context = self.replies = self.tasks = self.counts = self

    def send(self, data: bytes) -> None:
        """In the copy: on the way to the node. There: on the way to the consumer."""
        if self._outlet is not None:
            self._outlet.write(data)
        else:
            self._deliver(data)

    def flush(self) -> None:
        """Nothing waits here."""

    def redirect(self, outlet: asyncio.Transport) -> None:
        """This is the copy."""
        self._outlet = outlet

    def wake(self) -> None:
        """The copy has said something."""
        self.woken.set()


async def run_errand(copies: Copies, errand: Errand, work: Work) -> Any:
    """Do `work` in a copy, which is made at once; returns what it returns, and raises what it raises. Who is cancelled ends the copy.

    Raises:
        SqlError: 53000, there are too many copies already.
    """
    copy = copies.fork(cast("PortableSession", errand))
    copies.go_on_inside(work)  # the copy does not return from here
    assert copy is not None
    following = copy.follow()
    try:
        while True:
            signal = next(following)
            if isinstance(signal, Sleep):
                try:
                    async with asyncio.timeout(signal.seconds):
                        await errand.woken.wait()
                except TimeoutError:
                    continue
                finally:
                    errand.woken.clear()
            else:
                assert signal is TICK
                await asyncio.sleep(0)
    except StopIteration as end:
        return end.value
    finally:
        following.close()
