"""Replaces the parts of Boreal that reach below Python's standard library.

Those are the operating system layer (`journal.system`), RocksDB's threads and locks, the bucket's client, the KMS and
fscrypt. Import this module after `standard_library.install`, and call `install` before anything else imports Boreal.
"""

from __future__ import annotations

import asyncio
import datetime
import os
import ssl
import time
from collections.abc import Generator, Sequence
from functools import partialmethod
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from journal import system
from journal.environment import DiskFile, Done
from tests.simulation.fleet.system.kernel import Computer, kernel
from tests.simulation.fleet.system.network import network
from tests.simulation.fleet.system.standard_library import fsync_seconds

MEMORY_BYTES, PROCESS_BYTES, CORES = 16 << 30, 40 << 20, 8
BUCKET_ADDRESS, KMS_ADDRESS = "10.9.0.1", "10.9.0.2"
"""The computers that stand for these services. A host reaches one while its link to it is up."""
BUCKET_URL = "s3://backups"
KMS_KEY = "vault:transit/boreal"
SERVICE_SECONDS_MAX = 10.0
OPEN_SECONDS = 0.01
"""The mean time between two files that OpenSSL opens, on a loaded machine."""

scratch: list[Path] = []
"""The directory of the run."""
_aliases = count()
_NO_CHECK_TIME = ssl.VerifyFlags(0x200000)


class Synchronizer:
    """Takes the place of io_uring."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        self._loop.call_later(fsync_seconds(), done, None)
        return False

    def close(self) -> None:
        """Do nothing, because no fsync is in flight."""


def _reaches(address: str) -> bool:
    """Take the time of one request to a service, and return whether it has answered."""
    own: Computer = kernel.current.process.computer
    link = network.link(own, network.computers[address])
    kernel.sleep(
        SERVICE_SECONDS_MAX if link.is_down else 0.004 + link.target.fsync_seconds + link.arrival() - kernel.now
    )
    return not link.is_down


def _install_system() -> None:
    vars(system).update(
        KernelSynchronizer=Synchronizer,
        adjtimex=None,
        boot_id=lambda: str(kernel.current.process.computer.booted_at),
        host_memory_bytes=lambda: MEMORY_BYTES,
        own_memory_gauge=lambda: lambda: PROCESS_BYTES,
        **dict.fromkeys(("resident_bytes", "anonymous_bytes", "private_bytes"), lambda *_: PROCESS_BYTES),
    )
    vars(system.linux).update(usable_cores=lambda: CORES)


def _install_rocksdb() -> None:
    """Keep RocksDB's threads idle. Its files then change only during calls, and a dead process's handle is inert."""
    from storage import view_files

    open_database, make_options = vars(view_files)["Rdict"], view_files._options

    def open_by_alias(path: str, *arguments: Any, **options: Any) -> Any:
        # RocksDB refuses to open a path twice in one real process, but a killed process never closes its database.
        os.makedirs(path, exist_ok=True)
        (alias := scratch[0] / f"rocksdb-{next(_aliases):06}").symlink_to(path)
        return open_database(str(alias), *arguments, **options)

    def without_compaction(*arguments: Any) -> Any:
        options = make_options(*arguments)
        options.set_disable_auto_compactions(True)
        options.set_max_file_opening_threads(1)
        return options

    files: Any = view_files.ViewFiles
    flush = files.flush
    vars(view_files).update(Rdict=open_by_alias, _options=without_compaction)
    files.flush = lambda self, *, wait: flush(self, wait=True)
    files._set_option = lambda *_: None
    files.level0_files = 0


def _install_bucket() -> None:
    from deploy.server.backup import target

    class Bucket(target.DirectoryTarget):
        """A directory behind a link."""

        def __init__(self, address: str) -> None:
            super().__init__(scratch[0] / address.removeprefix("s3://"))
            self._address = address

        def __str__(self) -> str:
            return self._address

        def _request(self, kind: type[target.BackupError] = target.BackupError) -> None:
            if not _reaches(BUCKET_ADDRESS):
                raise kind(f"cannot reach {self._address}: timed out")

        def put(self, name: str, file: Path) -> None:
            self._request()
            (path := self._path / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(file.read_bytes())

        def stream(self, name: str) -> Generator[bytes]:
            self._request(target.Unreadable)
            yield from super().stream(name)

        def items(self, folder: str) -> list[target.Item]:
            self._request()
            return super().items(folder)

        def remove(self, names: Sequence[str]) -> None:
            self._request()
            super().remove(names)

    vars(target)["BucketTarget"] = Bucket


def _install_encryption() -> None:
    """Keep each directory's wrapped key, but encrypt nothing."""
    from deploy.server.keys import fscrypt, kms, watch

    def call_kms(uri: str, data: bytes, wraps: bool) -> bytes:
        if not _reaches(KMS_ADDRESS):
            raise kms.KeyInaccessible(uri, "timed out", is_refusal=False)
        return data[::-1]

    def read_wrapped_key(directory: Path) -> bytes | None:
        return wrapped_keys.get(directory.stat().st_ino) if directory.exists() else None

    wrapped_keys: dict[int, bytes] = {}  # tmpfs does not reuse inodes
    vars(kms)["_PROVIDERS"] = (kms.Provider(KMS_KEY, call_kms),)
    vars(fscrypt).update(
        read_wrapped_key=read_wrapped_key,
        write_wrapped_key=lambda directory, content: wrapped_keys.update({directory.stat().st_ino: content}),
        key_identifier=lambda directory: read_wrapped_key(directory) and b"key",
        add_key=lambda *_: b"key",
        set_policy=lambda *_: None,
        remove_key=lambda _: True,
    )
    vars(os)["execv"] = lambda *_: kernel.current.process.exit(fscrypt.EXIT_KEY)
    kernel.process_variables.append((watch, "_watches", list))


def _install_certificates() -> None:
    """Take the keys of hosts from the seed, and the dates of certificates from the virtual clock."""
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509 import CertificateBuilder

    from deploy.server import certificates

    def wrap_bio(context: ssl.SSLContext, *arguments: Any, **options: Any) -> ssl.SSLObject:
        context.verify_flags |= _NO_CHECK_TIME  # OpenSSL has only the real clock.
        return wrap(context, *arguments, **options)

    def load_cert_chain(context: ssl.SSLContext, certificate_file: Path | str, key_file: Path | str) -> None:
        # OpenSSL opens a file for the certificate and again for the key, and other processes run in between.
        content = Path(certificate_file).read_bytes()
        kernel.sleep(kernel.chance.expovariate(1 / OPEN_SECONDS))
        (opened := scratch[0] / "certificate.pem").write_bytes(content)
        load(context, opened, key_file)

    wrap, load = ssl.SSLContext.wrap_bio, ssl.SSLContext.load_cert_chain
    type.__setattr__(ssl.SSLContext, "load_cert_chain", load_cert_chain)
    type.__setattr__(ssl.SSLContext, "wrap_bio", wrap_bio)
    type.__setattr__(CertificateBuilder, "sign", partialmethod(CertificateBuilder.sign, ecdsa_deterministic=True))
    vars(ec)["generate_private_key"] = lambda curve: ec.derive_private_key(int.from_bytes(os.urandom(31)) + 1, curve)
    clock = SimpleNamespace(now=lambda zone: datetime.datetime.fromtimestamp(time.time(), zone))
    vars(certificates)["datetime"] = SimpleNamespace(**vars(datetime) | {"datetime": clock})


def install() -> None:
    """Replace all these parts."""
    _install_system()
    _install_encryption()
    _install_rocksdb()
    _install_bucket()
    _install_certificates()
