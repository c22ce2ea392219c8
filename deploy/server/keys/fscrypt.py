"""The kernel's encryption of a directory (fscrypt, policy version 2; see linux/fscrypt.h). It needs no privileges.

The wrapped key is an extended attribute of the directory. The kernel does not encrypt those, changes them atomically,
and moves them with the directory.

    python fscrypt.py DIRECTORY     locks the directory and exits with `EXIT_KEY`

A node that has lost its key becomes this program (`deploy.server.keys.watch`), so this file imports nothing from
Boreal.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import struct
import sys
import time
from pathlib import Path

ATTRIBUTE = "user.boreal.key"
KEY_BYTES = 64
EXIT_KEY = 5
"""The exit status of a node whose KMS key is inaccessible."""
UNSUPPORTED = (errno.EOPNOTSUPP, errno.ENOTTY)
_SET_POLICY, _GET_POLICY, _ADD_KEY, _REMOVE_KEY = 0x800C6613, 0xC0096616, 0xC0506617, 0xC0406618
_BY_IDENTIFIER, _AES_256_XTS, _AES_256_CTS, _PAD_32 = 2, 1, 4, 3


def _ioctl(directory: Path, request: int, argument: bytes, owner: int = 0) -> bytes:
    """Make a request, as `owner` if permitted, because a key stays until every user who added it has removed it."""
    buffer, descriptor = bytearray(argument), os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    # Unlike seteuid, this affects only the calling thread. Without the privilege it does nothing.
    previous = ctypes.CDLL(None).setfsuid(owner) if owner not in (0, os.geteuid()) else None
    try:
        fcntl.ioctl(descriptor, request, buffer)
    finally:
        if previous is not None:
            ctypes.CDLL(None).setfsuid(previous)
        os.close(descriptor)
    return bytes(buffer)


def _key_request(directory: Path, request: int, identifier: bytes, rest: bytes) -> bytes:
    """Make a request about a key, through the parent if possible, because an open directory cannot be locked."""
    parent = directory.resolve().parent
    is_same = parent.stat().st_dev == directory.stat().st_dev and os.access(parent, os.R_OK)
    argument = struct.pack("II32s", _BY_IDENTIFIER, 0, identifier) + rest
    return _ioctl(parent if is_same else directory, request, argument, directory.stat().st_uid)


def key_identifier(directory: Path) -> bytes | None:
    """Return the identifier of a directory's key, or None if it is not encrypted.

    Raises:
        OSError: With an errno in `UNSUPPORTED` if the file system cannot encrypt.
    """
    try:
        return _ioctl(directory, _GET_POLICY, struct.pack("Q24x", 24))[16:32]
    except OSError as error:
        if error.errno == errno.ENODATA:
            return None
        raise


def read_wrapped_key(directory: Path) -> bytes | None:
    """Return what `write_wrapped_key` stored, or None unless Boreal has encrypted the directory."""
    if not hasattr(os, "getxattr"):  # every node asks, also on systems other than Linux
        return None
    try:
        content = os.getxattr(directory, ATTRIBUTE)
        return content if key_identifier(directory) else None  # `cp -a` gives the attribute to a plain copy
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.ENOENT, errno.ENOTDIR, errno.EACCES, *UNSUPPORTED):
            return None
        raise


def write_wrapped_key(directory: Path, content: bytes) -> None:
    """Store the wrapped key atomically and durably."""
    os.setxattr(directory, ATTRIBUTE, content)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def add_key(directory: Path, key: bytes) -> bytes:
    """Give the kernel a key for the directory's file system, and return its identifier."""
    return _key_request(directory, _ADD_KEY, b"", struct.pack("I36x", len(key)) + key)[8:24]


def set_policy(directory: Path, identifier: bytes) -> None:
    """Encrypt everything that will be created in an empty directory."""
    _ioctl(directory, _SET_POLICY, struct.pack("BBBB4x16s", 2, _AES_256_XTS, _AES_256_CTS, _PAD_32, identifier))


def remove_key(directory: Path) -> bool:
    """Lock an encrypted directory. Return False if open files stay readable; a later call locks those."""
    try:
        return not any(_key_request(directory, _REMOVE_KEY, key_identifier(directory) or b"", bytes(24))[40:44])
    except OSError as error:
        if error.errno == errno.ENOKEY:
            return True
        raise


if __name__ == "__main__":
    deadline = time.monotonic() + 5
    while not remove_key(Path(sys.argv[1])):  # the node's forked workers may still be exiting
        if time.monotonic() > deadline:
            print(f"{sys.argv[1]} is locked, except for files and directories that are in use", file=sys.stderr)
            break
        time.sleep(0.1)
    sys.exit(EXIT_KEY)
