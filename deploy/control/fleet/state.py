"""The control state of a fleet, and the copy of it that every host keeps on its disk.

The state is a set of rows. Each commit has the next version, and stamps it on the rows that it changes. A deleted row
stays with an empty body, so that a host can tell a deletion from a row that it has never heard of. A copy always equals
the state as of some commit, so a host can catch up from any other host.

A system cluster that has run from old disk images uses versions a second time. Each commit therefore also writes a
digest of all other rows, which shows whether later rows continue a given copy.
"""

from __future__ import annotations

import contextlib
import hashlib
import sqlite3
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple

import msgspec

from deploy.control import machine
from deploy.control.fleet import host_keys
from deploy.control.service.clusters import SYSTEM, Cluster, RangeSource, Role
from deploy.control.service.fleet_keys import FleetKeys, key_id
from deploy.control.service.settings import FLEET_KEY_NAME
from deploy.control.service.tables import Changes as Changes
from deploy.control.service.tables import Table, TableCache
from deploy.server.config import ConfigError
from frontend.wire.auth.access_keys import AccessKey
from journal.durable_files import replace_file

FILE_NAME = "fleet.db"
GENERATION_SHIFT = 30
"""The bits of a version above these are the Unix time at which the system cluster was founded or recovered."""
MEMBERS = 3
"""The number of voters of a replicated journal."""
PAGE_ROWS = 100
DIGEST_KEY = "digest/"
_SET_ASIDE_PREFIX = f"{FILE_NAME}.set-aside-"


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """One `boreal serve`. Most fields repeat its settings.

    Attributes:
        name: Random, and stored in its directory, so that a host that has lost its disk returns as another one.
        is_draining: An operator has asked for its nodes to be moved away.
        has_backup_keys: It can read backups that are encrypted to an account's key, which release 0.2.0 cannot.
        has_restore_key: Its `restore_public_key` is set. Release 0.2.0 does not say.
        first_address: The address and port that it had before its first move, or None if it has never moved.
        moved_at: The Unix time of its latest move, or 0. Of two copies of its directory, the later one runs (`moves`).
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
    client_host: str = ""
    pg_port: int = 0
    backup_target: str = ""
    has_backup_keys: bool = False
    has_restore_key: bool = False
    first_address: tuple[str, int] | None = None
    moved_at: int = 0

    @property
    def member_address(self) -> tuple[str, int]:
        """Return the address and port that journals store for its nodes. They never change."""
        return self.first_address or (self.address, self.port)


class Slot(msgspec.Struct, frozen=True):
    """A member that a journal must have, and the cluster whose settings it uses. An empty region means any."""

    region: str
    role: Role
    cluster: str


class Node(msgspec.Struct, frozen=True):
    """A node of a journal on one host. A member's state only moves forward, so an outdated repair does no harm.

    Attributes:
        is_standby: It is a full member without a vote. Raft decides that, and this follows within seconds (`takeover`).
        has_tables: False for a member of a full slot that has been told to give them up (`conversion`).
        is_secondary: It is a gateway that reads the files of the member on its host, and needs no storage node.
    """

    number: int
    host: str
    slot: Slot
    state: Literal["joining", "member", "leaving"] = "member"
    is_founder: bool = False
    is_standby: bool = False
    has_tables: bool = True
    is_secondary: bool = False

    @property
    def label(self) -> str:
        """Return its role as operators see it."""
        if self.is_standby:
            return "standby"
        return "journal" if self.slot.role == "full" and not self.has_tables else self.slot.role

    @property
    def runs_sql(self) -> bool:
        """Check whether it can serve clients."""
        return self.slot.role == "gateway" or (self.slot.role == "full" and self.has_tables)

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
        journal: Its name among its nodes and in the backup target. After a restore it is KEY-SUFFIX.
        slots: `MEMBERS` of them, or one until the fleet has the zones for more (`placement.plan`).
        release: The latest release that all its members have run.
        extras: Its gateways and storage nodes. `nodes` has only the members.
        last_extra: The number of the latest of those. It is above those of all members, and is never used again.
        conflict_window_seconds: The node setting, as of the journal's creation. Members with different values would
            disagree on which transactions have committed.
        layout: Whether its full members have the tables, are giving them up, or have none (`conversion`).
        source: What the founders among its storage nodes restore (`ranged_clones`).
        has_directory: Its single node has had a directory, so a host that lacks that must not create an empty one.
        is_recovered: The journal replaces one that has lost its majority, and serves before it is replicated.
        survivor_position: If its founder continues the files of a member of that journal, the position that they have.
    """

    journal: str
    slots: tuple[Slot, ...]
    nodes: tuple[Node, ...] = ()
    last_number: int = 0
    release: str = ""
    extras: tuple[Node, ...] = ()
    last_extra: int = 1000
    conflict_window_seconds: int = 300
    layout: Literal["full", "converting", "ranged"] = "full"
    source: RangeSource | None = None
    has_directory: bool = False
    is_recovered: bool = False
    survivor_position: int | None = None

    @property
    def lacks_redundancy(self) -> bool:
        """Check whether it has yet to get its voters back after a recovery."""
        return self.is_recovered and len(self.voters) < len(self.slots)

    @property
    def all_nodes(self) -> tuple[Node, ...]:
        """Return the members, gateways and storage nodes."""
        return self.nodes + self.extras

    @property
    def key(self) -> str:
        """Return the name of its row, which `Cluster.placement` refers to."""
        return self.slots[0].cluster

    @property
    def is_single(self) -> bool:
        """Check whether it has never had a second node, so that it runs as a single node, which needs no address."""
        return len(self.slots) == self.last_number == 1 and self.journal == self.key

    @property
    def voters(self) -> list[Node]:
        """Return the members that neither join nor leave, without the standbys."""
        return [node for node in self.nodes if node.state == "member" and not node.is_standby]

    @property
    def standby_slots(self) -> list[Slot]:
        """Return the slots that are alone behind an endpoint, and so get a standby if there is a host for it."""
        if len(self.slots) < MEMBERS:
            return []  # A standby could not take the vote of a lost sole voter.
        return [slot for slot in self.slots if slot.role == "full" and self.slots.count(slot) == 1]

    def slots_of(self, role: Role) -> list[Slot]:
        """Return the slot that nodes with this role have in each region that stores rows."""
        return [Slot(each.region, role, each.cluster) for each in dict.fromkeys(self.slots) if each.role == "full"]

    def local_member(self, gateway: Node) -> Node | None:
        """Return the member whose files a secondary gateway reads. Return None if that is gone, or for other nodes."""
        found = [each for each in self.nodes if (each.host, each.identifier) == (gateway.host, gateway.slot.cluster)]
        return next((each for each in found if each.has_tables and gateway.is_secondary), None)

    def siblings(self, node: Node) -> list[Node]:
        """Return the other nodes with which a node shares one vote."""
        nodes = self.nodes if node.slot in self.standby_slots else ()
        return [each for each in nodes if each.slot == node.slot and each.number != node.number]


