"""The operator's requests. Commands send them with `deploy.tools.cli.fleet_admin`.

To add one, declare its `Kind` here with `reads`, `changes` or `grants`, and register its handler with `Links.serve`.
The API then has it (`operator_api`). On a host, `ask` reaches the same handler on the fleet port, with the host's key.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple

import msgspec

from deploy.control.fleet.host_keys import HostKey
from deploy.control.fleet.identity import read_host
from deploy.control.fleet.links import Body, Result, Unavailable, call_on, open_endpoint, peer_at
from deploy.control.fleet.state import Host, Node, Placement
from deploy.control.service.clusters import Status, Survey
from deploy.control.service.model import AccountId
from deploy.control.service.prices import Prices
from deploy.control.service.wake_file import ScrubNote
from deploy.server.admin.api import ErasureOrder, ErasureStatus
from deploy.server.data_directory import holder
from deploy.server.debug.log_copy import Entry
from frontend.wire.auth.access_keys import AccessKey, Trust
from journal.channel import Kind

REFUSED = "FleetRequestRefused"
"""The API's name for `Unavailable`."""


class OperatorRequest(NamedTuple):
    """A request that the API accepts from an operator's key. The functions of the same names explain the effects."""

    kind: Kind[Any, Any]
    effect: Literal["reads", "changes", "grants"]

    @property
    def operation(self) -> str:
        """Return its name in the audit log, such as `FleetListTokens`."""
        return "Fleet" + self.kind.name.title().replace(" ", "")

    @property
    def path(self) -> str:
        """Return the path of its URL."""
        return "/fleet/" + self.kind.name.replace(" ", "-")


OPERATOR_REQUESTS: dict[str, OperatorRequest] = {}
"""By the name of the kind. No other request between hosts can be reached through the API."""


def reads(kind: Kind[Body, Result]) -> Kind[Body, Result]:
    """Declare an operator's request that changes nothing, so that a command may repeat it on another host."""
    OPERATOR_REQUESTS[kind.name] = OperatorRequest(kind, "reads")
    return kind


def changes(kind: Kind[Body, Result]) -> Kind[Body, Result]:
    """Declare an operator's request that changes something. The audit log omits a field that is named `secret`."""
    OPERATOR_REQUESTS[kind.name] = OperatorRequest(kind, "changes")
    return kind


def grants(kind: Kind[Body, Result]) -> Kind[Body, Result]:
    """Declare a change that yields lasting access. A key that ends with the present rotation may not request it."""
    OPERATOR_REQUESTS[kind.name] = OperatorRequest(kind, "grants")
    return kind


class HostStatus(msgspec.Struct):
    """A host, as the majority sees it. docs/reference/monitor.md explains the states.

    Attributes:
        scrub: By the identifier of each node that has files.
        label: The operator's name for it (`HostLabels.of`). Release 0.2.0 sends none.
        failing: The placements whose members on it do not work.
        started_at: The Unix time at which its service has started, or 0 if that is unknown.
    """

    host: Host
    state: Literal["up", "starting", "behind", "slow", "full", "stopping", "silent", "lost", "unknown"]
    node_count: int
    warnings: list[str] = []
    scrub: dict[str, ScrubNote] = {}
    label: str = ""
    failing: list[str] = []
    started_at: float = 0.0

    @property
    def shown_name(self) -> str:
        """Return what an operator calls the host."""
        return self.label or self.host.name


class FleetStatus(msgspec.Struct):
    """The hosts, all placements including the system cluster's, and one sentence for each problem.

    Attributes:
        backup_bytes: The size of the backups in the answering host's target, by account.
        excused: The placements that take no clients, or do not work because of their tenants.
        exposed: The placements of which some range is not in two zones.
        cluster_names: The names of the clusters that have one, by placement.
    """

    hosts: list[HostStatus]
    placements: list[Placement]
    awake: list[str]
    problems: list[str]
    warnings: list[str] = []
    backup_bytes: dict[str, int] = {}
    excused: set[str] = set()
    exposed: set[str] = set()
    cluster_names: dict[str, str] = {}


class JoinToken(msgspec.Struct):
    """An unused token, without its secret. `issuer` is the host that accepts it, and `requester` has asked for it.

    A reusable token does not expire, and has no issuer, because any host accepts it.
    """

    id: str
    issuer: str
    requester: str
    remaining_seconds: int
    is_reusable: bool = False


