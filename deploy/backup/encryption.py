"""Encryption with the operator's own keys, by age (https://age-encryption.org).

    backup   knows the public key (age1…), and so can write and not read
    restore  needs the secret one (AGE-SECRET-KEY-1…), which never has to be on a node before

Each object is a file that `age --decrypt` can read, too. Its name is not encrypted: it says which events, and up to when.
Objects are encrypted and decrypted as streams: only ciphertext is ever in a temporary file.
"""

from __future__ import annotations

import io
import os
import re
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO

from deploy.backup.target import BackupError, Item, Target

SUFFIX = ".age"


def _age() -> Any:
    try:
        import pyrage
    except ImportError as error:
        raise BackupError("encryption needs a package that is not installed: pip install boreal[backup]") from error
    return pyrage


def make_key(file: Path) -> str:
    """Write a new secret key into a file for its owner alone; the public one. Raises OSError where the file exists."""
    identity = _age().x25519.Identity.generate()
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "w") as written:
        written.write(f"# public key: {identity.to_public()}\n{identity}\n")
    return str(identity.to_public())


def is_public_key(key: str) -> bool:
    """Check the form of a public key of age or SSH, where pyrage may not be installed."""
    return re.fullmatch(r"age1[a-z0-9]{58}|ssh-[a-z0-9]+ [A-Za-z0-9+/=]+( .*)?", key) is not None


def read_recipients(keys: Sequence[str]) -> list[Any]:
    """Public keys, of age or of SSH. Raises BackupError."""
    age = _age() if keys else None
    found = []
    for key in keys:
        assert age is not None
        kind = age.ssh if key.startswith("ssh-") else age.x25519
        try:
            found.append(kind.Recipient.from_str(key))
        except age.RecipientError as error:
            raise BackupError(f"{key!r} is no public key of age or SSH: {error}") from error
    return found


def read_identities(file: Path | None) -> list[Any]:
    """The secret keys in a file, as `age-keygen` writes it, or of SSH. Raises BackupError."""
    if file is None:
        return []
    age = _age()
    try:
        content = file.read_text()
        if "PRIVATE KEY" in content:
            return [age.ssh.Identity.from_buffer(content.encode())]
        lines = [line.strip() for line in content.splitlines()]
        return [age.x25519.Identity.from_str(line) for line in lines if line and not line.startswith("#")]
    except (OSError, ValueError, age.IdentityError) as error:
        raise BackupError(f"{file} holds no secret key of age or SSH: {error}") from error


@contextmanager
def anonymous_file(folder: Path | None = None) -> Iterator[Path]:
    """Make a temporary file without a directory entry, so that a killed process leaves nothing behind."""
    with tempfile.TemporaryFile(dir=folder) as file:
        yield Path(f"/proc/self/fd/{file.fileno()}")


class _ChunkReader:
    """A file-like reader of chunks. It keeps the chunks' exception, which pyrage would turn into one of its own."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._current = io.BytesIO()
        self.error: Exception | None = None

    def read(self, size: int) -> bytes:
        if data := self._current.read(size):
            return data
        try:
            self._current = io.BytesIO(next(self._chunks, b""))
        except Exception as error:
            self.error = error
        return self._current.read(size)


class _Writer:
    """A file-like writer that keeps its error. pyrage buffers its output, and may drop an error of the last write."""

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


class SealedTarget:
    """A target whose objects are encrypted on the way, and decrypted on the way back.

    Args:
        identities: keys for what is read.

    Attributes:
        recipients: public keys that new objects are encrypted to; empty: they are not encrypted.

    Raises:
        BackupError: a recipient is no public key.
    """

    def __init__(self, target: Target, recipients: Sequence[str] = (), identities: Sequence[Any] = ()) -> None:
        read_recipients(recipients)
        self._target = target
        self.recipients = tuple(sorted({" ".join(key.split()[:2]) for key in recipients}))  # without SSH's comments
        self._identities = identities

    def __str__(self) -> str:
        return str(self._target)

    @property
    def suffix(self) -> str:
        """Of the names of what is written."""
        return SUFFIX if self.recipients else ""

    def put(self, name: str, chunks: Iterable[bytes]) -> None:
        """Write an object, encrypted if its name ends with `SUFFIX`. Raises BackupError, OSError, and what `chunks` raises."""
        with anonymous_file() as file:
            with file.open("wb") as written:
                if name.endswith(SUFFIX):
                    self._encrypt(name, chunks, written)
                else:
                    written.writelines(chunks)
            self._target.put(name, file)

    def _encrypt(self, name: str, chunks: Iterable[bytes], written: BinaryIO) -> None:
        reader, writer = _ChunkReader(chunks), _Writer(written)
        try:
            _age().encrypt_io(reader, writer, read_recipients(self.recipients))
        except (_age().EncryptError, OSError) as error:
            raise BackupError(f"cannot encrypt {self}/{name}: {error}") from error
        if (failure := reader.error or writer.error) is not None:
            raise failure

    def download(self, name: str, file: Path) -> None:
        """Write an object into a file as it is stored. Raises Missing, and BackupError, also if there is no key for it."""
        if name.endswith(SUFFIX) and not self._identities:
            raise BackupError(f"{self}/{name} is encrypted: its secret key is needed (--key FILE)")
        self._target.get(name, file)

    @contextmanager
    def content(self, name: str, file: Path) -> Iterator[BinaryIO]:
        """Open a downloaded object for reading, decrypted. Raises BackupError on exit if decryption has failed."""
        if not name.endswith(SUFFIX):
            with file.open("rb") as stream:
                yield stream
            return
        read_end, write_end = os.pipe()
        with ThreadPoolExecutor(1) as thread:
            decrypted = thread.submit(self._decrypt, name, file, write_end)
            try:
                with os.fdopen(read_end, "rb") as stream:
                    yield stream
            finally:
                decrypted.result()  # a failed decryption is the cause of whatever the reader has raised

    def _decrypt(self, name: str, file: Path, descriptor: int) -> None:
        """Decrypt into a pipe. The reader may close it early."""
        with suppress(BrokenPipeError), os.fdopen(descriptor, "wb") as pipe, file.open("rb") as sealed:
            writer = _Writer(pipe)
            try:
                _age().decrypt_io(sealed, writer, self._identities)
            except (_age().DecryptError, OSError) as error:
                if not isinstance(writer.error, BrokenPipeError):
                    raise BackupError(f"cannot decrypt {self}/{name}: {error}") from error

    def read(self, name: str) -> bytes:
        """Return the content of a small object. Raises Missing, BackupError."""
        with anonymous_file() as file:
            self.download(name, file)
            with self.content(name, file) as stream:
                return stream.read()

    def items(self, folder: str) -> list[Item]:
        """See Target."""
        return self._target.items(folder)

    def remove(self, names: Sequence[str]) -> None:
        """See Target."""
        self._target.remove(names)