class Admission(msgspec.Struct, frozen=True):
    """A host's right to connect. It outlasts the `Host` record of one that has only been silent.

    Attributes:
        removed_under: Empty, or the ID of the fleet's key at the time when the host lost that right.
        is_fenced: A recovery has removed it, so it must never serve again (`fencing`).
    """

    certificate: bytes = b""
    address: str = ""
    removed_under: str = ""
    is_fenced: bool = False


class Rotation(msgspec.Struct, frozen=True):
    """The latest rotation of the fleet's key.

    Attributes:
        current, signing, trusted: The IDs of the keys with these roles in `FleetKeys`.
        access_keys: The IDs of those that were valid when it started.
        sender, encrypted: A certificate, and fleet.key under its `HostKey.cipher` with each host, by fingerprint.
    """

    stage: Literal["starting", "overlap", "finishing", "finished"]
    current: str
    signing: str
    trusted: tuple[str, ...]
    access_keys: tuple[str, ...]
    sender: bytes
    encrypted: dict[str, bytes]


def _with_roles(keys: FleetKeys, rotation: Rotation | None) -> FleetKeys:
    if rotation is None:
        return FleetKeys(keys.all, keys.all[0], keys.all[0], keys.all[:1])
    if rotation.current not in (by_id := {key_id(key): key for key in keys.all}):
        refusal = ConfigError(f"this {FLEET_KEY_NAME} is from before the latest `boreal fleet rotate`")
        refusal.next_step = "Use a copy of the file that was made after that rotation."
        raise refusal
    trusted = tuple([by_id[each] for each in rotation.trusted])
    return FleetKeys(keys.all, by_id[rotation.current], by_id[rotation.signing], trusted)


