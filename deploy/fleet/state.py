"""The control state of a fleet, and the copy of it that every host keeps on its disk.

The state is a set of rows. Each commit has the next version, and stamps it on the rows that it changes. A deleted row
stays with an empty body, so that a host can tell a deletion from a row that it has never heard of. A copy always equals
the state as of some commit, so a host can catch up from any other host.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import sqlite3
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Literal, NamedTuple

import msgspec
from cryptography.fernet import Fernet

from deploy.certificates import derive_secret
from deploy.service.clusters import Cluster, Role
from frontend.wire.auth.access_keys import AccessKey

FILE_NAME = "fleet.db"
GENERATION_SHIFT = 30
"""The bits of a version above these are the Unix time at which the system cluster was founded or recovered."""
PAGE_ROWS = 100


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """One `boreal serve`. Most fields repeat its settings.

    Attributes:
        name: Random, and stored in its directory, so that a host that has lost its disk returns as another one.
        is_draining: An operator has asked for its nodes to be moved away.
    """

    name: str
    region: str
    zone: str
    address: str
    port: int
    release: str = ""
    nodes_max: int = 10_000
    region_sets: tuple[tuple[str, ...], ...] = ()
    is_draining: bool = False


class Slot(msgspec.Struct, frozen=True):
    """A member that a journal must have, and the cluster whose settings it uses. An empty region means any."""

    region: str
    role: Role
    cluster: str


class Node(msgspec.Struct, frozen=True):
    """A node of a journal on one host. A member's state only moves forward, so an outdated repair does no harm."""

    number: int
    host: str
    slot: Slot
    state: Literal["joining", "member", "leaving"] = "member"
    is_founder: bool = False

    @property
    def name(self) -> str:
        """Return its name in the journal. The first node has the default name, so a single node can become it."""
        return f"node-{self.number}"

    @property
    def identifier(self) -> str:
        """Return the name of its record and its directory on its host."""
        return self.slot.cluster if self.slot.role == "full" else f"{self.slot.cluster}-{self.number}"


class Placement(msgspec.Struct, frozen=True):
    """Where one journal runs. The clusters of a multi-region cluster share a journal.

    Attributes:
        journal: Its name among its nodes.
        release: The latest release that all its members have run.
        extras: Its gateways and storage nodes. `nodes` has only the members.
        last_extra: The number of the latest of those. It is above those of all members, and is never used again.
        conflict_window_seconds: The node setting, as of the journal's creation. Members with different values would
            disagree on which transactions have committed.
    """

    journal: str
    slots: tuple[Slot, ...]
    nodes: tuple[Node, ...] = ()
    last_number: int = 0
    release: str = ""
    extras: tuple[Node, ...] = ()
    last_extra: int = 1000
    conflict_window_seconds: int = 300

    @property
    def all_nodes(self) -> tuple[Node, ...]:
        """Return the members, gateways and storage nodes."""
        return self.nodes + self.extras

    @property
    def key(self) -> str:
        """Return the name of its row, which `Cluster.placement` refers to."""
        return self.slots[0].cluster


Table = Literal["host", "cluster", "placement", "key"]
Changes = dict[tuple[Table, str], Any]
"""New records by table and name. None deletes one."""
_TYPES: dict[str, type] = {"host": Host, "cluster": Cluster, "placement": Placement, "key": AccessKey}


class Row(NamedTuple):
    """A stored record. The key is TABLE/NAME, and the body is JSON, which is encrypted for an access key."""

    version: int
    key: str
    body: str


