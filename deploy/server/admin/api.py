"""The admin API of a running node: membership changes, leadership transfer, checkpoints and diagnostics.

    boreal data scrub … --data DIR  ──reads DIR/control.json──▶ POST /control/… with the token ──▶ Replica

Only users who can read the data directory may send admin requests: at startup the node writes a fresh token there, in a
file readable only by its owner. Membership changes must be made on the leader (`journal.raft.membership`). Any other
node responds with the leader's name.

A checkpoint (`deploy.server.data.checkpoints`) exists only as long as the request for it stays open, so nothing is left
behind however the requesting process exits.

A cluster of `boreal serve` takes admin requests on a Unix socket, and only while it is awake (`keep_awake`).
"""

from __future__ import annotations

import io
import os
import secrets
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal
from urllib.parse import urlsplit

import msgspec

from deploy.server import confinement
from deploy.server.data.scrub import Place, PlaceStatus, Scrubber
from journal import system
from journal.configuration import Peer
from journal.errors import BorealError
from journal.event import Write
from journal.log.timelines import Timelines

if TYPE_CHECKING:
    from deploy.server.data.checkpoints import Checkpoints
    from deploy.server.data.retention import Retention
    from journal.event import ChainEnd
    from journal.runtime.replica import Replica
    from storage.ranges.placer import Placer

FILE = "control.json"
SOCKET_NAME = "admin.sock"
SERVICE_SOCKET_NAME = "service.sock"
SECONDS_MAX = 15.0
"""Timeout for an admin request. After it the outcome is unknown, and the operator must check the status."""

CHECKPOINT_SECONDS_MAX = 300.0
"""Timeout for a checkpoint request, which must wait for the node to flush its in-memory data."""

FILE_BYTES_MAX = 64 << 10
UNTRUSTED_BYTES_MAX = 16 << 20
"""Limit on a response that the service reads from an isolated cluster."""


class ControlError(BorealError):
    """An admin request was rejected, or no node is running to accept it. The message gives the reason."""

    sqlstate = "55000"
    next_step = ""


class NodeStateError(ControlError):
    """A node does not answer admin requests, or cannot change the membership or the leader at present."""

    next_step = "Check the state of the node and the name of its leader with `boreal status`."


class NoNode(ControlError):
    """No node is running in the data directory that a command uses."""

    def __init__(self, directory: Path) -> None:
        super().__init__(f"no node is running in {directory}")


class ControlFile(msgspec.Struct):
    """The contents of control.json, through which local commands find a running node.

    Attributes:
        url, token: The admin API's URL or the path of its Unix socket, and its bearer token.
        database: The cluster name or, for a single node, a name derived from the identity of its data directory.
        pg_host, pg_port: Where `boreal sql` connects. The host is the directory of the Unix socket, if there is one.
            The port is 0 on a node that runs no SQL or is starting.
        is_partial: Whether the node's checkpoints have only the system keys.
    """

    url: str
    token: str
    database: str = ""
    pg_host: str = ""
    pg_port: int = 0
    is_partial: bool = False


MemberChange = Literal["add", "confirm", "promote", "demote", "remove"]