ADMISSIONS, _ROTATIONS = Table("admission", Admission), Table("rotation", Rotation)
ROTATION_KEY = _ROTATIONS.name, ""
_TYPES: dict[str, type] = {"host": Host, "cluster": Cluster, "placement": Placement, "key": AccessKey}


class Row(NamedTuple):
    """A stored record. The key is TABLE/NAME, and the body is JSON, which is encrypted for an access key."""

    version: int
    key: str
    body: str


class Digest:
    """A 64-bit hash (`value`) of a set of rows, in which a later row replaces one with the same key."""

    def __init__(self, rows: Sequence[Row] = ()) -> None:
        self.value = 0
        self._hashes: dict[str, int] = {}
        self.add(rows)

    def __contains__(self, key: str) -> bool:
        return key in self._hashes

    def add(self, rows: Sequence[Row]) -> None:
        """Add rows, oldest first."""
        self.value = self.value_with(rows)
        self._hashes |= _hashes(rows)

    def value_with(self, rows: Sequence[Row]) -> int:
        """Return the value that `add` would give."""
        value = self.value
        for key, new in _hashes(rows).items():
            value ^= self._hashes.get(key, 0) ^ new
        return value


def _hashes(rows: Sequence[Row]) -> dict[str, int]:
    hashed = [row for row in rows if row.key != DIGEST_KEY]
    return {row.key: int.from_bytes(hashlib.sha256("\0".join(map(str, row)).encode()).digest()[:8]) for row in hashed}


