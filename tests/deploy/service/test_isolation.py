"""The service distrusts what a cluster sends, and refuses settings that it cannot enforce.

Method: play the cluster's end of a channel. `tests.hosts.test_isolation` has the tests that need users and systemd.
"""

from __future__ import annotations

import asyncio
import math
import socket
import subprocess
from pathlib import Path

import pytest

from deploy.config import ConfigError
from deploy.service.channel import CLUSTER_CODEC, MESSAGE_BYTES_MAX, SERVICE_CODEC, Forked, Status, Stopped
from deploy.service.clusters import ClusterStore
from deploy.service.fork_server import Child
from deploy.service.settings import ServiceSettings
from frontend.offload.channel import PICKLE, Channel

FORGED = {
    "pickle": PICKLE.encode(Status(None, 0)),
    "unknown": CLUSTER_CODEC.encode("text"),
    "sleep time": CLUSTER_CODEC.encode(Status(math.nan, 0)),
    "wake time": CLUSTER_CODEC.encode(Stopped(math.nan)),
    "nested": b"\x92\xa1x" + b"\x91" * 20_000,
    "long": b"",
}


@pytest.mark.parametrize("name", FORGED)
def test_an_invalid_message_kills_its_sender_and_no_other_process(name: str) -> None:
    async def follow(channel: Channel) -> list[object]:
        return [type(message) async for message in Child(channel, 1).messages()]

    channel, theirs = Channel.pair(SERVICE_CODEC)
    sender, other = (subprocess.Popen(["cat"], stdin=subprocess.PIPE) for _ in range(2))
    with theirs, sender, other:
        for process in (sender, other):
            Channel(theirs, CLUSTER_CODEC).send(Forked(process.pid))
        frame = (len(FORGED[name]) or MESSAGE_BYTES_MAX + 1).to_bytes(8) + FORGED[name]
        socket.send_fds(theirs, [frame], [0])
        assert asyncio.run(follow(channel)) == [Forked, Forked]
    assert (sender.returncode, other.returncode) == (-9, 0)


def test_what_cannot_be_enforced_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cluster_tasks_max requires isolate_accounts"):
        ServiceSettings(cluster_tasks_max=100).cluster_config()
    tmp_path.chmod(0o700)
    with pytest.raises(ConfigError, match=r"lacks CAP_|other users cannot enter"):
        ClusterStore(ServiceSettings(data_directory=str(tmp_path / "service"), isolate_accounts=True))
