"""A node's condition follows its history, and reaches other hosts in the fields that release 0.2.0 reads.

Method: apply sequences of events to a condition, and pass each condition through a host's presence.
"""

from __future__ import annotations

from functools import partial
from unittest.mock import Mock

import pytest

from deploy.control.fleet.links import Links, Presence
from deploy.control.fleet.nodes import LocalNodes
from deploy.control.service.clusters import Cluster, Membership
from deploy.control.service.node_condition import NodeCondition
from tests.deploy.control.fleet.one_host import context_with

EVENTS = {
    "locks": NodeCondition.without_key,
    "starts": NodeCondition.with_key,
    "fails": partial(NodeCondition.after_failures, has_had_clients=False),
    "crashes": partial(NodeCondition.after_failures, has_had_clients=True),
    "runs": NodeCondition.after_good_run,
}


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ("fails starts", "FAILING"),
        ("fails crashes starts", "CRASHING"),
        ("crashes fails", "FAILING"),
        ("crashes starts runs", "WORKING"),
        ("locks starts", "WORKING"),
        ("locks fails", "LOCKED_AND_FAILING"),
        ("fails locks starts", "FAILING"),
        ("fails starts locks runs", "LOCKED"),
    ],
)
def test_histories(history: str, expected: str) -> None:
    condition = NodeCondition.WORKING
    for event in history.split():
        condition = EVENTS[event](condition)
    assert condition.name == expected


@pytest.mark.parametrize(
    ("condition", "fields"),
    [
        (NodeCondition.WORKING, ""),
        (NodeCondition.FAILING, "failing"),
        (NodeCondition.CRASHING, "failing crashing"),
        (NodeCondition.DAMAGED, "failing damaged"),
        (NodeCondition.UNFIT, "failing unfit"),
        (NodeCondition.LOCKED, "locked"),
        (NodeCondition.LOCKED_AND_FAILING, "failing locked"),
    ],
)
def test_a_presence_carries_each_condition(condition: NodeCondition, fields: str) -> None:
    record = Cluster(
        identifier="c", account="1", placement="p", membership=Membership("p", 7, "full", False, Mock(), ())
    )
    is_damaged = condition is NodeCondition.DAMAGED
    supervised = NodeCondition.CRASHING if is_damaged else condition  # Damage must not pass for the tenant's fault.
    supervisor = Mock(nodes_where=lambda test: {"c"} if test(supervised) else set())
    links = Links(Presence("host", ("", 0), ""), (Mock(), Mock()), Mock())
    context = context_with(links=links, store=Mock(all=list, get={"c": record}.get), supervisor=supervisor)

    LocalNodes(context, Mock(), Mock()).announce_conditions({"c"} if is_damaged else set())

    presence = links.present["host"]
    names = ("failing", "crashing", "damaged", "unfit", "locked")
    assert [name for name in names if getattr(presence, name)] == fields.split()
    assert presence.condition("p", 7) is condition
    assert presence.condition("p", 8) is not NodeCondition.UNFIT
