"""The operations, requests and errors of Aurora DSQL's API, as data.

Source: botocore's model `dsql/2018-05-10`. The protocol is REST with JSON. A POST has its parameters in the path and
the body, any other request in the path and the query. Each request class has the name of its operation.
CONTRIBUTING.md lists the steps to add one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
from msgspec import Meta

from journal.errors import BorealError

TAGS_MAX = 200
DEFAULT_KEY = "AWS_OWNED_KMS_KEY"
_TAG_PATTERN = r"^[a-zA-Z0-9_.:/=+\-@ ]*\Z"
_KINESIS_PATTERN = r"^arn:aws[a-z-]*:kinesis:[a-z0-9-]*:[0-9]{12}:stream/[a-zA-Z0-9_.-]+\Z"
_ROLE_PATTERN = r"^arn:aws[a-z-]*:iam::[0-9]{12}:role(/[a-zA-Z0-9+=,.@_-]+)+\Z"

ClusterId = Annotated[str, Meta(pattern=r"^[a-z0-9]{26}\Z")]
StreamId = ClusterId
AccountId = Annotated[str, Meta(pattern=r"^[0-9]{12}\Z")]
Name = Annotated[str, Meta(min_length=1, max_length=256)]
Arn = Annotated[str, Meta(pattern=r"^arn:", max_length=1011)]
ClientToken = Annotated[str, Meta(pattern=r"^[!-~]+\Z", max_length=128)]
TagKey = Annotated[str, Meta(pattern=_TAG_PATTERN, min_length=1, max_length=128)]
Tags = Annotated[dict[TagKey, Annotated[str, Meta(pattern=_TAG_PATTERN, max_length=256)]], Meta(max_length=TAGS_MAX)]
PolicyDocument = Annotated[str, Meta(min_length=1, max_length=20_480)]
PolicyVersion = Annotated[str, Meta(max_length=128)]
KmsKey = Annotated[str, Meta(pattern=r"^[a-zA-Z0-9:/_-]+\Z", max_length=2048)]
RecoveryDays = Annotated[int, Meta(ge=0, le=35)]
_SECONDS = Meta(ge=0, le=253_402_300_799)


class ApiError(BorealError):
    """An error of the model, or one that all AWS APIs have. `members` are the members of its body besides `message`."""

    STATUSES = {
        "ServiceQuotaExceededException": 402,
        "AccessDeniedException": 403,
        "InvalidSignatureException": 403,
        "MissingAuthenticationTokenException": 403,
        "UnrecognizedClientException": 403,
        "ChangeSetNotFound": 404,
        "ResourceNotFoundException": 404,
        "ConflictException": 409,
        "ThrottlingException": 429,
        "InternalServerException": 500,
    }

    def __init__(self, name: str, message: str, **members: str) -> None:
        super().__init__(message)
        self.name = name
        self.status = self.STATUSES.get(name, 400)
        self.members = members


Reason = Literal["unknownOperation", "cannotParse", "fieldValidationFailed", "deletionProtectionEnabled", "other"]


def invalid(message: str, reason: Reason = "fieldValidationFailed") -> ApiError:
    """Return a ValidationException."""
    return ApiError("ValidationException", message, reason=reason)


def over_quota(name: str, quota: str, message: str) -> ApiError:
    """Return a ServiceQuotaExceededException for the cluster `name`."""
    members = {"resourceId": name, "resourceType": "cluster", "serviceCode": "dsql", "quotaCode": quota}
    return ApiError("ServiceQuotaExceededException", message, **members)


class Shape(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A structure of the model. A member that the model gains later is refused, never ignored."""


class Operation(NamedTuple):
    """The route of an operation, and its request class."""

    method: str
    path: str
    request: type[Shape]