class State:
    """This host's copy. The constructor reads it. Failures of the disk raise `sqlite3.Error`.

    Attributes:
        version: 0 until the host has joined.
        deleted: The names of the placements that have been deleted.
        node_counts: The number of nodes by host.
        fleet_keys: They keep the secrets of access keys out of the system cluster's journal and backups.
        read: Returns the records of any further `Table`.
    """

    def __init__(self, directory: Path, fleet_keys: FleetKeys) -> None:
        self.version = 0
        self.digest = Digest()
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
        self._others = TableCache()
        self.read = self._others.read
        self.fleet_keys = self._stored_keys = fleet_keys
        self._thread = machine.thread_pool(1)
        self._file = sqlite3.connect(directory / FILE_NAME, check_same_thread=False)
        self._file.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;"
            "CREATE TABLE IF NOT EXISTS records (version integer, key text PRIMARY KEY, body text);"
            "CREATE INDEX IF NOT EXISTS by_version ON records (version, key)"
        )
        self._remember(self._read(0, "", -1))

    @property
    def rotation(self) -> Rotation | None:
        """Return the latest rotation, or None if the fleet still has its first key."""
        return self.read(_ROTATIONS).get(ROTATION_KEY[1])

    @property
    def is_alone(self) -> bool:
        """Check whether no second host has ever joined. Such a fleet has no system cluster, so this file decides."""
        return bool(self.version) and SYSTEM not in self.placements

    @property
    def member_count(self) -> int:
        """Return how many members a new single-region cluster needs: one, until the system cluster has three."""
        return len(self.placements[SYSTEM].slots) if SYSTEM in self.placements else 1

    def close(self) -> None:
        """Close the file."""
        self._thread.shutdown()
        self._file.close()

    def encode(self, version: int, changes: Changes) -> list[Row]:
        """Return the rows of a commit."""
        rows, cipher = [], _with_roles(self.fleet_keys, changes.get(ROTATION_KEY, self.rotation)).cipher()
        for (table, name), record in changes.items():
            body = b"" if record is None else msgspec.json.encode(record)
            rows.append(Row(version, f"{table}/{name}", (cipher.encrypt(body) if table == "key" else body).decode()))
        return rows

    async def rows_after(self, version: int, key: str, count_max: int = PAGE_ROWS) -> list[Row]:
        """Return the rows that follow (version, key) in that order. A `count_max` of -1 means all."""
        return await machine.in_thread(self._thread, self._read, version, key, count_max)

    def is_continued_by(self, rows: Sequence[Row]) -> bool:
        """Check whether the argument of `apply` comes from a state that once equaled this copy, or from a recovery."""
        version = rows[-1].version
        stated = [row.body for row in rows if (row.version, row.key) == (version, DIGEST_KEY)]
        return not (stated and self.has_generation_of(version)) or stated[0] == str(self.digest.value_with(rows))

    def has_generation_of(self, version: int) -> bool:
        """Check whether a version is from the same system cluster as this copy."""
        return version >> GENERATION_SHIFT == self.version >> GENERATION_SHIFT

    async def set_aside(self, rows: Sequence[Row]) -> Path:
        """Move this copy to another file, which is returned, and replace it with the rows of a whole state."""
        kept = self._directory / f"{_SET_ASIDE_PREFIX}{self.digest.value:016x}"
        await self._replace(rows, kept)
        return kept

    def all_set_aside(self) -> list[Path]:
        """Return the files of `set_aside` that no operator has removed yet."""
        return sorted(self._directory.glob(_SET_ASIDE_PREFIX + "?" * 16))

    async def apply(self, rows: Sequence[Row]) -> None:
        """Durably apply all rows between this copy's version and a later one, oldest first. Calls must not overlap."""
        generation = rows[-1].version >> GENERATION_SHIFT
        rows = [row for row in rows if row.version >> GENERATION_SHIFT == generation]
        if (earlier := self.version >> GENERATION_SHIFT) in (0, generation):
            await machine.in_thread(self._thread, self._write, rows, None)
            self._remember(rows)
        else:  # a recovery has stamped every row that it knew, but this copy may know more
            await self._replace(rows, self._directory / f"{FILE_NAME}.{earlier}")

    async def _replace(self, rows: Sequence[Row], kept: Path) -> None:
        await machine.in_thread(self._thread, self._write, rows, kept)
        for each in (*self._tables.values(), self.node_counts):
            each.clear()
        self.deleted.clear()
        self._others.clear()
        self.digest = Digest()
        self._remember(rows)

    def _read(self, version: int, key: str, count_max: int) -> list[Row]:
        query = "SELECT * FROM records WHERE (version, key) > (?, ?) ORDER BY version, key LIMIT ?"
        return [Row(*each) for each in self._file.execute(query, (version, key, count_max))]

    def _write(self, rows: Sequence[Row], kept: Path | None) -> None:
        """Store rows. If `kept` is given, first move all present rows to that file."""
        if (keys := self._keys_with(rows, None if kept else self.rotation)) != self._stored_keys:
            if (file := self._directory / FLEET_KEY_NAME).exists():  # a fleet that is being founded gets it last
                replace_file(file, keys.text().encode())
            self._stored_keys = keys
        with self._file:
            if kept is not None:
                with contextlib.closing(sqlite3.connect(kept)) as copy:
                    self._file.backup(copy)
                self._file.execute("DELETE FROM records")
            self._file.executemany("REPLACE INTO records VALUES (?, ?, ?)", rows)

    def _keys_with(self, rows: Sequence[Row], rotation: Rotation | None) -> FleetKeys:
        """Return the keys once these rows follow a state with this rotation. Raise ConfigError if one is missing."""
        keys, wanted = self.fleet_keys, "/".join(ROTATION_KEY)
        for row in rows:
            if row.key == wanted:
                rotation = msgspec.json.decode(row.body, type=Rotation)
        is_new = rotation is not None and rotation.current not in map(key_id, keys.all)
        if rotation is not None and is_new and (self._directory / host_keys.FILE_NAME).exists():
            own = host_keys.HostKey.read(self._directory)
            if encrypted := rotation.encrypted.get(host_keys.fingerprint(own.certificate)):
                keys = keys.including(FleetKeys.parse(own.cipher(rotation.sender).decrypt(encrypted).decode()).all)
        return _with_roles(keys, rotation)

    def _remember(self, rows: Sequence[Row]) -> None:
        self.fleet_keys = self._keys_with(rows, self.rotation)
        cipher = self.fleet_keys.cipher()
        self.digest.add(rows)
        for row in rows:
            self.version = row.version
            table, _, name = row.key.partition("/")
            if (records := self._tables.get(table)) is None:
                self._others.put(table, name, row.body)
                continue
            if isinstance(old := records.pop(name, None), Placement):
                self.node_counts.subtract(node.host for node in old.all_nodes)
            if row.body:
                body = cipher.decrypt(row.body) if table == "key" else row.body
                records[name] = msgspec.json.decode(body, type=_TYPES[table])
                if table == "placement":
                    self.node_counts.update(node.host for node in records[name].all_nodes)
            elif table == "placement":
                self.deleted.add(name)
