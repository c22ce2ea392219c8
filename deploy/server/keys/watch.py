"""Ends a node whose KMS key has been revoked.

Removing the key from the kernel is not enough: open files stay readable, and the process has rows in memory. A thread
therefore asks the KMS regularly. After a refusal it replaces the whole process with a program that locks the directory.
To the journal this is a crash, which loses nothing. It works for every role, also if the event loop is stuck.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from deploy.server.data_directory import holder
from deploy.server.keys import fscrypt, kms
from deploy.server.keys.directory import unlock
from deploy.server.keys.kms import KeyInaccessible

logger = logging.getLogger(__name__)

_watches: list[KeyWatch] = []


class KeyWatch:
    """Decides whether a node may keep running. Times are in seconds on the monotonic clock."""

    def __init__(self, directory: Path, grace_seconds: float, now: float) -> None:
        self._directory = directory
        self._grace_seconds = grace_seconds
        self._allowed_at = now
        self.warning = ""
        self.is_needed = True

    def check(self, now: float) -> str:
        """Ask the KMS. Return the reason why the node must stop, or ""."""
        try:
            # The key is read each time, because `boreal auth key rotate` replaces it.
            kms.unwrap(fscrypt.read_wrapped_key(self._directory) or b"")
        except Exception as error:  # whatever a client raises, the grace period must end
            left_seconds = self._allowed_at + self._grace_seconds - now
            if isinstance(error, KeyInaccessible) and error.is_refusal:
                return str(error)
            if left_seconds <= 0:
                return f"{error}; the grace period (kms_grace_seconds) has ended"
            self.warning = f"This node stops in {left_seconds:.0f} s unless its KMS answers: {error}."
            logger.warning("%s", self.warning)
        else:
            self._allowed_at, self.warning = now, ""
        return ""

    def run(self, check_seconds: float) -> None:
        """Check regularly, and end the process when it must stop."""
        time.sleep(check_seconds)
        while self.is_needed and not (reason := self.check(time.monotonic())):
            time.sleep(check_seconds)
        if not self.is_needed:
            return
        try:
            logger.critical("the node is stopping: %s", reason)
            os.chdir("/")
            signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # the node's timers outlive its handlers
            # This closes all files. Forked workers get their parent-death signal.
            os.execv(sys.executable, [sys.executable, "-I", "-S", fscrypt.__file__, str(self._directory)])
        finally:
            os._exit(fscrypt.EXIT_KEY)


def unlock_and_watch(directory: Path, uri: str, check_seconds: float, grace_seconds: float) -> None:
    """Unlock or create the directory of the node that this process is about to run, and watch its KMS key.

    Raises:
        EncryptionError, OSError: See `deploy.server.keys.directory.unlock`.
    """
    try:
        unlock(directory, uri)
    except KeyInaccessible as error:
        # The key may have been revoked while the node was down. A running node decides for itself.
        if error.is_refusal and fscrypt.read_wrapped_key(directory) and holder(directory) is None:
            fscrypt.remove_key(directory)
        raise
    _watches.append(watch := KeyWatch(directory.resolve(), grace_seconds, time.monotonic()))
    threading.Thread(target=watch.run, args=(check_seconds,), name="key-watch", daemon=True).start()


def stop_watching() -> None:
    """End the checks of a process whose node has stopped, because its directory may be removed or used by another."""
    for watch in _watches:
        watch.is_needed = False


def key_problems() -> Iterator[str]:
    """Yield the warnings about this process's encryption, for its status."""
    for watch in _watches:
        if watch.warning:
            yield watch.warning
        if _may_swap():
            yield (
                "This node's memory can be swapped to disk, where it may be readable. Set MemorySwapMax=0 in its "
                "systemd unit, or turn swap off."
            )


def _may_swap() -> bool:
    """Check whether the host has swap, other than in memory, that this process's control group may use."""
    devices = [line for line in _text("/proc/swaps").splitlines()[1:] if not line.startswith("/dev/zram")]
    group = _text("/proc/self/cgroup").rpartition("::")[2]
    return bool(devices) and _text(f"/sys/fs/cgroup{group}/memory.swap.max") != "0"


def _text(path: str) -> str:
    try:
        return Path(path).read_text().strip()
    except OSError:  # a sandbox hides it, or the kernel lacks the feature
        return ""
