"""Brings membership changes to a journal's leader, on whichever host that runs. Every order can be repeated."""

from __future__ import annotations

import asyncio

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.nodes import member_setting
from deploy.control.fleet.state import Node, Placement
from deploy.control.service.clusters import DATA_NAME
from deploy.server.admin.api import MemberChange, MemberOrder, send_admin_request
from journal.channel import Kind

ORDER_SECONDS_MAX = 30.0
"""After this time an order makes way for other placements. A member that is catching up continues later."""
_POLL_SECONDS = 0.1
_ORDER = Kind[tuple[str, str, MemberOrder], bool]("member order")


class MemberOrders:
    """Sends and serves the orders of one host. Methods raise Unavailable on a timeout, or if the placement changes."""

    def __init__(self, context: HostContext) -> None:
        self._state = context.state
        self._links = context.links
        self._store = context.store
        context.links.serve(_ORDER, self._serve)

    async def send(self, placement: Placement, change: MemberChange, node: Node, successor: str = "") -> None:
        """Offer a change to each member until the leader has committed it."""
        member = member_setting(placement, node, self._state.hosts[node.host])
        order = MemberOrder(
            change, member.name, member.host, member.port, member.witness, is_repeatable=True, successor=successor
        )

        # This host does not know the leader, and the other members refuse. An order ends with its plan, so that a
        # steward which has been superseded does not undo the work of its successor.
        deadline, reasons = machine.monotonic() + ORDER_SECONDS_MAX, {}
        while machine.monotonic() < deadline and self._is_current(placement):
            for each in placement.nodes:
                try:
                    await self._links.call(each.host, _ORDER, (each.identifier, placement.journal, order))
                    return
                except Unavailable as error:
                    reasons[each.host] = f"host {each.host}: {error}"
            await asyncio.sleep(_POLL_SECONDS)
        raise Unavailable(f"{change} {member.name}: {'; '.join(reasons.values()) or 'the plan has changed'}")

    async def give_vote(self, placement: Placement, node: Node) -> None:
        """Make a node the only voter of its slot. Concurrent calls for two nodes leave at least one with a vote."""
        # The promotion comes first, and the leader demotes a sibling only while the named successor votes.
        await self.send(placement, "promote", node)
        for each in placement.siblings(node):
            await self.send(placement, "demote", each, node.name)

    def _is_current(self, placement: Placement) -> bool:
        current = self._state.placements.get(placement.key)
        return current is not None and _plan_of(current) == _plan_of(placement)

    async def _serve(self, request: tuple[str, str, MemberOrder]) -> bool:
        # A restored cluster has the same identifier and another journal, which must not get the orders of the old one.
        identifier, journal, order = request
        record = self._store.get(identifier)
        if record is None or record.membership is None or record.membership.journal != journal:
            raise Unavailable("it has no such member yet")
        await asyncio.to_thread(send_admin_request, self._store.directory(identifier) / DATA_NAME, order)
        return True


def _plan_of(placement: Placement) -> object:
    return placement.journal, [(node.number, node.state) for node in placement.nodes]