class ClusterPlan(msgspec.Struct, frozen=True):
    """What a recovery does with the clusters of one placement.

    Attributes:
        node: The member that continues, or that adds its last commits to `backup` before that is restored.
        end: The last commit that the cluster will have.
    """

    key: str
    label: str
    outcome: Literal["intact", "continued", "restored", "unfinished", "unavailable"] = "intact"
    description: str = ""
    node: Node | None = None
    backup: str = ""
    end: Survey = Survey()


class RecoveryPlan(msgspec.Struct, frozen=True):
    """What `boreal fleet recover` will do, as of a version of the state. Without `lost`, it only finishes."""

    coordinator: str
    id: str
    version: int
    lost: list[Host] = []
    survivors: list[Host] = []
    clusters: list[ClusterPlan] = []
    notes: list[str] = []
    labels: dict[str, str] = {}
    """How each host is shown, by its ID."""


class RecoveryResult(msgspec.Struct, frozen=True):
    """How many continued clusters serve, a sentence for each that does not, and the labels of those being restored."""

    serving_count: int
    failures: list[str]
    restoring: list[str]


class Account(msgspec.Struct):
    """What an account uses, and its quotas, by the fields of `Quotas`."""

    use: dict[str, int]
    quotas: dict[str, int | None]


class LogQuery(msgspec.Struct):
    """Selects a host's newest log records. The level is as in `logging`."""

    age_seconds_max: int
    count_max: Annotated[int, msgspec.Meta(ge=1, le=100_000)]
    level_min: int


class BundlePart(msgspec.Struct):
    """A file of a support bundle, or the reason why it is missing."""

    name: str
    content: str
    error: str = ""


class OnBehalf(msgspec.Struct, kw_only=True):
    """A body whose handler must know who is asking. The API sets `caller` to the ID of the key; on a host it is ""."""

    caller: str = ""


class NewKey(OnBehalf):
    """The arguments of `AccessKeys.create` for a key with random credentials."""

    name: str
    account: str
    actions: tuple[str, ...]
    trust: Trust | None


class Successor(OnBehalf):
    """The credentials that are to take the place of the caller's in a rotation."""

    key_id: str
    secret: str


class RestoreOrder(msgspec.Struct):
    """The options of `boreal service restore-cluster`. `secret` is the text of the file in --key."""

    address: str
    account: AccountId
    at: str = ""
    peer_regions: tuple[str, ...] = ()
    witness_region: str = ""
    profile: Literal["", "postgres", "dsql", "dsql-strict"] = ""
    kms_key: str = ""
    secret: str = ""


class BackupCheck(msgspec.Struct):
    """Asks whether a cluster's backup in a `backup_target` has erased values."""

    identifier: str
    address: str


class ClientFiles(msgspec.Struct):
    """The fleet's CAs in PEM, without and with the system's, and the fields of each host's `HostAddress`."""

    authorities: bytes
    bundle: bytes
    hosts: list[tuple[str, int, int]]


ClusterAction = Literal["SuspendCluster", "ResumeCluster", "UnlockCluster", "DeleteCluster"]

