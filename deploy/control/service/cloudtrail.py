"""CloudTrail's LookupEvents: the audit entries of the caller's account, from all hosts and regions."""

from __future__ import annotations

import math
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from deploy.control.service.accounts import Accounts
from deploy.control.service.api import AwsService
from deploy.control.service.audit import AuditLog
from deploy.control.service.audit_store import AuditStore, StoredEntry
from deploy.control.service.model import ApiError
from deploy.control.service.operations import Caller, Response
from deploy.control.service.protocols import PascalShape, posted

PAGES_MAX = 16
"""After reading this many pages of the store, a lookup returns what it has found, with a NextToken."""
_END_OF_TIME = 253_402_300_799
_Time = Annotated[float, Meta(ge=0, le=_END_OF_TIME)]
_RESOURCE_TYPES = {
    "identifier": "AWS::DSQL::Cluster",
    "clusterIdentifier": "AWS::DSQL::Cluster",
    "arn": "AWS::DSQL::Cluster",
    "resourceArn": "AWS::DSQL::Cluster",
    "streamIdentifier": "AWS::DSQL::Stream",
    "stackName": "AWS::CloudFormation::Stack",
    "stackId": "AWS::CloudFormation::Stack",
    "roleArn": "AWS::IAM::Role",
    "accessKeyId": "AWS::IAM::AccessKey",
    "recoveryPointArn": "AWS::Backup::RecoveryPoint",
}
"""The members of requests and responses that name a resource."""


class LookupAttribute(PascalShape, frozen=True):
    attribute_key: Literal[
        "EventId", "EventName", "ReadOnly", "Username", "ResourceType", "ResourceName", "EventSource", "AccessKeyId"
    ]
    attribute_value: Annotated[str, Meta(min_length=1, max_length=2000)]

    def matches(self, event: Response) -> bool:
        """Check whether an event or one of its resources has the attribute."""
        return any(each.get(self.attribute_key) == self.attribute_value for each in (event, *event["Resources"]))


class LookupEvents(PascalShape, frozen=True):
    lookup_attributes: Annotated[tuple[LookupAttribute, ...], Meta(max_length=1)] = ()
    start_time: _Time = 0
    end_time: _Time = _END_OF_TIME
    max_results: Annotated[int, Meta(ge=1, le=50)] = 50
    next_token: Annotated[str, Meta(pattern=r"^[0-9]{1,18}-[0-9A-F]{16}-[0-9]{1,18}\Z")] | None = None


def cloudtrail(audit: AuditLog, accounts: Accounts) -> AwsService:
    """Return the service."""

    async def call(request: LookupEvents, caller: Caller) -> Response:
        caller.require("LookupEvents", f"arn:aws:cloudtrail:{caller.region}:{caller.key.account}:*")
        if request.start_time > request.end_time:
            raise ApiError("InvalidTimeRangeException", "StartTime is later than EndTime")
        if audit.replication is not None and request.next_token is None:
            await audit.replication.gather()
        account = caller.key.account
        return await accounts.compute(account, lambda: _look_up(audit.store, request, account))

    return AwsService("cloudtrail", posted(LookupEvents), call, "json")


def _look_up(store: AuditStore, request: LookupEvents, account: str) -> Response:
    # Events show whole seconds, so both ends of the period include their second.
    start_us, end = math.floor(request.start_time) * 10**6, (math.floor(request.end_time + 1) * 10**6, "", 0)
    if request.next_token is not None:
        time_us, origin, number = request.next_token.split("-")
        end = int(time_us), origin, int(number)
    texts = [each.attribute_value for each in request.lookup_attributes if each.attribute_key != "ResourceType"]
    text, events = msgspec.json.encode(texts[0])[1:-1] if texts else b"{", list[Response]()
    for _ in range(PAGES_MAX):
        if not (page := store.before(account, end, start_us, text)):
            return {"Events": events}
        for entry in page:
            if len(events) == request.max_results:
                return {"Events": events, "NextToken": "-".join(map(str, end))}
            event, end = _event(entry), entry[:3]
            if all(each.matches(event) for each in request.lookup_attributes):
                events.append(event)
    return {"Events": events, "NextToken": "-".join(map(str, end))}


def _event(stored: StoredEntry) -> Response:
    entry: dict[str, Any] = msgspec.json.decode(stored.body)
    identity = entry.get("userIdentity", {})
    members = entry.get("requestParameters", {}) | entry.get("responseElements", {})
    resources = [
        {"ResourceType": "AWS::DSQL::Stream" if "/stream/" in name else kind, "ResourceName": name}
        for member, kind in _RESOURCE_TYPES.items()
        if (name := members.get(member))
    ]
    entry |= {"eventVersion": "1.08", "eventID": entry["requestID"]}
    return {
        "EventId": entry["eventID"],
        "EventName": entry["eventName"],
        "EventSource": entry["eventSource"],
        "EventTime": stored.time_us // 10**6,
        "ReadOnly": str(entry["readOnly"]).lower(),
        "AccessKeyId": identity.get("accessKeyId"),
        "Username": identity.get("arn", "").rpartition("/")[2] or None,
        "Resources": resources,
        "CloudTrailEvent": msgspec.json.encode(entry).decode(),
    }