class State:
    """This host's copy. The constructor reads it. Failures of the disk raise `sqlite3.Error`.

    Attributes:
        version: 0 until the host has joined.
        deleted: The names of the placements that have been deleted.
        node_counts: The number of nodes by host.
    """

    def __init__(self, directory: Path, fleet_key: bytes) -> None:
        self.version = 0
        self._directory = directory
        self.hosts: dict[str, Host] = {}
        self.clusters: dict[str, Cluster] = {}
        self.placements: dict[str, Placement] = {}
        self.keys: dict[str, AccessKey] = {}
        self.deleted: set[str] = set()
        self.node_counts: Counter[str] = Counter()
        self._tables: dict[str, dict[str, Any]] = dict(
            zip(_TYPES, (self.hosts, self.clusters, self.placements, self.keys), strict=True)
        )
        # The secrets of access keys must not be readable in the system cluster's journal and backups.
        self._cipher = Fernet(base64.urlsafe_b64encode(derive_secret(fleet_key, "access keys")))
        self._thread = ThreadPoolExecutor(1)
        self._file = sqlite3.connect(directory / FILE_NAME, check_same_thread=False)
        self._file.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;"
            "CREATE TABLE IF NOT EXISTS records (version integer, key text PRIMARY KEY, body text);"
            "CREATE INDEX IF NOT EXISTS by_version ON records (version, key)"
        )
        self._remember(self._read(0, "", -1))

    def close(self) -> None:
        """Close the file."""
        self._thread.shutdown()
        self._file.close()

    def encode(self, version: int, changes: Mapping[tuple[Table, str], object]) -> list[Row]:
        """Return the rows of a commit."""
        rows = []
        for (table, name), record in changes.items():
            body = b"" if record is None else msgspec.json.encode(record)
            rows.append(
                Row(version, f"{table}/{name}", (self._cipher.encrypt(body) if table == "key" else body).decode())
            )
        return rows

    async def rows_after(self, version: int, key: str, count_max: int = PAGE_ROWS) -> list[Row]:
        """Return the rows that follow (version, key) in that order. A `count_max` of -1 means all."""
        return await asyncio.wrap_future(self._thread.submit(self._read, version, key, count_max))

    async def apply(self, rows: Sequence[Row]) -> None:
        """Durably apply all rows between this copy's version and a later one, oldest first. Calls must not overlap."""
        generation = rows[-1].version >> GENERATION_SHIFT
        rows = [row for row in rows if row.version >> GENERATION_SHIFT == generation]
        await asyncio.wrap_future(self._thread.submit(self._write, rows, generation))
        if generation != self.version >> GENERATION_SHIFT:  # a recovery has stamped every row that it knew
            for each in (*self._tables.values(), self.node_counts):
                each.clear()
            self.deleted.clear()
        self._remember(rows)

    def _read(self, version: int, key: str, count_max: int) -> list[Row]:
        query = "SELECT * FROM records WHERE (version, key) > (?, ?) ORDER BY version, key LIMIT ?"
        return [Row(*each) for each in self._file.execute(query, (version, key, count_max))]

    def _write(self, rows: Sequence[Row], generation: int) -> None:
        if (earlier := self.version >> GENERATION_SHIFT) not in (0, generation):  # it may know more than the recovery
            with contextlib.closing(sqlite3.connect(self._directory / f"{FILE_NAME}.{earlier}")) as kept:
                self._file.backup(kept)
        with self._file:
            self._file.execute("DELETE FROM records WHERE version < ?", (generation << GENERATION_SHIFT,))
            self._file.executemany("REPLACE INTO records VALUES (?, ?, ?)", rows)

    def _remember(self, rows: Sequence[Row]) -> None:
        for row in rows:
            self.version = row.version
            table, _, name = row.key.partition("/")
            if (records := self._tables.get(table)) is None:
                continue  # a later release has added the table
            if isinstance(old := records.pop(name, None), Placement):
                self.node_counts.subtract(node.host for node in old.all_nodes)
            if row.body:
                body = self._cipher.decrypt(row.body) if table == "key" else row.body
                records[name] = msgspec.json.decode(body, type=_TYPES[table])
                if table == "placement":
                    self.node_counts.update(node.host for node in records[name].all_nodes)
            elif table == "placement":
                self.deleted.add(name)