STATUS = reads(Kind[bool, FleetStatus]("status"))
FIND_HOST = reads(Kind[str, str]("find host"))
"""Returns the ID of the host that an operator means."""
RESTART = changes(Kind[bool, bool]("restart"))
"""Restarts the service of the host that carries it out, unless there is an `absence_obstacle`."""
DRAIN = changes(Kind[tuple[str, bool], bool]("drain"))
"""Starts or stops moving all nodes off the host that the operator names."""
TOKEN = grants(Kind[OnBehalf, str]("token"))
REUSABLE_TOKEN = grants(Kind[OnBehalf, str]("reusable token"))
LIST_TOKENS = reads(Kind[bool, tuple[list[JoinToken], list[str]]]("list tokens"))
"""Returns the valid tokens of the fleet, and the hosts that have not reported theirs."""
REVOKE_TOKEN = changes(Kind[str, bool]("revoke token"))
CONFIRM = grants(Kind[list[str], bool]("confirm"))
"""Declares that the hosts and roles with these names and key IDs are the operator's own (`origins`)."""
REMOVE = changes(Kind[str, list[str]]("remove"))
"""Ends the admission of a host, and returns the hosts that do not know that yet."""
FORCE_REMOVE = changes(Kind[str, list[str]]("force remove"))
"""Does the same although there is an `absence_obstacle`."""
ROTATE = grants(Kind[bool, bool]("rotate"))
"""Starts a rotation of the fleet's key or, with True, ends its overlap."""
START_ROTATION = changes(Kind[Successor, bool]("start rotation"))
"""Starts a rotation that gives the caller a new key, unless that exists. Its handler refuses what `grants` would."""
ROTATION_STAGE = reads(Kind[bool, tuple[str, list[str]]]("rotation stage"))
"""Returns `Rotation.stage`, and the hosts that have not reached it."""
LIST_KEYS = reads(Kind[bool, list[AccessKey]]("list access keys"))
"""Returns them without their secrets."""
CREATE_KEY = grants(Kind[NewKey, tuple[AccessKey, list[str]]]("create access key"))
REVOKE_KEY = changes(Kind[str, tuple[AccessKey, list[str]]]("revoke access key"))
"""Both return the key, and the hosts that do not have the change yet."""
CLIENT_FILES = reads(Kind[bool, ClientFiles]("client files"))
FLEET_KEY = grants(Kind[OnBehalf, str]("save key"))
"""Returns the text of fleet.key."""
ERASE_HISTORY = changes(Kind[tuple[str, ErasureOrder], ErasureStatus]("erase history"))
ERASURE_STATUS = reads(Kind[str, ErasureStatus]("erasure status"))
"""Both take the ID of any account's cluster, and wake it."""
CHECK_ERASED = reads(Kind[BackupCheck, bool]("check erased backup"))
"""Returns whether the backup may hold values of the latest erasure, which must have finished."""
EXPIRE_ERASED = changes(Kind[BackupCheck, bool]("expire erased backup"))
"""Deletes what may hold them. Returns False until that is done, so the caller repeats it."""
RESTORE_CLUSTER = changes(Kind[RestoreOrder, str]("restore cluster"))
"""Starts to restore a backup on the host that carries it out, and returns the new cluster's ID."""
RESTORE_PROGRESS = reads(Kind[str, tuple[Status, str]]("restore progress"))
"""Returns the status of any account's cluster, and why it has failed. It waits a while for the end of CREATING."""
LIST_ACCOUNTS = reads(Kind[bool, dict[str, Account]]("list accounts"))
SET_QUOTAS = changes(Kind[tuple[AccountId, dict[str, int | None]], bool]("set quotas"))
"""Changes some fields of an account's `Quotas`."""
SET_PRICES = changes(Kind[Prices, bool]("set prices"))
"""Replaces the price list, from the present month on."""
CHANGE_CLUSTER = changes(Kind[tuple[ClusterAction, str], str]("change cluster"))
"""Changes any account's cluster with this ID, whatever its policy, and returns the account."""
LIST_HOSTS = reads(Kind[bool, dict[str, str]]("list hosts"))
"""Answers from the host's own copy of the state, so it does not wait for a quorum as `STATUS` does."""
LOG = reads(Kind[LogQuery, list[Entry]]("log"))
BUNDLE = reads(Kind[list[str], list[BundlePart]]("bundle"))
"""Returns a host's part of a support bundle, with its running nodes of these placements, or of all if none is named."""
PLAN_RECOVERY = reads(Kind[bool, tuple[RecoveryPlan | None]]("plan recovery"))
"""Returns None until the plan is ready, so the caller repeats it. Only a host that forwards it sends True."""
RECOVER = changes(Kind[tuple[str, str], tuple[RecoveryResult | None]]("recover"))
"""Carries out the plan with this `coordinator` and `id`. It is repeated in the same way."""

FORWARD = Kind[tuple[str, str, bytes], bytes]("forward")
"""Has another host carry out an operator's request: (host, name of the kind, body) gives the result, in MessagePack."""
PUBLISH = Kind[bool, list[str]]("publish")
"""Commits the changes of the host's access keys, and returns the hosts that do not have them yet."""


def ask(directory: Path, kind: Kind[Body, Result], body: Body) -> Result:
    """Send a request to the host that runs in a directory. Raise Unavailable or ConfigError if that fails."""
    host = read_host(directory)
    contexts = HostKey.read(directory).contexts(directory)

    async def run() -> Result:
        endpoint = open_endpoint(contexts)
        try:
            # A copy of a running host's directory has the same address and key, and must not command the original.
            if holder(directory) is None:
                raise ConnectionRefusedError("it is not running")
            return await call_on(await endpoint.connect(peer_at((host.address, host.port))), kind, body)
        except OSError as error:
            reason = str(error) or repr(error)  # A timeout has no text.
            refusal = Unavailable(f"the service in {directory} does not answer on {host.address}:{host.port}: {reason}")
            refusal.next_step = "Start it with `boreal serve`, or run the command on another host."
            raise refusal from error
        finally:
            await endpoint.close()

    return asyncio.run(run())