class MemberOrder(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Request to add a learner (with its address), promote a learner, demote a voter, or remove a member.

    With `is_repeatable`, a change that is already committed succeeds, and a leader that is to be removed steps down.
    A voter is demoted only while its `successor` votes. `confirm` changes nothing: it succeeds if it is repeatable and
    the member has caught up.
    """

    change: MemberChange
    name: str
    host: str = ""
    port: int = 0
    witness: bool = False
    is_repeatable: bool = False
    successor: str = ""


class LeaderOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Request to transfer leadership to the named member, or to the most suitable one if the name is empty."""

    name: str = ""


class DrainOrder(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Request to start or stop moving all replicas off a storage node, or to forget one that `is_gone` for good."""

    name: str
    is_draining: bool = True
    is_gone: bool = False


class CheckpointOrder(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Request for a checkpoint, which is a consistent copy of the storage view's files.

    The first line of the response is a `LentCheckpoint` with its directory. The checkpoint is kept until the connection
    closes. With `oldest`, the node lends its base snapshot instead (`deploy.server.data.retention.Retention.pause`).
    """

    oldest: bool = False


class RetentionOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Request to change the age at which events are removed from the journal, until the node stops."""

    age_us: Annotated[int, msgspec.Meta(ge=1)]


class ScrubOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Request to begin reading these places, and for the `PlaceStatus` of all. Without places, only for the latter."""

    places: tuple[Place, ...] = ()


class Containment(msgspec.Struct):
    """Response that tells whether the cluster has committed a history. None if the member no longer retains its end."""

    is_contained: bool | None


class LentCheckpoint(msgspec.Struct):
    """Response with the directory of a checkpoint."""

    path: str


class BranchPoint(LentCheckpoint):
    """Response with a checkpoint that has every acknowledged commit, and the state of the journal at that checkpoint.

    Attributes:
        position, commit_ts, hash, lsn: Those of the end of the last event. The LSN is without the timeline's offset.
        writes: What a branch must commit first, to forget the source's storage nodes.
    """

    position: int
    commit_ts: int
    hash: bytes
    lsn: int
    timelines: Timelines
    writes: list[Write]


class Inquiry(msgspec.Struct, forbid_unknown_fields=True):
    """A request without parameters: for the node's position, its state, or the locations of the ranges."""


class Position(msgspec.Struct):
    """The journal's current position. The event log files may reach it slightly later.

    Attributes:
        lost_through: The position up to which the event log has damage that could not be repaired, or 0.
    """

    position: int
    lost_through: int = 0


class RangeLocation(msgspec.Struct):
    """The keys from `low` up to `high`, and the storage nodes that serve them.

    Attributes:
        near_count: How many of the replicas, which come first, are in the member's region.
    """

    low: bytes
    high: bytes
    replicas: list[Peer]
    near_count: int = 0


class RangeLocations(msgspec.Struct):
    """Response with the ranges, and with the member's identity, under which a local process may copy them.

    Attributes:
        tls_files: The paths of the CA certificate, the certificate and the key, or None if the cluster uses plain TCP.
    """

    cluster: str
    name: str
    region: str
    tls_files: tuple[str, str, str] | None
    ranges: list[RangeLocation]


class ErasureOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Request to erase the history before a timestamp (µs), and for the `ErasureStatus`. 0 requests only the latter.

    "now" is later than every acknowledged commit, however the members' clocks differ.
    """

    before_us: Annotated[int, msgspec.Meta(ge=0)] | Literal["now"] = 0
    expires_slots: bool = False


class NodeErasure(msgspec.Struct):
    """How far one node is with the erasure.

    Attributes:
        state: `left` if the node has left the cluster without finishing, and `silent` if it has reported nothing.
        detail: What a working node does or waits for.
    """

    name: str
    state: Literal["finished", "working", "silent", "left"]
    detail: str = ""


class ErasureStatus(msgspec.Struct):
    """Response with the state of the latest erasure.

    Attributes:
        before_us: The latest timestamp that has been requested, or 0 if none has.
        finished_us: When the last member or storage node finished.
        journal_begins: The first position in the journal of the member that answers.
        slots, backups: The slots and webhooks that need older events, and the targets that members have backed up to.
        remarks: Current data that may still have old values, one sentence each.
        branches: The branches and copies that were made from the members, as `MEMBER:PATH`.
    """

    before_us: int
    finished_us: int
    journal_begins: int
    nodes: list[NodeErasure]
    slots: list[str]
    backups: list[str]
    remarks: list[str]
    branches: list[str] = []


class ControlAnswer(msgspec.Struct):
    """Response to an admin request. `error` is empty on success."""

    error: str = ""


def database_name(cluster: str, identity: int) -> str:
    """Return a name that distinguishes this database from others, including the one it was restored from.

    This is the cluster name or, for a single node, the identity of its data directory.
    """
    return cluster or f"directory {identity:x}"


@dataclass(eq=False)
class Control:
    """Server-side state of the admin API: its token and the control file. `handlers.py` has the handlers.

    Args:
        replica, retention: None on a gateway or a storage node, which are not members.
        cluster: The cluster name, or "" for a single node.
        checkpoints: None on a node that is not a member with a storage view.
        position: Callback that returns the position of the last event that the node has received.
        picture: Callback that returns the node's diagnostic state.
        workload: Callback that describes the node's sessions and statements.
        ranges: Callback that returns where the ranges are. None on a node that is not a member.
    """

    replica: Replica | None
    directory: Path
    cluster: str
    checkpoints: Checkpoints | None
    retention: Retention | None
    position: Callable[[], int]
    picture: Callable[[], Awaitable[msgspec.Struct]]
    ranges: Callable[[], RangeLocations] | None = None
    placer: Placer | None = None
    scrubber: Scrubber | None = None
    erasure: Callable[[ErasureOrder], Awaitable[ErasureStatus]] | None = None
    workload: Callable[[], str] = lambda: "this node runs no SQL"
    token: str = field(default_factory=lambda: secrets.token_urlsafe(32), repr=False)
    is_closed: bool = False

    def open(self, url: str, pg_host: str = "", pg_port: int = 0) -> None:
        """Write the control file, which publishes the node's addresses and the admin API's token."""
        database = database_name(self.cluster, self.replica.members.identities.own if self.replica is not None else 0)
        is_partial = self.checkpoints is not None and self.checkpoints.is_partial
        body = msgspec.json.encode(ControlFile(url, self.token, database, pg_host, pg_port, is_partial))
        temporary = (self.directory / FILE).with_suffix(".new")
        temporary.unlink(missing_ok=True)
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(body)
        os.replace(temporary, self.directory / FILE)

    def close(self) -> None:
        """Mark the admin API as closed and remove the control file."""
        self.is_closed = True
        (self.directory / FILE).unlink(missing_ok=True)


@contextmanager
def keep_awake(directory: Path) -> Iterator[None]:
    """Wake the cluster whose data directory is SERVICE/clusters/ID/data, and keep it running until the context exits.

    Do nothing for any other directory, or if the service is not running.

    Raises:
        ControlError: The service could not wake the cluster.
    """
    cluster = Path(os.path.realpath(directory)).parent
    service = cluster.parent.parent
    with socket.socket(socket.AF_UNIX) as connection, ExitStack() as held:
        if confinement.current:
            try:
                with suppress(ConnectionError):  # the service is not running
                    held.enter_context(confinement.calling("keep_awake", seconds_max=CHECKPOINT_SECONDS_MAX))
            except OSError as refusal:
                raise ControlError(str(refusal)) from refusal
        elif system.IS_LINUX and cluster.parent.name == "clusters" and (service / SERVICE_SOCKET_NAME).exists():
            with system.short_path(service / SERVICE_SOCKET_NAME) as path:
                is_running = not connection.connect_ex(path)
            if is_running and not cluster.exists():
                error = ControlError(f"{service} has no files of a cluster {cluster.name}")
                error.next_step = "Check the ID. In a fleet, `boreal status ID` shows the cluster's hosts."
                raise error
            if is_running:
                connection.settimeout(CHECKPOINT_SECONDS_MAX)
                connection.sendall(os.fsencode(cluster.name) + b"\n")
                with connection.makefile() as reader:
                    answer = reader.readline()
                if answer != "\n":
                    error = ControlError(f"could not wake cluster {cluster.name}: {answer.strip() or 'no answer'}")
                    error.next_step = "Check the log of `boreal serve`."
                    raise error
        yield


def send_admin_request(directory: Path, order: MemberOrder | LeaderOrder | RetentionOrder | DrainOrder) -> None:
    """Send an admin request to the node running in `directory` and wait for it to complete.

    Raises:
        ControlError: The request was rejected, or no node is running.
    """
    path = {MemberOrder: "member", LeaderOrder: "leader", RetentionOrder: "retention", DrainOrder: "drain"}[type(order)]
    with _post(directory, path, order, SECONDS_MAX + 5):
        pass


@contextmanager
def borrow_checkpoint(directory: Path, *, oldest: bool = False) -> Iterator[Path]:
    """Yield the path of a checkpoint from the node running in `directory`, valid until the context exits.

    With `oldest`, yield the path of the node's base snapshot, which exists once events have been removed from the
    journal. The node removes no further events until the context exits.

    Raises:
        ControlError: The request was rejected, or no node is running.
    """
    with _post(directory, "checkpoint", CheckpointOrder(oldest), CHECKPOINT_SECONDS_MAX) as response:
        yield Path(msgspec.json.decode(response.readline(), type=LentCheckpoint).path)


@contextmanager
def borrow_branch_point(directory: Path) -> Iterator[BranchPoint]:
    """Yield a `BranchPoint` of the member running in `directory`, whose checkpoint is valid until the context exits.

    Raises:
        ControlError: No member with tables is running, or it has no quorum.
    """
    with _post(directory, "branch", Inquiry(), CHECKPOINT_SECONDS_MAX) as response:
        yield msgspec.json.decode(response.readline(), type=BranchPoint)


def await_commits(directory: Path) -> None:
    """Wait until the member running in `directory` has every acknowledged commit. Raises ControlError."""
    with _post(directory, "barrier", Inquiry(), CHECKPOINT_SECONDS_MAX):
        pass


def commit_nothing(directory: Path) -> None:
    """Make the member running in `directory` commit an event without writes. Raises ControlError."""
    with _post(directory, "commit", Inquiry(), SECONDS_MAX):
        pass


def fetch_position(directory: Path) -> int:
    """Return the journal position of the node running in `directory`. Raise ControlError if there is none."""
    return fetch_journal_state(directory).position


def fetch_journal_state(directory: Path) -> Position:
    """Return `fetch_position` together with what the journal has lost. Raises ControlError."""
    with _post(directory, "position", Inquiry(), SECONDS_MAX) as response:
        return msgspec.json.decode(response.read(), type=Position)


def fetch_range_locations(directory: Path) -> RangeLocations:
    """Return the ranges according to the member running in `directory`. Raise ControlError if there is none."""
    with _post(directory, "ranges", Inquiry(), SECONDS_MAX) as response:
        return msgspec.json.decode(response.read(), type=RangeLocations)


def send_erasure_request(directory: Path, order: ErasureOrder) -> ErasureStatus:
    """Send the request to the member running in `directory`. Raise ControlError if it is rejected, or there is none."""
    with _post(directory, "erasure", order, SECONDS_MAX + 5) as response:
        return msgspec.json.decode(response.read(), type=ErasureStatus)


def send_scrub_request(directory: Path, order: ScrubOrder) -> list[PlaceStatus]:
    """Send the request to the node running in `directory`. Raise ControlError if there is none."""
    with _post(directory, "scrub", order, SECONDS_MAX) as response:
        return msgspec.json.decode(response.read(), type=list[PlaceStatus])


def fetch_containment(directory: Path, end: ChainEnd) -> Containment:
    """Ask the member running in `directory` for the history that ends at `end`. Raise ControlError without a quorum."""
    with _post(directory, "contains", end, SECONDS_MAX) as response:
        return msgspec.json.decode(response.read(), type=Containment)


def fetch_node_state(directory: Path) -> bytes:
    """Return the diagnostic state, as JSON, of the node running in `directory`.

    Raise ControlError if no node is running there.
    """
    with _post(directory, "picture", Inquiry(), SECONDS_MAX) as response:
        return response.read()


def fetch_workload(directory: Path) -> bytes:
    """Return `describe_workload` of the node running in `directory`. Raise ControlError if there is none."""
    with _post(directory, "workload", Inquiry(), SECONDS_MAX) as response:
        return response.read()


def read_control_file(directory: Path) -> ControlFile:
    """Read the control file of a running node. Raise ControlError if it is missing or unreadable."""
    try:
        # An isolated cluster may have put a link, a pipe or a huge file there.
        with open(directory / FILE, "rb", opener=lambda path, _: os.open(path, os.O_NOFOLLOW | os.O_NONBLOCK)) as file:
            return msgspec.json.decode(file.read(FILE_BYTES_MAX) or b"", type=ControlFile)
    except FileNotFoundError, NotADirectoryError:
        raise NoNode(directory) from None
    except (OSError, ValueError, RecursionError) as error:
        raise NodeStateError(f"could not read {directory / FILE}: {error}") from error


def _connect_to_account(directory: Path, user_id: int, seconds_max: float, stack: ExitStack) -> socket.socket:
    """Connect to an isolated cluster, which must not redirect the request to another user or delay it without end."""
    connection = stack.enter_context(socket.socket(socket.AF_UNIX))
    connection.settimeout(seconds_max)
    with system.short_path(directory / SOCKET_NAME) as path:
        connection.connect(path)
    if system.user_of(connection) != user_id:
        raise PermissionError(f"{SOCKET_NAME} belongs to another user")
    deadline = threading.Timer(seconds_max, connection.shutdown, [socket.SHUT_RDWR])
    deadline.start()
    stack.callback(deadline.cancel)
    return stack.enter_context(connection.dup())


@contextmanager
def _post(directory: Path, path: str, order: msgspec.Struct, seconds_max: float) -> Iterator[io.BufferedIOBase]:
    """Send an admin request and yield the body of the response. Raise ControlError if the request fails."""
    # Imported lazily: nodes load this module only to receive requests.
    from http.client import HTTPConnection, HTTPException

    file = read_control_file(directory)
    headers = {"Authorization": f"Bearer {file.token}", "Content-Type": "application/json"}
    account = None if confinement.current else confinement.user_of_cluster(directory.parent)
    is_unix = account is not None or file.url.startswith("/")
    with ExitStack() as stack:
        try:
            connection = HTTPConnection("localhost" if is_unix else urlsplit(file.url).netloc, timeout=seconds_max)
            stack.callback(connection.close)
            if account is not None:
                connection.sock = _connect_to_account(directory, account, seconds_max, stack)
            elif is_unix:
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(seconds_max)
                connection.sock.connect(file.url)
            connection.request("POST", f"/control/{path}", msgspec.json.encode(order), headers)
            response = stack.enter_context(connection.getresponse())
            if account is not None and response.chunked:  # http.client reads a chunk of negative size without limit
                raise ValueError("its response has no length")
            body = response if account is None else io.BytesIO(response.read(UNTRUSTED_BYTES_MAX))
        except (OSError, ValueError, HTTPException) as error:
            raise NodeStateError(f"the node in {directory} does not respond: {error}") from error
        if response.status != 200:
            try:
                reason = msgspec.json.decode(body.read(), type=ControlAnswer).error
            except ValueError, RecursionError:
                reason = f"{response.status} {response.reason}"
            raise (NodeStateError if isinstance(order, MemberOrder | LeaderOrder) else ControlError)(reason)
        yield body
