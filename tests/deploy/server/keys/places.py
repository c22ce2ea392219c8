"""File systems and key management services for the tests of encryption at rest."""

from __future__ import annotations

import ctypes
import mmap
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from loadtest.target import foreign_environment, free_port

_CLONE_NEWNS = 0x20000


class Disk(NamedTuple):
    """An ext4 file system in the file `image`, mounted at `path`."""

    image: Path
    path: Path

    def readable(self, marks: Iterable[str]) -> set[str]:
        """Return the marks that a thief would find on the disk, in files or in free blocks."""
        subprocess.run(["sync", "-f", self.path], check=True)
        with self.image.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as raw:
            return {mark for mark in marks if raw.find(mark.encode()) >= 0}


@contextmanager
def mounted_disk(directory: Path, features: str = "encrypt", size: str = "256M") -> Iterator[Disk]:
    """Mount a new disk, in a mount namespace that this process enters for the purpose."""
    if not shutil.which("mkfs.ext4") or ctypes.CDLL(None).unshare(_CLONE_NEWNS):
        pytest.skip("this needs root and mkfs.ext4")
    disk = Disk(directory / "image", directory / "disk")
    disk.path.mkdir()
    subprocess.run(["mount", "--make-rslave", "/"], check=True)
    subprocess.run(["mkfs.ext4", "-q", "-b", "4096", "-O", features, disk.image, size], check=True)
    subprocess.run(["mount", "-o", "loop", disk.image, disk.path], check=True)
    try:
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", disk.path], check=True)
        disk.image.unlink()


class Kms(NamedTuple):
    """A running KMS. `rotate` returns the URI of a new key or version, and a function that retires the old one."""

    process: subprocess.Popen[bytes]
    uri: str
    allow: Callable[[str, bool], object]
    rotate: Callable[[], tuple[str, Callable[[], object]]]

    @contextmanager
    def silent(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


def eventually(condition: Callable[[], object]) -> None:
    """Wait until the condition holds. The test's timeout ends the wait."""
    while not condition():
        time.sleep(0.2)


@contextmanager
def _server(command: list[str], port: int) -> Iterator[subprocess.Popen[bytes]]:
    def listens() -> bool:
        assert process.poll() is None
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            eventually(listens)
            yield process
        finally:
            process.kill()


@contextmanager
def moto(patch: pytest.MonkeyPatch) -> Iterator[Kms]:
    """Run moto's imitation of AWS KMS, and point this process's environment at it."""
    import boto3

    port = free_port()
    patch.setenv("AWS_ENDPOINT_URL_KMS", f"http://127.0.0.1:{port}")
    patch.setenv("AWS_ACCESS_KEY_ID", "testing")
    patch.setenv("AWS_SECRET_ACCESS_KEY", "testing")
    patch.setenv("NO_PROXY", "127.0.0.1")
    with _server([sys.executable, "-m", "moto.server", "-p", str(port)], port) as process:
        client = boto3.Session().client("kms", region_name="eu-west-1")
        first, second = (client.create_key()["KeyMetadata"]["Arn"] for _ in range(2))

        def allow(uri: str, is_allowed: bool) -> None:
            (client.enable_key if is_allowed else client.disable_key)(KeyId=uri)

        yield Kms(process, first, allow, lambda: (second, lambda: allow(first, False)))


@contextmanager
def vault(patch: pytest.MonkeyPatch) -> Iterator[Kms]:
    """Run the Vault on PATH, and give this process's environment a token whose policy can be withdrawn."""
    if not shutil.which("vault"):
        pytest.skip("vault is not on PATH; conda-forge has it")
    import hvac

    port = free_port()
    patch.setenv("VAULT_ADDR", f"http://127.0.0.1:{port}")
    patch.setenv("NO_PROXY", "127.0.0.1")
    options = ["-dev", "-dev-no-store-token", "-dev-root-token-id=root", f"-dev-listen-address=127.0.0.1:{port}"]
    with _server(["vault", "server", *options], port) as process:
        client = hvac.Client(token="root")
        eventually(lambda: not client.sys.is_sealed() and client.is_authenticated())
        client.sys.enable_secrets_engine("transit")
        transit = client.secrets.transit
        transit.create_key("shop")

        def allow(uri: str, is_allowed: bool) -> None:
            rule = f'{{ capabilities = ["{"update" if is_allowed else "deny"}"] }}'
            client.sys.create_or_update_policy("node", f'path "transit/+/shop" {rule}')

        def rotate() -> tuple[str, Callable[[], object]]:
            transit.rotate_key("shop")
            return "vault:transit/shop", lambda: transit.update_key_configuration("shop", min_decryption_version=2)

        allow("", True)
        patch.setenv("VAULT_TOKEN", client.auth.token.create(policies=["node"])["auth"]["client_token"])
        yield Kms(process, "vault:transit/shop", allow, rotate)


def key_file(path: Path) -> str:
    """Create a key file, and return its URI."""
    path.write_bytes(os.urandom(32))
    return f"file:{path}"


def boreal(*arguments: object, status: int = 0) -> str:
    """Run a command, check its exit status, and return all its output."""
    command = [sys.executable, "-m", "deploy.cli", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=foreign_environment())
    assert done.returncode == status, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())
