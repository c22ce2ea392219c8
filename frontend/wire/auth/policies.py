"""Cluster policies: a subset of AWS's resource-based policies, and the decision whether a key may perform an action.

    {"Version": "2012-10-17",
     "Statement": [{"Effect": "Deny", "Principal": "*", "Action": "dsql:DbConnect*", "Resource": "*",
                    "Condition": {"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}]}

A policy with any other element, operator or condition key is refused, because ignoring one could allow what its author
meant to deny.

Source: "Policy evaluation logic" in the AWS Identity and Access Management User Guide.
"""

from __future__ import annotations

import ipaddress
import json
import re
from functools import lru_cache
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from frontend.wire.auth.access_keys import (
    ACTION_PATTERN,
    AccessKey,
    account_of,
    matches,
    matches_action,
    require_known_actions,
)
from frontend.wire.auth.hba import parse_address
from journal.errors import BorealError

POLICY_BYTES_MAX = 20_480

_PRINCIPAL_PATTERN = r"\*|\d{12}|arn:aws:iam::\d{12}:(root|(user|role)/[\w+=,.@/-]+)"
_RESOURCE_PATTERN = r"\*|arn:[\w*?:/-]+"
_RESOURCE_ADVICE = "; use * or the cluster's ARN, arn:aws:dsql:REGION:ACCOUNT:cluster/ID"
_STRING_KEYS = ("aws:SourceVpc", "aws:PrincipalOrgID", "aws:PrincipalAccount", "aws:PrincipalArn")
_OPERATORS = {
    "IpAddress": (("aws:SourceIp",), ".+"),
    "NotIpAddress": (("aws:SourceIp",), ".+"),
    "StringEquals": (_STRING_KEYS, "[^$]+"),
    "StringNotEquals": (_STRING_KEYS, "[^$]+"),
    "Null": (_STRING_KEYS, "true|false"),
}
"""The condition keys of each operator, and the pattern of its values. `$` would start a policy variable."""

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
Strings = str | list[str]
Context = dict[str, str | None]
"""The values of a request's condition keys, by their lower-case names. None means absent."""


class InvalidPolicy(BorealError):
    """A policy is malformed or uses something that Boreal does not evaluate. The message names it."""

    sqlstate = "22023"
    next_step = "Correct the policy. docs/reference/iam.md describes the elements that Boreal evaluates."


class _StatementDocument(msgspec.Struct, forbid_unknown_fields=True, rename="pascal"):
    effect: Literal["Allow", "Deny"]
    principal: Literal["*"] | dict[str, Strings]
    action: Strings
    resource: Strings
    sid: str = ""
    condition: dict[str, dict[str, Strings]] = {}


class _PolicyDocument(msgspec.Struct, forbid_unknown_fields=True, rename="pascal"):
    statement: _StatementDocument | list[_StatementDocument]
    version: Literal["2012-10-17", "2008-10-17"] = "2012-10-17"
    id: str = ""


class Memberships(NamedTuple):
    """The networks of VPCs and the accounts of organizations, each as (ID, member)."""

    vpcs: tuple[tuple[str, Network], ...] = ()
    organizations: tuple[tuple[str, str], ...] = ()

    def context(self, key: AccessKey | None, address: str | None) -> Context:
        """Return the condition keys of a request. `key` is None for a login with a password."""
        account = key.account if key else None
        vpcs = (name for name, network in self.vpcs if address and parse_address(address) in network)
        return {
            "aws:sourceip": address or None,
            "aws:sourcevpc": next(vpcs, None),
            "aws:principalorgid": next((name for name, member in self.organizations if member == account), None),
            "aws:principalaccount": account,
            "aws:principalarn": key.principal if key else None,
        }


NO_MEMBERSHIPS = Memberships()


@lru_cache(1)
def parse_memberships(source_vpcs: tuple[str, ...], organizations: tuple[str, ...]) -> Memberships:
    """Parse the settings of these names. Raise ValueError if one is malformed."""
    for each in source_vpcs:
        _strings("source_vpcs", each, r"vpc-\w+=[^=]+", "; write vpc-ID=10.0.0.0/8")
    for each in organizations:
        _strings("organizations", each, r"o-\w+=\d{12}", "; write o-ID=ACCOUNT, with an account of 12 digits")
    try:
        vpcs = tuple((name, ipaddress.ip_network(text)) for name, text in (each.split("=") for each in source_vpcs))
    except ValueError as error:
        raise ValueError(f"source_vpcs: {error}") from None
    return Memberships(vpcs, tuple(each.partition("=")[::2] for each in organizations))


class Condition(NamedTuple):
    """A test of one condition key, which is in lower case. For an address, `networks` are the parsed `values`."""

    operator: str
    key: str
    values: list[str]
    networks: list[Network]

    def holds(self, context: Context) -> bool:
        """Evaluate the condition. An absent key matches no value, so a negated operator is true for it."""
        value = context[self.key]
        if self.operator == "Null":
            return ("true" if value is None else "false") in self.values
        if self.networks:
            is_inside = value is not None and any(parse_address(value) in network for network in self.networks)
            return is_inside == (self.operator == "IpAddress")
        return (value in self.values) == (self.operator == "StringEquals")