OPERATIONS: dict[str, Operation] = {}
"""DSQL's operations (`operations.py`), by name. `route` fills this and the next tables."""
OWN_OPERATIONS: dict[str, Operation] = {}
"""The operations that DSQL lacks (`named_clusters.py`)."""
POLLED_OPERATIONS: dict[str, Operation] = {}
"""The console repeats these, so they wait for no quorum, and are audited once a minute for each caller."""
BILL_OPERATIONS: dict[str, Operation] = {}
"""The operations that `ledger.py` answers."""


def route[Request: Shape](
    table: dict[str, Operation], method: str, path: str
) -> Callable[[type[Request]], type[Request]]:
    """Return a decorator that enters a request class in a table. A GET operation must change nothing."""

    def enter(request: type[Request]) -> type[Request]:
        table[request.__name__] = Operation(method, path, request)
        return request

    return enter


class Timespec(Shape, frozen=True):
    seconds: Annotated[int, _SECONDS]
    nanoseconds: Annotated[int, Meta(ge=0, le=999_999_999)] = 0


class PointInTimeTarget(Shape, frozen=True):
    timestamp: Annotated[float, _SECONDS] | None = None
    timespec: Timespec | None = None

    def __post_init__(self) -> None:
        if (self.timestamp is None) == (self.timespec is None):
            raise ValueError("Exactly one of timestamp and timespec is required")

    @property
    def timestamp_us(self) -> int:
        """Return the time in microseconds, which is the precision of commit timestamps."""
        if self.timespec is not None:
            return self.timespec.seconds * 1_000_000 + self.timespec.nanoseconds // 1000
        return round((self.timestamp or 0) * 1_000_000)


class PointInTimeSource(Shape, frozen=True):
    source_cluster_identifier: Annotated[str, Meta(min_length=1, max_length=2048)]
    target: PointInTimeTarget | None = None  # DSQL requires it; without it, the clone is a branch


class ClusterSource(Shape, frozen=True):
    point_in_time: PointInTimeSource


class MultiRegionProperties(Shape, frozen=True):
    witness_region: Annotated[str, Meta(max_length=50)] = ""
    clusters: Annotated[tuple[Arn, ...], Meta(max_length=3)] | None = None
    multi_region_enabled: bool | None = None

    def __post_init__(self) -> None:
        if self.multi_region_enabled is None and not (self.witness_region or self.clusters):
            raise ValueError("One of multiRegionEnabled, witnessRegion and clusters is required")
        if self.multi_region_enabled is False and (self.witness_region or self.clusters):
            raise ValueError("witnessRegion and clusters require that multiRegionEnabled is not false")


@route(OPERATIONS, "POST", "/cluster")
class CreateCluster(Shape, frozen=True):
    multi_region_properties: MultiRegionProperties | msgspec.UnsetType = msgspec.UNSET
    deletion_protection_enabled: bool = True
    tags: Tags = {}
    policy: PolicyDocument | None = None
    bypass_policy_lockout_safety_check: bool = False
    recovery_period_in_days: RecoveryDays | None = None
    source: ClusterSource | None = None
    kms_encryption_key: KmsKey = DEFAULT_KEY
    client_token: ClientToken | None = None


@route(OPERATIONS, "GET", "/cluster")
class ListClusters(Shape, frozen=True):
    max_results: Annotated[int, Meta(ge=1, le=100)] = 100
    next_token: ClusterId | None = None


class ById(Shape, frozen=True):
    """A request that names its cluster by ID."""

    identifier: ClusterId


class ByArn(Shape, frozen=True):
    """A request that names its cluster or stream by ARN."""

    resource_arn: Arn


@route(OPERATIONS, "GET", "/cluster/{identifier}")
class GetCluster(ById, frozen=True):
    pass


@route(OPERATIONS, "POST", "/cluster/{identifier}")
class UpdateCluster(ById, frozen=True):
    multi_region_properties: MultiRegionProperties | msgspec.UnsetType = msgspec.UNSET
    deletion_protection_enabled: bool | None = None
    kms_encryption_key: KmsKey | None = None
    recovery_period_in_days: RecoveryDays | None = None
    client_token: ClientToken | None = None


