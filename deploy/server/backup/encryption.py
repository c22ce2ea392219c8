"""Backup encryption with the operator's own keys, using age (https://age-encryption.org).

    backup   has only the public key (age1…), so it can write objects but not read them
    restore  needs the secret key (AGE-SECRET-KEY-1…), which need not be on any node until then

For a node that has a KMS key, the secret key is in the target, wrapped by that key: `keys/PUBLIC_KEY.json`.
A fleet has a key for each account (`deploy.server.backup.account_key`).

Each object can also be read with `age --decrypt`. Names and manifests are not encrypted, and reveal positions, times
and sizes. Objects are encrypted and decrypted as streams, so temporary files only ever hold ciphertext.
"""

from __future__ import annotations

import copy
import hashlib
import importlib.util
import io
import os
import re
import shutil
import socket
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, cast

from deploy.server.backup.account_key import account_key_of
from deploy.server.backup.target import BackupError, Item, Missing, MissingExtra, Target, Unreadable, temporary_file
from deploy.server.backup.threads import finish
from deploy.server.keys import kms
from journal.system import anonymous_file

SUFFIX = ".age"
KEYS = "keys"
READ_BYTES_MAX = 256 << 20
"""The limit for an object that is read into memory. The service reads manifests that tenants have written."""


def stem_of(name: str) -> str:
    """Return an object's name without its checksum and `SUFFIX`."""
    return name.removesuffix(SUFFIX).partition("_")[0]


def _checksum(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()[:16]


def _age() -> Any:
    try:
        import pyrage
    except ImportError as error:
        raise MissingExtra("encryption needs the extra `backup`, which is not installed") from error
    return pyrage


def new_key() -> tuple[str, str]:
    """Return a new secret key and its public key."""
    identity = _age().x25519.Identity.generate()
    return str(identity), str(identity.to_public())


def make_key(file: Path) -> str:
    """Write a new secret key to `file` with mode 0600 and return the public key.

    Raises:
        OSError: The file already exists or cannot be written.
    """
    secret, public = new_key()
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "w") as written:
        written.write(f"# public key: {public}\n{secret}\n")
    return public


def is_public_key(key: str) -> bool:
    """Check whether `key` looks like an age or SSH public key. This does not require pyrage."""
    return re.fullmatch(r"age1[a-z0-9]{58}|ssh-[a-z0-9]+ [A-Za-z0-9+/=]+( .*)?", key) is not None


def read_recipients(keys: Sequence[str]) -> list[Any]:
    """Parse age or SSH public keys into pyrage recipients. Raise BackupError if one is invalid."""
    age = _age() if keys else None
    found = []
    for key in keys:
        assert age is not None
        kind = age.ssh if key.startswith("ssh-") else age.x25519
        try:
            found.append(kind.Recipient.from_str(key))
        except age.RecipientError as error:
            raise BackupError(
                f"{key!r} is not an age or SSH public key; `boreal data backup key FILE` creates one"
            ) from error
    return found


def read_identities(file: Path | None) -> list[Any]:
    """Read the secret keys from an `age-keygen` file or an SSH private key file.

    Return an empty list if `file` is None. Raise BackupError if the file is unreadable or invalid.
    """
    if file is None:
        return []
    try:
        return parse_identities(file.read_text(errors="replace"), str(file))
    except OSError as error:
        raise BackupError(f"{file} does not contain an age or SSH secret key: {error}") from error


def parse_identities(content: str, name: str) -> list[Any]:
    """Return the secret keys in the text of the file `name`. Raise BackupError if it is invalid."""
    age = _age()
    try:
        if "PRIVATE KEY" in content:
            return [age.ssh.Identity.from_buffer(content.encode())]
        lines = [line.strip() for line in content.splitlines()]
        return [age.x25519.Identity.from_str(line) for line in lines if line and not line.startswith("#")]
    except (ValueError, age.IdentityError) as error:
        advice = "name the file that `boreal data backup key` wrote"
        raise BackupError(f"{name} does not contain an age or SSH secret key; {advice}") from error


