"""The resource types, as calls of DSQL's API. Source: their schemas in the CloudFormation registry.

A resource's *members* are those of the request that would create it. Its *attributes* include its ID, as "Ref".
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Annotated, Any, NamedTuple

import msgspec
from msgspec import Meta

from deploy.control.service import model
from deploy.control.service.model import convert, invalid, lower_first
from deploy.control.service.operations import Response, vpc_service_name
from deploy.control.service.protocols import PascalShape, iso_time

CLUSTER, STREAM, METADATA = "AWS::DSQL::Cluster", "AWS::DSQL::Stream", "AWS::CDK::Metadata"
_ID = "0" * 26
_ARN = f"arn:aws:dsql:region:000000000000:cluster/{_ID}"
_COMMON = {"Status": "ACTIVE", "CreationTime": iso_time(0)}
_ENCRYPTION = {f"EncryptionDetails.{name}": name for name in ("EncryptionStatus", "EncryptionType", "KmsKeyArn")}

Members = dict[str, Any]
Call = Callable[[str, Members], Awaitable[Response]]
"""Calls an operation of DSQL by name."""


class Tag(PascalShape, frozen=True):
    key: str
    value: str = ""


class ResourceType(NamedTuple):
    """A type of resource.

    Attributes:
        noun: Follows Create, Get and Delete in the names of its operations. Empty if it stands for nothing.
        fixed, mutable: The properties whose change replaces the resource, and the others.
        examples: A value for each attribute, with which a template is checked before its resources exist.
    """

    noun: str
    fixed: tuple[str, ...]
    mutable: tuple[str, ...]
    examples: dict[str, str]


TYPES = {
    CLUSTER: ResourceType(
        "Cluster",
        ("Source",),
        ("DeletionProtectionEnabled", "KmsEncryptionKey", "MultiRegionProperties", "PolicyDocument",
         "RecoveryPeriodInDays", "Tags"),
        {"Ref": _ID, "Identifier": _ID, "ResourceArn": _ARN, "PolicyVersion": "1", **_COMMON, **_ENCRYPTION,
         **dict.fromkeys(("Endpoint", "VpcEndpoint", "VpcEndpointServiceName"), f"{_ID}.dsql.region.on.aws")},
    ),
    STREAM: ResourceType(
        "Stream",
        ("ClusterIdentifier", "Format", "Ordering", "TargetDefinition"),
        ("Tags",),
        {"StreamIdentifier": _ID, **dict.fromkeys(("Ref", "Arn"), f"{_ARN}/stream/{_ID}"), **_COMMON},
    ),
    METADATA: ResourceType("", (), ("Analytics", "Modules"), {"Ref": "metadata"}),
}  # fmt: skip


def members_of(type_name: str, properties: dict[str, Any], stack_tags: dict[str, str]) -> Members:
    """Return the members for a resource's evaluated properties. Raise ApiError if those are invalid."""
    kind = TYPES[type_name]
    given = {name: value for name, value in properties.items() if (name, value) != ("MetricGroups", [])}
    for name in given.keys() - {*kind.fixed, *kind.mutable}:
        raise invalid(f"the property {name} of {type_name} is not supported")
    if not kind.noun:
        return {}
    members: Members = {
        "tags": stack_tags | {tag.key: tag.value for tag in convert(given.pop("Tags", []), list[Tag], "Tags")}
    }
    if (policy := given.pop("PolicyDocument", None)) is not None:
        members["policy"] = policy if isinstance(policy, str) else msgspec.json.encode(policy).decode()
    request = convert(members | _as_members(given), model.OPERATIONS[f"Create{kind.noun}"].request, "Properties")
    return msgspec.json.decode(msgspec.json.encode(request), type=Members)


def _as_members(value: Any, name: str = "") -> Any:
    if name == "Timestamp":
        return convert(value, Annotated[datetime, Meta(tz=True)], name).timestamp()  # type: ignore[arg-type]
    return {lower_first(key): _as_members(value[key], key) for key in value} if isinstance(value, dict) else value


def is_replaced(type_name: str, old: Members, new: Members) -> bool:
    """Check whether a change of the members needs a new resource."""
    return any(old[name] != new[name] for name in map(lower_first, TYPES[type_name].fixed))


def physical_id(created: Response) -> str:
    """Return a resource's ID, given the response that created it."""
    return str(created.get("identifier") or created["arn"])


def address(resource_id: str) -> Members:
    """Return the members with which requests name a resource."""
    parts = resource_id.split("/")
    return (
        {"identifier": parts[0]} if len(parts) == 1 else {"clusterIdentifier": parts[1], "streamIdentifier": parts[3]}
    )


def next_update(
    attributes: dict[str, str], old: Members, new: Members, default_recovery_days: int
) -> tuple[str, Members, Members]:
    """Return the next operation that turns `old` into `new`, its request, and the resource's members after it."""
    by_arn, by_id = {"resourceArn": attributes.get("ResourceArn", attributes["Ref"])}, address(attributes["Ref"])
    if removed := sorted(old["tags"].keys() - new["tags"]):
        kept = {key: text for key, text in old["tags"].items() if key in new["tags"]}
        return "UntagResource", by_arn | {"tagKeys": removed}, old | {"tags": kept}
    if old["tags"] != new["tags"]:
        return "TagResource", by_arn | {"tags": new["tags"]}, old | {"tags": new["tags"]}
    if old["policy"] != (policy := new["policy"]):
        name, request = ("PutClusterPolicy", {"policy": policy}) if policy else ("DeleteClusterPolicy", {})
        return name, by_id | request, old | {"policy": policy}
    # UpdateCluster keeps what a request omits, whereas a property that is removed returns to its default.
    wanted = {"recoveryPeriodInDays": default_recovery_days, "multiRegionProperties": {"multiRegionEnabled": False}}
    wanted |= {name: value for name, value in new.items() if value is not None}
    return "UpdateCluster", by_id | {name: wanted[name] for name in wanted if old.get(name) != new.get(name)}, new


async def read_attributes(call: Call, type_name: str, resource_id: str, members: Members) -> dict[str, str] | None:
    """Return a resource's attributes, or None while it is being created. Raise ApiError if it has failed."""
    found = await call(f"Get{TYPES[type_name].noun}", address(resource_id))
    if (status := found["status"]) == "CREATING":
        return None
    if status in ("FAILED", "DELETING"):
        raise invalid(f"{resource_id} is {status} {' '.join(map(str, found.get('statusReason', {}).values()))}")
    attributes = {"Ref": resource_id, "Status": status, "CreationTime": iso_time(found["creationTime"])}
    if type_name == STREAM:
        return attributes | {"Arn": found["arn"], "StreamIdentifier": found["streamIdentifier"]}
    policy = await call("GetClusterPolicy", address(resource_id)) if members["policy"] else {}
    return attributes | {
        "Identifier": resource_id,
        "ResourceArn": found["arn"],
        "Endpoint": found["endpoint"],
        "VpcEndpoint": found["endpoint"],
        "VpcEndpointServiceName": vpc_service_name(found["arn"].split(":")[3]),
        "PolicyVersion": policy.get("policyVersion", ""),
        **{path: found["encryptionDetails"].get(lower_first(name), "") for path, name in _ENCRYPTION.items()},
    }
