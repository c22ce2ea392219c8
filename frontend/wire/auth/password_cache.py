"""Remembers correct passwords, so that a client that logs in for every request does not pay for PBKDF2 each time.

An entry is a keyed hash of the role name, its stored verifier and the password. A changed or expired password has
another verifier and so matches no entry. Wrong passwords are never remembered and always take the full time. The key
exists only in this process's memory.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from concurrent.futures import Executor

from frontend.wire.auth.scram import password_proves
from storage.optimizations import ENABLED

ENTRIES_MAX = 4096
"""Number of remembered passwords. Beyond it, the oldest is forgotten."""


class PasswordCache:
    """Checks cleartext passwords, hashing those that it does not remember in `executor`."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._key = secrets.token_bytes(32)
        self._correct: dict[bytes, None] = {}
        self._running: dict[tuple[str, str, str], asyncio.Future[bool]] = {}

    async def wait_for_same_attempt(self, origin: str, user: str, password: str) -> None:
        """Wait while this password is being hashed for another login from `origin`.

        Otherwise the first burst of an application's requests would be throttled like a series of guesses.
        """
        running = self._running.get((origin, user, password))
        if running is not None:
            await asyncio.wait([running])

    async def proves(self, origin: str, user: str, stored: str | None, password: str) -> bool:
        """Check `password` against the role's `stored` verifier, which is None if the role has no usable password."""
        entry = hashlib.blake2b(repr((user, stored, password)).encode(), key=self._key).digest()
        if ENABLED.password_cache and entry in self._correct:
            return True
        attempt = origin, user, password
        running = asyncio.get_running_loop().run_in_executor(self._executor, password_proves, user, stored, password)
        self._running[attempt] = running
        try:
            if not await running:
                return False
        finally:
            self._running.pop(attempt, None)
        if len(self._correct) >= ENTRIES_MAX:
            del self._correct[next(iter(self._correct))]
        self._correct[entry] = None
        return True
