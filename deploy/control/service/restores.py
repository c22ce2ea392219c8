"""Restores a backup as a new cluster of a running service (`boreal service restore-cluster`).

    command ──Request──▶ service.sock ──Reply──▶ command fills clusters/ID.tmp/data ──newline──▶ record saved ──Reply──▶

The command reads the backup, so the service needs neither the bucket's credentials nor the secret key. Saving the
record renames the directory. If either side ends before that, the service deletes it, at the latest when it starts.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service.client import SECONDS_MAX, ServiceError
from deploy.control.service.clusters import DATA_NAME, Cluster, ClusterStore, new_cluster
from deploy.control.service.model import ApiError, invalid
from deploy.control.service.settings import ServiceSettings
from deploy.server.admin.api import SERVICE_SOCKET_NAME
from deploy.server.config import Config
from deploy.server.keys.fscrypt import read_wrapped_key, remove_key
from frontend.wire.auth.access_keys import AccessKeys
from journal import system
from journal.errors import BorealError
from journal.process_time import trusted_time

logger = logging.getLogger(__name__)


class Request(msgspec.Struct, frozen=True):
    """The access key whose account gets the cluster, and the fields of its record that the command chooses."""

    key_id: str
    peer_regions: tuple[str, ...]
    witness_region: str
    profile: str = ""
    kms_key: str = ""


class _Reply(msgspec.Struct, frozen=True):
    error: str = ""
    identifier: str = ""
    settings: dict[str, str | int] = {}


class Adopter(Protocol):
    """Replicates a cluster that exists only on this host."""

    def check_adoption(self, cluster: Cluster) -> None:
        """Raise ApiError if the fleet cannot run the cluster in its regions."""

    async def adopt(self, cluster: Cluster) -> None:
        """Enter a saved cluster into the fleet. If this raises BorealError, the host keeps trying."""


@contextlib.contextmanager
def restoring(directory: Path, request: Request) -> Iterator[tuple[str, Config]]:
    """Yield a new cluster's ID and the settings to restore with, and then create it. Raise ServiceError or OSError."""
    with machine.new_socket(socket.AF_UNIX) as connection, connection.makefile("rb") as reader:

        def ask(line: bytes) -> _Reply:
            connection.sendall(line + b"\n")
            reply = msgspec.json.decode(reader.readline() or b'{"error": "the service has stopped"}', type=_Reply)
            if reply.error:
                raise ServiceError(reply.error, "Check `boreal service list-clusters` before you try again.")
            return reply

        connection.settimeout(SECONDS_MAX)
        with system.short_path(directory / SERVICE_SOCKET_NAME) as path:
            connection.connect(path)
        reply = ask(msgspec.json.encode(request))
        config = Config.of(**reply.settings)
        try:
            yield reply.identifier, config
        finally:
            if read_wrapped_key(data := Path(config.node.data_directory)):
                remove_key(data)  # the cluster sleeps until its first client
        ask(b"")


async def serve_restore(
    settings: ServiceSettings,
    store: ClusterStore,
    fleet: Adopter,
    line: bytes,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    """Serve `restoring`, whose first line has been read. Raise ValueError if that is not a valid `Request`."""
    request = msgspec.json.decode(line, type=Request)
    [account] = [key.account for key in AccessKeys(settings.access_keys_file).all() if key.id == request.key_id]
    cluster = new_cluster(settings, account, trusted_time())
    cluster = replace(
        cluster, peer_regions=request.peer_regions, witness_region=request.witness_region, profile=request.profile
    )
    if request.kms_key not in ("", cluster.kms_key):
        cluster = replace(cluster, kms_key=request.kms_key, is_customer_key=True)
    data = store.unfinished_directory(cluster.identifier) / DATA_NAME
    segment_bytes = settings.cluster_config().segments.journal_segment_bytes
    reply = _Reply(
        identifier=cluster.identifier,
        settings={"data_directory": str(data), "kms_key": cluster.kms_key, "journal_segment_bytes": segment_bytes},
    )
    try:
        if len(store.all()) >= settings.clusters_max:
            raise invalid("the service is full: delete a cluster, or raise the setting clusters_max")
        fleet.check_adoption(cluster)
        data.mkdir(parents=True)
        writer.write(msgspec.json.encode(reply) + b"\n")
        if not await reader.readline():
            return
        await store.save(replace(cluster, recoverable_since=math.floor(trusted_time())))
        logger.info("cluster %s: restored from a backup", cluster.identifier)
        await fleet.adopt(cluster)
    except (ApiError, BorealError, OSError) as error:
        outcome = (
            f"; cluster {cluster.identifier} is restored, and will appear" if store.get(cluster.identifier) else ""
        )
        reply = _Reply(f"{error}{outcome}")
    finally:
        with contextlib.suppress(FileNotFoundError):
            await asyncio.to_thread(shutil.rmtree, data.parent)
    writer.write(msgspec.json.encode(reply) + b"\n")