class Statement(NamedTuple):
    """One statement of a policy.

    Attributes:
        principals: `*`, 12-digit accounts, and ARNs of users.
    """

    allows: bool
    principals: frozenset[str]
    actions: list[str]
    resources: list[str]
    conditions: list[Condition]

    def applies(self, action: str, cluster_arn: str, context: Context) -> bool:
        """Check whether the statement covers a request."""
        arns = {cluster_arn, cluster_arn.partition("/stream/")[0]}  # a cluster includes its streams
        return (
            not self.principals.isdisjoint(("*", context["aws:principalaccount"], context["aws:principalarn"]))
            and matches_action(action, self.actions)
            and any(matches(arn, pattern) for arn in arns for pattern in self.resources)
            and all(condition.holds(context) for condition in self.conditions)
        )


Policy = tuple[Statement, ...]


@lru_cache(64)
def parse_policy(text: str) -> Policy:
    """Parse a policy in AWS's JSON format. Raise InvalidPolicy if it is malformed or not fully supported."""
    try:
        if len(text.encode()) > POLICY_BYTES_MAX:
            raise ValueError(f"it is larger than {POLICY_BYTES_MAX} bytes")
        found = msgspec.convert(json.loads(text, object_pairs_hook=_without_duplicates), _PolicyDocument).statement
        return tuple(map(_statement, found if isinstance(found, list) else [found]))
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        reason = str(error).replace("Object contains unknown field", "Boreal does not evaluate the element")
        raise InvalidPolicy(f"invalid or unsupported policy: {reason}") from None


def read_policy(file: Path) -> Policy | None:
    """Parse the policy in a file, or return None if it is blank. Raise InvalidPolicy, also if unreadable."""
    try:
        text = file.read_text("utf-8")
        return parse_policy(text) if text.strip() else None
    except (OSError, ValueError, InvalidPolicy) as error:
        raise InvalidPolicy(f"cluster_policy_file {file}: {error}") from error


def is_allowed(
    key: AccessKey,
    action: str,
    cluster_arn: str,
    source_address: str | None,
    policy: Policy | None,
    memberships: Memberships = NO_MEMBERSHIPS,
) -> bool:
    """Check whether a key may perform an action, such as `dsql:DbConnect`, on a cluster.

    A Deny always wins. A key of another account needs both the action among its own and an Allow. In the cluster's
    account either is enough, except that an Allow for the whole account leaves the decision to each key's actions.

    Args:
        source_address: The caller's IP address, or None on a Unix socket, which is in no network.
    """
    context = memberships.context(key, source_address)
    statements = [each for each in policy or () if each.applies(action, cluster_arn, context)]
    if not all(each.allows for each in statements):
        return False
    has_action = matches_action(action, key.actions)
    if key.account != account_of(cluster_arn):
        return has_action and bool(statements)
    return has_action or any(not each.principals.isdisjoint(("*", key.principal)) for each in statements)


def _statement(document: _StatementDocument) -> Statement:
    principal = {"AWS": "*"} if document.principal == "*" else document.principal
    if list(principal) != ["AWS"]:
        raise ValueError(f'Principal must be "*" or have only the key "AWS", not {list(principal)}')
    names = _strings("Principal", principal["AWS"], _PRINCIPAL_PATTERN)
    actions = _strings("Action", document.action, ACTION_PATTERN)
    require_known_actions(actions, ValueError)
    conditions = []
    for operator, values in document.condition.items():
        if operator not in _OPERATORS or not values:
            raise ValueError(f"Condition {operator} on {', '.join(values) or 'no key'}: use {', '.join(_OPERATORS)}")
        keys, pattern = _OPERATORS[operator]
        for key, value in values.items():
            if key.lower() not in map(str.lower, keys):
                raise ValueError(f"Condition {operator} on {key}: use it on {', '.join(keys)}")
            texts = _strings(key, value, pattern)
            networks = [ipaddress.ip_network(each, strict=False) for each in texts if operator.endswith("IpAddress")]
            conditions.append(Condition(operator, key.lower(), texts, networks))
    return Statement(
        document.effect == "Allow",
        frozenset(account_of(name) if name.endswith(":root") else name for name in names),
        actions,
        _strings("Resource", document.resource, _RESOURCE_PATTERN, _RESOURCE_ADVICE),
        conditions,
    )


def _strings(element: str, value: Strings, pattern: str, advice: str = "") -> list[str]:
    values = [value] if isinstance(value, str) else value
    if not values:
        raise ValueError(f"{element} is empty")
    for each in values:
        if not re.fullmatch(pattern, each, re.ASCII):
            raise ValueError(f"{element} {each!r} is not supported{advice}")
    return values


def _without_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    """Build a JSON object. A repeated key is an error, because it would silently replace a statement or condition."""
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("an object has the same key twice")
    return found
