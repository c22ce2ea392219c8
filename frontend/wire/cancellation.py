"""Cancel keys: routes a CancelRequest to its session, on any node of the cluster.

BackendKeyData gives every client a process id and a secret. A CancelRequest sends both back on a separate connection,
which may reach a different node if the nodes share an address. The process id therefore includes the node id:

    bits 30…20  node      bits 19…0  connection number on that node, reused only after it is free

A node that does not know a key forwards it to the other nodes. The secret is 32 random bits and is compared in
constant time. A wrong secret is ignored without a response, as the protocol specifies.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable
from struct import Struct
from typing import Protocol

NODE_SHIFT = 20
NODE_MAX = (1 << 11) - 1
NUMBER_MASK = (1 << NODE_SHIFT) - 1
_KEY = Struct("!II")


class Cancellable(Protocol):
    """A connection whose running query can be canceled."""

    def cancel(self) -> None:
        """Cancel the running query, if there is one."""


class CancelRegistry:
    """The cancel keys that this node has issued.

    Args:
        node: The id of this node, from 0 to 2047.
        forward: Broadcasts the key of a request for a remote session to the other nodes, which call `forwarded`.
    """

    def __init__(self, node: int = 0, forward: Callable[[bytes], None] | None = None) -> None:
        if not 0 <= node <= NODE_MAX:
            raise ValueError(f"node number {node} is not between 0 and {NODE_MAX}")
        self.node = node
        self.forward = forward
        self._entries: dict[int, tuple[int, Cancellable]] = {}
        self._earlier_keys: dict[int, bytes] = {}  # by the present process id
        self._last = 0

    def allocate(self) -> tuple[int, int]:
        """Return (unused process id, new secret). The key takes effect with `register`."""
        for _ in range(NUMBER_MASK):
            self._last = self._last % NUMBER_MASK + 1
            process_id = self.node << NODE_SHIFT | self._last
            if process_id not in self._entries:
                return process_id, secrets.randbits(32)
        raise RuntimeError("no free process id")

    def register(self, process_id: int, secret: int, target: Cancellable) -> None:
        """Route cancel requests with this process id and secret to `target`."""
        self._entries[process_id] = (secret, target)

    def add_earlier_key(self, process_id: int, key: tuple[int, int]) -> None:
        """Let a session that has come from another node be canceled with the key that its client has."""
        self._earlier_keys[process_id] = _KEY.pack(*key)

    def start_at_random(self) -> None:
        """Make it unlikely that new sessions get the process ids which clients of the previous process still know."""
        self._last = secrets.randbelow(NUMBER_MASK)

    def release(self, process_id: int) -> None:
        """Remove the key of a closed connection."""
        self._entries.pop(process_id, None)
        self._earlier_keys.pop(process_id, None)

    def cancel(self, process_id: int, secret: int) -> bool:
        """Handle a CancelRequest and return whether it matched a session or was forwarded.

        The result is for metrics and must never be revealed to the client.
        """
        if self._cancel_here(process_id, secret):
            return True
        if self.forward is None or process_id in self._entries:
            return False
        self.forward(_KEY.pack(process_id, secret))
        return True

    def forwarded(self, key: bytes) -> bool:
        """Handle a cancel key forwarded by another node, and return whether it matched a session."""
        return self._cancel_here(*_KEY.unpack(key))

    def _cancel_here(self, process_id: int, secret: int) -> bool:
        key = _KEY.pack(process_id, secret)
        for present, earlier in self._earlier_keys.items():
            if hmac.compare_digest(earlier, key):
                process_id, secret = present, self._entries[present][0]
        entry = self._entries.get(process_id)
        if entry is None or not hmac.compare_digest(entry[0].to_bytes(4), secret.to_bytes(4)):
            return False
        entry[1].cancel()
        return True
