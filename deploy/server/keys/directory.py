"""Creates, unlocks and converts encrypted data directories. All functions raise EncryptionError or OSError."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import logging
import os
import resource
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path

from deploy.server.data_directory import holder, lock
from deploy.server.keys import fscrypt, kms
from deploy.server.keys.kms import EncryptionError
from journal.system import require_linux

logger = logging.getLogger(__name__)

ENABLE_HINT = (
    "Use ext4, and enable its encryption once as root: tune2fs -O encrypt DEVICE. If the device is busy, unmount it "
    "first. The kernel needs CONFIG_FS_ENCRYPTION. Otherwise, omit kms_key and use an encrypted volume such as LUKS."
)
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2
_FITRIM = 0xC0185879
_ZEROS_BYTES = 8 << 20


def kms_key_of(directory: Path) -> str:
    """Return the URI of the KMS key that protects a directory, or "" if Boreal has not encrypted it."""
    wrapped = fscrypt.read_wrapped_key(directory)
    return kms.decode(wrapped).uri if wrapped else ""


def require_support(directory: Path) -> None:
    """Raise EncryptionError unless the file system can encrypt this directory, or new ones in it, with a new key."""
    require_linux("encryption with a KMS key")
    try:
        is_taken = fscrypt.key_identifier(directory) is not None
    except OSError as error:
        if error.errno in fscrypt.UNSUPPORTED:
            raise EncryptionError(f"the file system of {directory} cannot encrypt", ENABLE_HINT) from None
        raise
    if is_taken:
        raise EncryptionError(f"{directory} is already encrypted by other means", "Omit kms_key, or use another path.")


def unlock(directory: Path, uri: str = "") -> None:
    """Make a directory readable if it is encrypted, which the KMS must allow even if the kernel still has the key.

    Args:
        uri: The KMS key that is to protect it. A new or empty directory is encrypted, and the data key of one that
            has another KMS key is wrapped again. Empty changes nothing.
    """
    wrapped = fscrypt.read_wrapped_key(directory)
    if wrapped or uri:
        forbid_core_dumps()
    if wrapped:
        fscrypt.add_key(directory, kms.unwrap(wrapped))
        if uri and uri != kms_key_of(directory):
            logger.warning("changing the KMS key of %s from %s to %s", directory, kms_key_of(directory), uri)
            rewrap(directory, uri)
    elif uri:
        _create(directory, uri)


def unlock_for_command(directory: Path) -> None:
    """Unlock a directory unless a node runs in it, in which case a command needs no access to the KMS."""
    if fscrypt.read_wrapped_key(directory):
        forbid_core_dumps()
        if holder(directory) is None:
            unlock(directory)


def check_access(directory: Path, uri: str, is_trusted: bool = True) -> None:
    """Raise an error unless `unlock` would find the KMS and the file system willing. Change nothing.

    A directory that is not trusted must not make this process use another key than `uri`.
    """
    if wrapped := fscrypt.read_wrapped_key(directory):
        if not is_trusted and kms.decode(wrapped).uri != uri:
            raise EncryptionError(f"{directory} is not encrypted with {uri}", "Restore the cluster from a backup.")
        kms.unwrap(wrapped)
    else:
        require_support(next(each for each in directory.parents if each.exists()))
        kms.wrap(uri, os.urandom(fscrypt.KEY_BYTES))


def _create(directory: Path, uri: str) -> None:
    directory.mkdir(0o700, parents=True, exist_ok=True)
    require_support(directory)
    if (directory / "lost+found").exists():
        raise EncryptionError(f"{directory} is the root of a file system", "Use a directory below it.")
    if any(directory.iterdir()):
        raise EncryptionError(
            f"{directory} holds data that is not encrypted",
            f"Stop the node, and run: boreal auth key encrypt --data {directory} --kms-key {uri}",
        )
    key = os.urandom(fscrypt.KEY_BYTES)
    wrapped = kms.wrap(uri, key)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)  # a second process must not overwrite the key of the first
        require_support(directory)
        fscrypt.write_wrapped_key(directory, wrapped)  # before anything depends on it
        fscrypt.set_policy(directory, fscrypt.add_key(directory, key))
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def rewrap(directory: Path, uri: str = "") -> None:
    """Wrap the data key with the newest version of its KMS key, or with `uri`. The node may be running."""
    wrapped = fscrypt.read_wrapped_key(directory)
    if wrapped is None:
        raise EncryptionError(f"{directory} is not encrypted", "Check --data, or run `boreal auth key encrypt`.")
    forbid_core_dumps()
    fscrypt.write_wrapped_key(directory, kms.wrap(uri or kms.decode(wrapped).uri, kms.unwrap(wrapped)))


def encrypt_existing(directory: Path, uri: str) -> bool:
    """Replace a stopped node's directory with an encrypted copy, and overwrite the free blocks of its file system.

    Repeat this after a crash: DIRECTORY.encrypting exists until all is done. Return False if the free blocks could not
    also be discarded, which needs root and a device that supports it.
    """
    directory = directory.resolve(strict=True)
    other = directory.with_name(f"{directory.name}.encrypting")
    if fscrypt.read_wrapped_key(directory):
        unlock(directory, uri)
        if not other.exists():
            return True
    else:
        _exchange_for_copy(directory, other, uri)
    # A running node would hide old blocks from this, in the space that it allocates for its logs but has not written.
    with lock(directory):
        for path in other.iterdir():
            shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()
        is_discarded = _overwrite_free_blocks(other)
        other.rmdir()
    return is_discarded


def _exchange_for_copy(directory: Path, other: Path, uri: str) -> None:
    """Make an encrypted copy of `directory` in `other`, and exchange the two in one atomic step."""
    if directory.is_mount():
        raise EncryptionError(f"{directory} is the root of a file system", "Move the data to a directory below it.")
    with lock(directory):
        if other.exists():
            shutil.rmtree(other)
        other.mkdir(0o700)
        try:
            os.chown(other, directory.stat().st_uid, directory.stat().st_gid)
            unlock(other, uri)
            # Unlike shutil, cp keeps hard links, which base snapshots share with the storage view.
            command = ["cp", "-RPT", "--preserve=mode,ownership,timestamps,links", str(directory), str(other)]
            if (done := subprocess.run(command, capture_output=True, text=True, check=False)).returncode:
                reason = done.stderr.partition("\n")[0]
                raise EncryptionError(f"could not copy {directory}: {reason}", "The disk needs room for a second copy.")
        except BaseException:
            shutil.rmtree(other)
            raise
        os.sync()
        libc = ctypes.CDLL(None, use_errno=True)
        if libc.renameat2(_AT_FDCWD, bytes(directory), _AT_FDCWD, bytes(other), _RENAME_EXCHANGE):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(directory))
        os.sync()


def _overwrite_free_blocks(directory: Path) -> bool:
    """Fill the directory's file system with zeros, free them, and discard all free blocks. Return False if that fails.

    Overwriting only the old files would miss those that the node has deleted before. Discarding alone does nothing on
    many cloud volumes, but it reaches the few blocks that ext4 lets no file have.
    """
    os.sync()  # the blocks of deleted files are free only after a commit
    zeros = memoryview(bytes(_ZEROS_BYTES))
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:  # it has no name, so even a kill frees the space
        while zeros:
            try:
                file.write(zeros)
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
                os.fsync(file.fileno())  # this releases space that was only reserved for delayed writes
                zeros = zeros[: len(zeros) // 16]
    os.sync()
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.ioctl(descriptor, _FITRIM, struct.pack("3Q", 0, (1 << 64) - 1, 0))
    except OSError as error:
        if error.errno not in (errno.EPERM, *fscrypt.UNSUPPORTED):
            raise
        return False
    finally:
        os.close(descriptor)
    return True


def forbid_core_dumps() -> None:
    """Keep the memory of this process and its children out of core dumps."""
    require_linux("encryption with a KMS key")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if int((kinds := Path("/proc/self/coredump_filter")).read_text(), 16):
        kinds.write_text("0")  # the limit does not apply to dumps that go to a program
