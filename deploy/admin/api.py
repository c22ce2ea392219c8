"""What an operator may order a running node to do: change who belongs, hand over the leadership, lend a checkpoint.

    boreal member … --data DIR ──reads DIR/control.json──▶ POST /control/… with the token ──▶ Replica

Only whoever can read the data directory may: the node writes a fresh token there when it starts, in a file for its owner
alone. The HTTP listener has no authentication otherwise, and needs none for what only reads. Changes of members are the
leader's to make (`journal.raft.membership`); any other node answers with the leader's name.

A checkpoint (`deploy.data.checkpoints`) is lent as long as the request lasts, so that nothing is left behind, however he ends who has asked for it.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import msgspec

from journal.errors import BorealError

if TYPE_CHECKING:
    from http.client import HTTPResponse

    from deploy.data.checkpoints import Checkpoints
    from journal.runtime.replica import Replica

FILE = "control.json"
SECONDS_MAX = 15.0
"""A change that is not decided by then is unknown to the operator: look at the status."""

CHECKPOINT_SECONDS_MAX = 300.0
"""What the node may need to write what it has in memory."""


class ControlError(BorealError):
    """The order was refused, or nobody can take it; the message says why."""

    sqlstate = "55000"


class ControlFile(msgspec.Struct):
    """Where the node takes orders, what shows that they are the owner's, and `database_name`."""

    url: str
    token: str
    database: str = ""


class MemberOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Add a learner (with its address), promote it, or remove a member."""

    change: Literal["add", "promote", "remove"]
    name: str
    host: str = ""
    port: int = 0
    witness: bool = False


class LeaderOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Hand the leadership to a member; "": to the best one."""

    name: str = ""


class CheckpointOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Lend a checkpoint. The answer's first line is a `LentCheckpoint`; it is lent until the connection ends."""


class LentCheckpoint(msgspec.Struct):
    """Where it is."""

    path: str


class PositionOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Tell how far the journal is. The files may have it a little later."""


class Position(msgspec.Struct):
    """Of the last event that is applied."""

    position: int


class PictureOrder(msgspec.Struct, forbid_unknown_fields=True):
    """Tell all that helps who helps (`deploy.debug.node_state`)."""


class ControlAnswer(msgspec.Struct):
    """`error` is "" if it was done."""

    error: str = ""


def database_name(cluster: str, identity: int) -> str:
    """What tells a database from others, and from what it was before it was restored: the cluster's name, or the identity of a single node's
    directory."""
    return cluster or f"directory {identity:x}"


class Control:
    """The node's side: where it takes orders, and from whom. `deploy.admin.handlers` carries them out.

    Args:
        cluster: its name; "": a node that has no other members.
        checkpoints: None on a witness, which has no tables.
        picture: what the node says of itself.
    """

    def __init__(
        self,
        replica: Replica,
        directory: Path,
        cluster: str,
        checkpoints: Checkpoints | None,
        picture: Callable[[], msgspec.Struct],
    ) -> None:
        self.replica = replica
        self.cluster = cluster
        self.checkpoints = checkpoints
        self.picture = picture
        self.token = secrets.token_urlsafe(32)
        self.is_closed = False
        self._file = directory / FILE

    def open(self, host: str, port: int) -> None:
        """Say where orders are taken."""
        shown = f"[{host}]" if ":" in host else host
        database = database_name(self.cluster, self.replica.members.identities.own)
        body = msgspec.json.encode(ControlFile(f"http://{shown}:{port}", self.token, database))
        temporary = self._file.with_suffix(".new")
        temporary.unlink(missing_ok=True)
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(body)
        os.replace(temporary, self._file)

    def close(self) -> None:
        """Nobody takes orders any more."""
        self.is_closed = True
        self._file.unlink(missing_ok=True)


def give_order(directory: Path, order: MemberOrder | LeaderOrder) -> None:
    """Have the node that uses a data directory do something; returns when it is done.

    Raises:
        ControlError: it was refused, or there is no node.
    """
    file = read_control_file(directory)
    with _ordered(directory, file, "member" if isinstance(order, MemberOrder) else "leader", order, SECONDS_MAX + 5):
        pass


@contextmanager
def borrow_checkpoint(directory: Path) -> Iterator[Path]:
    """Have the node that uses a data directory lend a checkpoint of its tables.

    Raises:
        ControlError: it was refused, or there is no node.
    """
    file = read_control_file(directory)
    with _ordered(directory, file, "checkpoint", CheckpointOrder(), CHECKPOINT_SECONDS_MAX) as response:
        yield Path(msgspec.json.decode(response.readline(), type=LentCheckpoint).path)


def ask_position(directory: Path) -> int:
    """How far the journal of the node is that uses a data directory. Raises ControlError where there is none."""
    file = read_control_file(directory)
    with _ordered(directory, file, "position", PositionOrder(), SECONDS_MAX) as response:
        return msgspec.json.decode(response.read(), type=Position).position


def ask_picture(directory: Path) -> bytes:
    """What the node says of itself that uses a data directory. Raises ControlError where there is none."""
    file = read_control_file(directory)
    with _ordered(directory, file, "picture", PictureOrder(), SECONDS_MAX) as response:
        return response.read()


def read_control_file(directory: Path) -> ControlFile:
    """Of a running node. Raises ControlError where there is none."""
    try:
        return msgspec.json.decode((directory / FILE).read_bytes(), type=ControlFile)
    except (OSError, msgspec.MsgspecError) as error:
        raise ControlError(f"no node takes orders in {directory}: {error}") from error


@contextmanager
def _ordered(
    directory: Path, file: ControlFile, path: str, order: msgspec.Struct, seconds_max: float
) -> Iterator[HTTPResponse]:
    """The answer to an order."""
    # Nodes import this module to take orders, not to give them.
    import urllib.error
    import urllib.request

    request = urllib.request.Request(
        f"{file.url}/control/{path}",
        msgspec.json.encode(order),
        {"Authorization": f"Bearer {file.token}", "Content-Type": "application/json"},
    )
    try:
        response = urllib.request.urlopen(request, timeout=seconds_max)
    except urllib.error.HTTPError as error:
        with error:
            body = error.read()
        try:
            reason = msgspec.json.decode(body, type=ControlAnswer).error
        except msgspec.MsgspecError:
            reason = f"{error.code} {error.reason}"
        raise ControlError(reason) from error
    except (OSError, ValueError) as error:
        raise ControlError(f"the node of {directory} does not answer: {error}") from error
    with response:
        yield response