@route(OPERATIONS, "DELETE", "/cluster/{identifier}")
class DeleteCluster(ById, frozen=True):
    client_token: ClientToken | None = None


@route(OPERATIONS, "GET", "/clusters/{identifier}/vpc-endpoint-service-name")
class GetVpcEndpointServiceName(ById, frozen=True):
    pass


@route(OPERATIONS, "GET", "/cluster/{identifier}/policy")
class GetClusterPolicy(ById, frozen=True):
    pass


@route(OPERATIONS, "POST", "/cluster/{identifier}/policy")
class PutClusterPolicy(ById, frozen=True):
    policy: PolicyDocument
    bypass_policy_lockout_safety_check: bool = False
    expected_policy_version: PolicyVersion | None = None
    client_token: ClientToken | None = None


@route(OPERATIONS, "DELETE", "/cluster/{identifier}/policy")
class DeleteClusterPolicy(ById, frozen=True):
    expected_policy_version: PolicyVersion | None = None
    client_token: ClientToken | None = None


@route(OPERATIONS, "GET", "/tags/{resourceArn}")
class ListTagsForResource(ByArn, frozen=True):
    pass


@route(OPERATIONS, "POST", "/tags/{resourceArn}")
class TagResource(ByArn, frozen=True):
    tags: Tags


@route(OPERATIONS, "DELETE", "/tags/{resourceArn}")
class UntagResource(ByArn, frozen=True):
    tag_keys: Annotated[list[TagKey], Meta(max_length=TAGS_MAX)] = []  # an empty list leaves no trace in a query


class KinesisTarget(Shape, frozen=True):
    stream_arn: Annotated[str, Meta(pattern=_KINESIS_PATTERN, max_length=2048)]
    role_arn: Annotated[str, Meta(pattern=_ROLE_PATTERN, max_length=2048)]


class TargetDefinition(Shape, frozen=True):
    kinesis: KinesisTarget


class OnStreams(ById, frozen=True):
    """A request about the streams of a cluster."""

    identifier: ClusterId = msgspec.field(name="clusterIdentifier")


@route(OPERATIONS, "POST", "/stream/{clusterIdentifier}")
class CreateStream(OnStreams, frozen=True):
    target_definition: TargetDefinition
    ordering: Literal["UNORDERED"]
    format: Literal["JSON"]
    tags: Tags = {}
    client_token: ClientToken | None = None


@route(OPERATIONS, "GET", "/stream/{clusterIdentifier}")
class ListStreams(OnStreams, frozen=True):
    max_results: Annotated[int, Meta(ge=1, le=100)] = 10
    next_token: StreamId | None = None


@route(OPERATIONS, "GET", "/stream/{clusterIdentifier}/{streamIdentifier}")
class GetStream(OnStreams, frozen=True):
    stream_identifier: StreamId


@route(OPERATIONS, "DELETE", "/stream/{clusterIdentifier}/{streamIdentifier}")
class DeleteStream(OnStreams, frozen=True):
    stream_identifier: StreamId
    client_token: ClientToken | None = None


@route(OWN_OPERATIONS, "POST", "/named-cluster")
class CreateNamedCluster(Shape, frozen=True):
    name: str
    multi_region: bool = False
    regions: Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=50)], ...], Meta(max_length=3)] = ()
    witness_region: Annotated[str, Meta(max_length=50)] = ""
    profile: Literal["postgres", "dsql", "dsql-strict"] | None = None
    source: Name | None = None
    target: PointInTimeTarget | None = None
    deletion_protection_enabled: bool = True
    client_token: ClientToken | None = None

    def __post_init__(self) -> None:
        if not re.fullmatch(r"(?![a-z0-9]{26}\Z)[A-Za-z0-9][A-Za-z0-9_-]{0,62}", self.name):
            raise ValueError("A name has 1 to 63 letters, digits, hyphens and underscores, and cannot look like an ID")
        if self.target is not None and self.source is None:
            raise ValueError("target requires source")


