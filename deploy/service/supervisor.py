"""Starts the process of a cluster on demand, and lets it end when it is idle."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Protocol


class Supervisor(Protocol):
    """What the API needs from the runtime. The implementation replaces this class and keeps these methods."""

    def is_awake(self, identifier: str) -> bool:
        """Check whether the cluster has a process."""

    def awake(self, identifier: str) -> AbstractAsyncContextManager[None]:
        """Wake the cluster, wait until it is ready, and keep it running inside the block.

        Raises:
            SqlError: The cluster cannot start (57P03), too many clusters are awake (53300), or it was removed (08004).
        """

    async def remove(self, identifier: str) -> None:
        """Stop the cluster's process and never wake it again. Return when its files are no longer in use."""
