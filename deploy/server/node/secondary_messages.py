"""What a node's main process and its secondary processes tell each other, in messages and in shared memory."""

from __future__ import annotations

import mmap
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple

if TYPE_CHECKING:
    from deploy.server.config import Config
    from deploy.server.monitoring.samples import Samples
    from journal.configuration import Peer

REPORT_SECONDS = 1.0

Order = Literal["client", "reload", "reload certificate"]
"""What the main process sends after the `Setup`. A client's socket accompanies `client`."""


class LocalTables(NamedTuple):
    """A member on the same host that has all tables, and the directory of its storage view, which a gateway reads."""

    owner: Peer
    view_path: Path


class Setup(NamedTuple):
    """The first message to a secondary process.

    Attributes:
        number: From 1. The main process has 0.
        process_count: The number of the node's processes, including the main one.
        config: The settings of a stateless gateway that has the node's name and certificates.
        members: The journal's members, with the main process if it is one.
        tables: Those of the main process, or None if storage nodes have them.
        socket_directory: The directory of the `LocalNetwork`, or None if the cluster's network is used.
        shared_file: The file of the `SharedMemory`.
        reserve_bytes: The free disk space at which the main process refuses writes.
        started_us: When the main process started, in microseconds since the Unix epoch.
        main_node_id: The node number of the main process.
    """

    number: int
    process_count: int
    config: Config
    members: list[Peer]
    tables: LocalTables | None
    socket_directory: Path | None
    shared_file: Path
    reserve_bytes: int
    started_us: int
    main_node_id: int


class Report(NamedTuple):
    """What a secondary process sends every `REPORT_SECONDS`, once started. It gets clients only if it `is_ready`."""

    is_ready: bool
    counters: Samples
    gauges: Samples


def process_name(node_name: str, number: int) -> str:
    """Return the name of one of a node's processes. No node has that of a secondary process, because of the slash."""
    return f"{node_name}/{number}" if number else node_name


class SharedMemory:
    """Integers that the processes of a node read without a message. Each has one writer at a time.

    Attributes:
        position: One element: the journal position of the main process's storage view, if that has the tables.
        sessions: By process number, the authenticated connections.
        balances: By process number, the secondary process's open connections minus all that it has received. Adding all
            that were sent to it gives its load, including the connections that it has not received yet.
    """

    def __init__(self, file: Path) -> None:
        with file.open("r+b") as opened:
            words = memoryview(mmap.mmap(opened.fileno(), 0)).cast("q")
        self.position, self.sessions, self.balances = words[:1], words[1::2], words[2::2]

    @staticmethod
    def size_bytes(process_count: int) -> int:
        """Return the size that the file must have."""
        return 8 + 16 * process_count

    def share(self, number: int, sessions: int) -> int:
        """Store the number of one process's sessions, and return that of all processes."""
        self.sessions[number] = sessions
        return sum(self.sessions)