@route(OWN_OPERATIONS, "GET", "/named-cluster")
class ListNamedClusters(Shape, frozen=True):
    next_token: ClusterId | None = None


@route(OWN_OPERATIONS, "GET", "/named-cluster/{name}")
class GetNamedCluster(Shape, frozen=True):
    name: Name


@route(OWN_OPERATIONS, "DELETE", "/named-cluster/{name}")
class DeleteNamedCluster(Shape, frozen=True):
    name: Name
    force: bool = False


# The audit log omits the response only for a GET, and this one contains a password.
@route(OWN_OPERATIONS, "GET", "/named-cluster/{name}/url")
class GetClusterUrl(Shape, frozen=True):
    name: Name
    region: Annotated[str, Meta(max_length=50)] = ""


@route(OWN_OPERATIONS, "POST", "/named-cluster/{name}/password")
class ResetClusterPassword(Shape, frozen=True):
    name: Name


@route(POLLED_OPERATIONS, "GET", "/overview")
class GetOverview(ListNamedClusters, frozen=True):
    pass


@route(POLLED_OPERATIONS, "GET", "/overview/{identifier}")
class GetClusterStatus(Shape, frozen=True):
    identifier: ClusterId


@route(BILL_OPERATIONS, "GET", "/bill")
class GetBill(Shape, frozen=True):
    month: Annotated[str, Meta(pattern=r"^[0-9]{4}-(0[1-9]|1[0-2])\Z")] | None = None
    account: AccountId | None = None
    hourly: bool = False


ALL_OPERATIONS = OPERATIONS | OWN_OPERATIONS | POLLED_OPERATIONS
"""The operations that `NamedClusters.call` gets."""


class Unsupported(NamedTuple):
    """Why a request member is refused, and the value, if any, that is accepted because it means the default."""

    reason: str
    default: object = None


UNSUPPORTED_MEMBERS = {
    "metricGroups": Unsupported("GET /metrics on this port has the metrics of every cluster", []),
    "ephemeral": Unsupported("delete the cluster with DeleteCluster"),
    "earlyAccess": Unsupported("there are no early-access features", []),
    "versions": Unsupported("all clusters run the version of the service", []),
    "includeDeleted": Unsupported("a deleted cluster cannot be recovered", "false"),
}


def decode_request(
    operation: Operation, path: Mapping[str, str], query: Iterable[tuple[str, str]], body: bytes
) -> Shape:
    """Validate the parameters of an operation and return its request. Raise ApiError if they are invalid."""
    method, _, request = operation
    members: dict[str, Any] = {}
    for key, text in query:
        if key == "tagKeys":
            members.setdefault(key, []).append(text)
        else:
            members[re.sub(r"-(.)", lambda found: found[1].upper(), key)] = text
    try:
        members |= msgspec.json.decode(body or b"{}", type=dict[str, Any])
    except (ValueError, RecursionError) as error:
        raise invalid(f"the body is not a JSON object: {error}", "cannotParse") from error
    for member, (reason, default) in UNSUPPORTED_MEMBERS.items():
        if members.pop(member, None) not in (None, default):
            raise invalid(f"{member} is not supported: {reason}")
    return convert(members | dict(path), request, request.__name__, is_strict=method in ("POST", "PUT"))


def convert[Converted](value: object, wanted: type[Converted], name: str, *, is_strict: bool = False) -> Converted:
    """Validate a value, or raise ApiError. Unless `is_strict`, strings can stand for numbers and booleans."""
    try:
        return msgspec.convert(value, wanted, strict=is_strict)
    except msgspec.ValidationError as error:
        problem, _, place = str(error).partition(" - at ")
        problem = problem.replace("`str` matching regex", "a string that matches").replace("\\\\Z", "$")
        place = place.replace("$.", "").replace("$", name)
        raise invalid(f"invalid {place or name}: {problem}".replace("`", "")) from error


def lower_first(name: str) -> str:
    """Return a name with its first letter in lower case."""
    return name[:1].lower() + name[1:]
