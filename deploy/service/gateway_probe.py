"""How the parent of a gateway host learns whether a gateway could serve clients, without starting one."""

from __future__ import annotations

import asyncio
import math
import time

from deploy.certificates import peer_contexts
from deploy.config import NodeSettings
from journal.errors import BorealError
from journal.remote.channel import Endpoint
from journal.remote.links import Links
from journal.runtime.host import real_environment
from journal.runtime.lifecycle import Lifetime

PROBE_SECONDS_MAX = 2.0
"""How long a probe waits for a member with a quorum. An election takes less."""
FRESH_SECONDS = 1.0
"""How long the result of a probe is reused."""
_POLL_SECONDS = 0.01


class MemberProbe:
    """Asks the members for their status on demand. No connection stays open in between.

    Attributes:
        problem: The last result of `check`.
    """

    def __init__(self, node: NodeSettings) -> None:
        self.problem = ""
        self._node = node
        self._checked_at = -math.inf
        self._asking = asyncio.Lock()

    async def check(self) -> str:
        """Return why no member with a quorum can be reached, or "" if one can. Concurrent calls share one probe."""
        async with self._asking:
            if time.monotonic() - self._checked_at > FRESH_SECONDS:
                try:
                    self.problem = await self._ask()
                except (BorealError, OSError) as error:  # the certificate files cannot be loaded
                    self.problem = str(error)
                self._checked_at = time.monotonic()
        return self.problem

    async def _ask(self) -> str:
        node = self._node
        tls = (None, None) if node.peer_tls == "off" else peer_contexts(*node.peer_files)
        endpoint = Endpoint(real_environment(), node.peer_cluster, node.name, node.region, *tls)
        lifetime = Lifetime(time.monotonic, lambda error: None)  # `failed` is raised below
        lifetime.begin()
        lifetime.running = True
        links = Links(endpoint, lifetime, node.peers)
        links.start()
        try:
            # Counting polls instead of time keeps a pause of this process from being taken for silence of the members.
            for _ in range(round(PROBE_SECONDS_MAX / _POLL_SECONDS)):
                await asyncio.sleep(_POLL_SECONDS)
                if lifetime.failed.done():
                    raise lifetime.failed.result()
                if links.is_ready:
                    return ""
            return links.problems
        finally:
            lifetime.running = False
            links.stop()
            await lifetime.ended()
            await endpoint.close()