class _Reader:
    """File-like reader that saves its stream's exception, which pyrage would replace with its own."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self.error: Exception | None = None

    def read(self, size: int) -> bytes:
        try:
            return self._stream.read(size)
        except Exception as error:
            self.error = error
            return b""


class _RawChunks(io.RawIOBase):
    """The unbuffered stream of `stream_of`."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._current = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if count := self._current.readinto(buffer):
            return count
        self._current = io.BytesIO(next(self._chunks, b""))
        return self._current.readinto(buffer)


def stream_of(chunks: Iterable[bytes]) -> BinaryIO:
    """Return a stream of the concatenated chunks. A read raises the iterator's exceptions."""
    return cast(BinaryIO, io.BufferedReader(_RawChunks(chunks)))


class _Writer:
    """File-like writer that saves its error, because pyrage buffers output and may drop the last write's error."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self.error: OSError | None = None

    def write(self, data: bytes) -> int:
        try:
            return self._stream.write(data)
        except OSError as error:
            self.error = error
            raise

    def flush(self) -> None:
        """Do nothing: the owner of the stream closes it."""


class EncryptingTarget:
    """A backup target that encrypts objects on upload and decrypts them on download.

    Args:
        identities: Secret keys for decryption.

    Attributes:
        recipients: Public keys that new objects are encrypted to. Empty means no encryption.
        folder: Where objects are kept before they are uploaded. None means in memory.
        intact, damaged: The names of the objects that were last read back with the right contents, and with others.

    Raises:
        BackupError: A recipient is not a valid public key.
    """

    def __init__(self, target: Target, recipients: Sequence[str] = (), identities: Sequence[Any] = ()) -> None:
        self._target = target
        read_recipients(recipients)
        self.recipients = tuple(sorted({" ".join(key.split()[:2]) for key in recipients}))  # drops SSH key comments
        self._identities = identities
        self.folder: Path | None = None
        self.intact: set[str] = set()
        self.damaged: set[str] = set()

    def __str__(self) -> str:
        return str(self._target)

    @property
    def suffix(self) -> str:
        """Return the name suffix for new objects: `SUFFIX` if they are encrypted, otherwise ""."""
        return SUFFIX if self.recipients else ""

    def add_kms_key(self, uri: str) -> str:
        """Store a new secret key that the KMS key `uri` wraps, and return its public key.

        Each has an object of its own, so members that start a backup together cannot overwrite each other's.
        """
        secret, public = new_key()
        self.put_and_compare(f"{KEYS}/{public}.json", [kms.wrap(uri, secret.encode())])
        return public

    def kms_keys(self) -> tuple[str, ...]:
        """Return the URIs of the KMS keys that wrap the stored keys, without asking the KMS."""
        return tuple(sorted({kms.decode(self.read(item.name)).uri for item in self.items(KEYS)}))

    def with_kms_keys(self) -> EncryptingTarget:
        """Return a target that can also decrypt with the stored keys. Raise EncryptionError if the KMS refuses."""
        secrets = [kms.unwrap(self.read(item.name)).decode() for item in self.items(KEYS)]
        if secrets:
            from deploy.server.keys.directory import forbid_core_dumps

            forbid_core_dumps()
        identities = [_age().x25519.Identity.from_str(secret) for secret in secrets]
        opened = EncryptingTarget(self._target, self.recipients, [*self._identities, *identities])
        opened.folder = self.folder
        return opened

    def with_secret_keys(self, texts: Iterable[str]) -> EncryptingTarget:
        """Return a target that can also decrypt with these keys. Raise BackupError if one is invalid."""
        opened = copy.copy(self)
        opened._identities = [*self._identities, *(each for text in texts for each in parse_identities(text, "a key"))]
        return opened

    def with_account_key(self, path: Path) -> EncryptingTarget:
        """Return a target that can also decrypt what a fleet has encrypted for the cluster that contains `path`."""
        # Every cluster with backups has the key, also in a fleet that encrypts nothing and lacks the library.
        key = account_key_of(path) if importlib.util.find_spec("pyrage") else None
        return self if key is None else self.with_secret_keys(key.secret_keys.values())

    def rewrap_keys(self, uri: str = "") -> str:
        """Wrap the stored keys with the newest version of their KMS key, or with `uri`, and return that key's URI."""
        if not (items := self.items(KEYS)):
            raise BackupError(f"{self} is not a backup that a KMS key protects")
        for item in items:
            wrapped = self.read(item.name)
            uri = uri or kms.decode(wrapped).uri
            self.put_and_compare(item.name, [kms.wrap(uri, kms.unwrap(wrapped))])
        return uri

    def put(self, name: str, chunks: Iterable[bytes]) -> None:
        """Write an object, encrypting it if its name ends with `SUFFIX`.

        Raises:
            BackupError, OSError: The object cannot be encrypted or written. Exceptions from `chunks` also propagate.
        """
        with self._staged(name, chunks) as file:
            self._target.put(name, file)

    def put_and_compare(self, name: str, chunks: Iterable[bytes]) -> None:
        """Write an object whose name has no checksum, like `put`. Raise BackupError unless it is read back."""
        with self._staged(name, chunks) as file, temporary_file(self.folder) as copy:
            checksum = _checksum(file)
            self._target.put(name, file)
            self._target.get(name, copy)
            if _checksum(copy) != checksum:
                raise BackupError(f"{self}/{name} was read back with other contents than were written")

    def put_checked(self, stem: str, suffix: str, chunks: Iterable[bytes]) -> str:
        """Write an object like `put`, read it back, and return its name, which has the checksum of the stored bytes."""
        with self._staged(stem + suffix, chunks) as file:
            checksum = _checksum(file)
            if (name := f"{stem}_{checksum}{suffix}") in self.damaged:  # the target may refuse to replace an object
                name = f"{stem}_r{time.time_ns()}_{checksum}{suffix}"
            self._target.put(name, file)
        if not finish(self.check(name)):
            with suppress(BackupError):  # then it stays in `damaged`, and the next writer reads it back too
                self.remove([name])
            raise BackupError(f"{self}/{name} was read back with other contents than were written")
        return name

    def is_intact(self, name: str) -> bool:
        """Check whether an object exists with the checksum in its name, if that has one. This needs no secret key."""
        try:
            return "_" not in name or finish(self.check(name))
        except Missing:
            return False

    def check(self, name: str) -> Generator[None, None, bool]:
        """Read an object in small steps, and return whether it is readable and has the checksum in its name, if any.

        Raises:
            Missing: The object does not exist.
            BackupError: The whole target is unreachable.
        """
        self.intact.discard(name)
        for _ in range(2):  # one bad transfer must not get a good object deleted
            digest = hashlib.sha256()
            try:
                with closing(self._target.stream(name)) as pieces:
                    for piece in pieces:
                        digest.update(piece)
                        yield
            except Missing:
                raise
            except Unreadable:
                self.items(KEYS)  # the object is at fault only if the target answers other requests
                continue
            if "_" not in name or name.removesuffix(SUFFIX).endswith(digest.hexdigest()[:16]):
                self.intact.add(name)
                self.damaged.discard(name)
                return True
        self.damaged.add(name)
        return False

    @contextmanager
    def _staged(self, name: str, chunks: Iterable[bytes]) -> Iterator[Path]:
        with temporary_file(self.folder) as file:
            with file.open("wb") as written:
                if name.endswith(SUFFIX):
                    self._encrypt(name, chunks, written)
                else:
                    written.writelines(chunks)
            yield file

    def _encrypt(self, name: str, chunks: Iterable[bytes], written: BinaryIO) -> None:
        reader, writer = _Reader(stream_of(chunks)), _Writer(written)
        try:
            _age().encrypt_io(reader, writer, read_recipients(self.recipients))
        except (_age().EncryptError, OSError) as error:
            if writer.error is None:
                raise BackupError(f"cannot encrypt {self}/{name}: {error}") from error
        if (failure := reader.error or writer.error) is not None:
            raise failure

    def download(self, name: str, file: Path) -> None:
        """Download an object into `file` without decrypting it.

        Raises:
            Missing: The object does not exist.
            BackupError: The object cannot be read, or it is encrypted and no secret key was given.
        """
        self._require_key(name)
        try:
            self._target.get(name, file)
        except Missing:
            raise
        except Unreadable:
            self.items(KEYS)  # the object is at fault only if it fails again after the target has answered
            self._target.get(name, file)

    def _require_key(self, name: str) -> None:
        if name.endswith(SUFFIX) and not self._identities:
            raise BackupError(f"{self}/{name} is encrypted: its secret key is needed (--key FILE)")

    def reencrypt(self, name: str, file: Path) -> None:
        """Download an encrypted object like `download`, and encrypt it to `recipients` if a secret key opens it."""
        with anonymous_file(self.folder) as saved:
            self.download(name, saved)
            try:
                with self.content(name, saved) as stream, file.open("wb") as written:
                    self._encrypt(name, iter(lambda: stream.read(1 << 16), b""), written)
            except BackupError:  # the reader may have its KMS key, and otherwise reports that it cannot decrypt it
                shutil.copyfile(saved, file)

    @contextmanager
    def content(self, name: str, file: Path | None = None) -> Iterator[BinaryIO]:
        """Open an object as a decrypted stream: from the file that it was downloaded into, or else from the target.

        Raises:
            Unreadable: The object cannot be read, or is too damaged to be decrypted. This may be raised on exit.
            BackupError: No secret key opens it.
        """
        self._require_key(name)
        with closing(self._target.stream(name)) as pieces, file.open("rb") if file else stream_of(pieces) as stored:
            if not name.endswith(SUFFIX):
                yield stored
                return
            # A forked worker closes the sockets that it inherits. It would keep a pipe open, and both threads waiting.
            read_end, write_end = (each.detach() for each in socket.socketpair())
            with ThreadPoolExecutor(1) as thread:
                decrypted = thread.submit(self._decrypt, name, stored, write_end)
                is_abandoned = False
                try:
                    with os.fdopen(read_end, "rb") as stream:
                        yield stream
                except GeneratorExit:  # the reader has all that it needs, so later damage does not matter
                    is_abandoned = True
                    raise
                finally:
                    if not is_abandoned:
                        decrypted.result()  # a decryption failure is the root cause of any error in the reader

    def _decrypt(self, name: str, sealed: BinaryIO, descriptor: int) -> None:
        """Decrypt a stream into a socket, which the reader may close early."""
        with suppress(ConnectionError), os.fdopen(descriptor, "wb") as pipe:
            reader, writer = _Reader(sealed), _Writer(pipe)
            try:
                _age().decrypt_io(reader, writer, self._identities)
            except (_age().DecryptError, OSError) as error:
                if reader.error is not None:
                    raise reader.error from None
                if not isinstance(writer.error, ConnectionError):
                    kind = BackupError if self.is_intact(name) else Unreadable  # the key is wrong, or the object
                    raise kind(f"cannot decrypt {self}/{name}: {error}") from error

    def read(self, name: str) -> bytes:
        """Return the decrypted contents of a small object. Raise Missing or BackupError if it cannot be read."""
        content = bytearray()
        with self.content(name) as stream:
            while piece := stream.read(1 << 16):
                content += piece
                if len(content) > READ_BYTES_MAX:
                    raise Unreadable(f"{self}/{name} is damaged: it is too large")
        return bytes(content)

    def items(self, folder: str) -> list[Item]:
        """List the objects under `folder` recursively, sorted by name. Raise BackupError on failure."""
        return self._target.items(folder)

    def remove(self, names: Sequence[str]) -> None:
        """Delete objects in the given order, ignoring missing ones. Raise BackupError on failure."""
        self._target.remove(names)

    def require_deletion(self) -> None:
        """Raise BackupError if the target forbids deletion, so that the caller reads nothing back in vain."""
        self.remove(["events/none"])
