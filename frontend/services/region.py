"""The SQL nodes of this node's region: which of them are alive, and requests between them.

    region.serve(SESSIONS, lambda link, database, reply: reply(rows_of(database)))    once, on every node
    region.ask_all(SESSIONS, database, done)        done({node name: rows}), from the nodes that answer

`region.links` has a channel (`journal.channel`) to every other live node. It is empty on a single node, so
callers skip all of this with `if region.links`. A session waits for answers with
`frontend.session.state.region_requests.ask_region`.

**Links.** Once a second, a node connects to each node of its roster to which it has no link, and sends its state on all
links. Either end of a channel can use it, so it is enough that one of two nodes knows the other. If both connect at the
same time, each uses the channel that it gets first. A link ends with its channel, which limits the wait for a dead node
to `SILENT_SECONDS`.

**The coordinator** of a region runs its background jobs. It is the live node that has been in service for the longest
time, so a node that restarts, was cut off or was not ready does not take the role back. There is no election: during a
partition two nodes may both have the role, so nothing that must be correct can depend on it. A single node's main
process always has the role, also while it stalls, because its secondary processes can commit nothing without it.

**Other regions.** Their SQL nodes have `distant_links`, which serve the locks (`frontend.locks.peers`), signals
and the views of sessions, locks and statements. A slow member that has lost its quorum makes no new link. It serves no
client, and each link would make the other region's writers wait for its tokens until the link broke again.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping, Set
from functools import partial
from typing import Any

import msgspec

from journal.channel import SILENT_SECONDS, Body, Channel, Endpoint, Kind, Reply, Result
from journal.configuration import Peer

ANSWER_SECONDS_MAX = 2.0
"""How long a statement or a login waits for a node that it can do without."""

JOIN_SECONDS_MAX = 2.0
"""How long a starting node waits for the nodes of its roster, some of which may be dead."""

MISSED_SECONDS = 60.0
"""How long a lost node stays in `Region.lost_at`. After that it is assumed to have been stopped on purpose."""

_NEVER_US = 1 << 62
_RETRY_SECONDS = 0.05
_HAS_TOKENS = -1

logger = logging.getLogger(__name__)


class _State(msgspec.Struct, array_like=True):
    """What a node tells the others about itself.

    Attributes:
        started_us: Distinguishes the processes that have had this name.
        since_us: Since when it has been in service, in microseconds since the Unix epoch.
        linked: The addresses of the nodes to which it has links, by name. Only in a reply.
        appointment: `_HAS_TOKENS`. Version 0.2.0 sends 0 or more, and makes the highest its lock manager.
    """

    name: str
    started_us: int
    since_us: int
    linked: dict[str, Peer] = {}
    appointment: int = 0


_STATE = Kind[_State, _State]("node state")
_LEAVE = Kind[_State, None]("leave region")


class Region:
    """This node's view of the SQL nodes in its region. With the default arguments, the node is alone.

    The owner awaits `join` before it accepts clients, calls `maintain` once a second, and `leave` when it has drained.

    Args:
        name: The name of this node. The SQL nodes of one host have different names, but one certificate.
        roster: Returns the addresses of the nodes that may be serving SQL in this region, by name.
        monotonic: A monotonic clock, in seconds.
        wall_us: The wall clock, in microseconds since the Unix epoch.
        since_us: When this node entered service, if not now.
        distant_roster: The same as `roster` for all other regions.

    Attributes:
        label: The name of the region.
        links: The channels to the other live nodes, by name.
        coordinator: The link to the region's coordinator, or None if this node has that role.
        distant_links: The channels to the live nodes of other regions, by name.
        sought: The nodes to which `seek` is still connecting, those of other regions to which `join` is, and those
            whose link has just broken, while the first attempt to connect again lasts.
        has_distant_nodes: Whether another region has had a SQL node since this node started.
        is_congested: Checks whether this node is a slow member (`journal.raft.slowness`) that has no quorum now.
        on_change: Called when the links or `sought` may have changed.
        lost_at: The monotonic time, in seconds, at which each recently lost node was lost, by name.
        left_at: The same for the nodes of all regions that have recently stopped on purpose.
        siblings, main: If this is one of a node's several `processes`, the names of the others, and that of
            the main process unless it is this one. Otherwise both are empty.
        is_sibling: Checks whether a node number is that of one of the `siblings`.
        fixed_coordinator: The name of the main process if the region is a single node, otherwise "".
    """

    def __init__(
        self,
        name: str = "",
        endpoint: Endpoint | None = None,
        roster: Callable[[], Mapping[str, Peer]] = dict,
        monotonic: Callable[[], float] = time.monotonic,
        wall_us: Callable[[], int] = lambda: time.time_ns() // 1000,
        since_us: int = 0,
        distant_roster: Callable[[], Mapping[str, Peer]] = dict,
    ) -> None:
        self.name = name
        self.label = "" if endpoint is None else endpoint.region
        self.wall_us = wall_us
        self.links: dict[str, Channel] = {}
        self.coordinator: Channel | None = None
        self.distant_links: dict[str, Channel] = {}
        self.sought: set[str] = set()
        self.has_distant_nodes = False
        self.is_congested: Callable[[], bool] = lambda: False
        self.on_change: Callable[[], None] = lambda: None
        self.lost_at: dict[str, float] = {}
        self.left_at: dict[str, float] = {}
        self.siblings: Set[str] = frozenset()
        self.main = self.fixed_coordinator = ""
        self.is_sibling: Callable[[int], bool] = lambda node_id: False
        self._endpoint = endpoint
        self._roster = roster
        self._distant_roster = distant_roster
        self._monotonic = monotonic
        self._own = _State(name, wall_us(), since_us or wall_us(), appointment=_HAS_TOKENS)
        self._states: dict[str, _State] = {}  # of the nodes in `links` and `distant_links`
        self._connecting: dict[str, asyncio.Task[_State | None]] = {}
        self._coordinator_name = name
        self._quorum_at = monotonic()
        self._has_left = False
        self.serve(_STATE, self._on_state)
        self.serve(_LEAVE, self._on_leave)

    @property
    def _all_links(self) -> dict[str, Channel]:
        return self.links | self.distant_links

    @property
    def _is_cut_off(self) -> bool:
        """Check whether this node has had no quorum for a while, which is also true after this process was paused."""
        return self._monotonic() - self._quorum_at > SILENT_SECONDS

    @property
    def _refuses_distant_links(self) -> bool:
        return self._is_cut_off and self.is_congested()

    def lock_links(self) -> dict[str, Channel]:
        """Return the links to the nodes of all regions that exchange lock tokens, by name."""
        return {name: link for name, link in self._all_links.items() if self._states[name].appointment == _HAS_TOKENS}

    def known_names(self) -> set[str]:
        """Return the names of all other nodes that may be serving SQL, in any region, whether or not they are live."""
        return (self.expected_names() | {*self.lost_at, *self.siblings}) - {self.name, ""}

    def expected_names(self) -> set[str]:
        """Return the names in the rosters and those of the live nodes. A gateway whose lease has ended is not one."""
        return {*self._roster(), *self._distant_roster(), *self._all_links, self.main}

    # ── requests ───────────────────────────────────────────────────────────────────────────────────────────────────

    def serve(self, kind: Kind[Body, Any], handler: Callable[[Channel, Body, Reply], None]) -> None:
        """Register the handler for one kind of message. It runs on the event loop, and must not block or raise."""
        if self._endpoint is not None:
            self._endpoint.serve(kind, handler)

    def ask_all(
        self,
        kind: Kind[Body, Result],
        body: Body,
        done: Callable[[dict[str, Result]], None],
        *,
        seconds_max: float | None = None,
        is_final: Callable[[Result], bool] = lambda reply: False,
        among: Set[str] | None = None,
    ) -> None:
        """Send a request to all other live nodes, and call `done` with the replies by node name.

        Nodes that are lost meanwhile or reply None are left out. Without other nodes, `done` is called immediately.

        Args:
            seconds_max: Leave out the nodes that have not replied after this time.
            is_final: Checks whether a reply makes the remaining ones unnecessary.
            among: Ask only the nodes with these names, which may be in any region.
        """
        replies: dict[str, Result] = {}
        awaited: dict[Channel, int] = {}
        links = self.links if among is None else {name: link for name, link in self._all_links.items() if name in among}
        if not links:
            done(replies)
            return

        def finish() -> None:
            if timer is not None:
                timer.cancel()
            for link, number in awaited.items():
                link.forget(number)
            done(replies)

        def replied(name: str, link: Channel, reply: Result | None) -> None:
            del awaited[link]
            if reply is not None:
                replies[name] = reply
            if not awaited or (reply is not None and is_final(reply)):
                finish()

        timer = None if seconds_max is None else asyncio.get_running_loop().call_later(seconds_max, finish)
        for name, link in links.items():
            awaited[link] = link.request(kind, body, partial(replied, name, link))

    # ── called by the owner ────────────────────────────────────────────────────────────────────────────────────────

    def seek(self, peers: Mapping[str, Peer]) -> None:
        """Start connecting to nodes whose region is not known yet, ahead of `join`. Locks wait for that."""
        self._connect(peers)
        self.sought |= self._connecting.keys() & peers.keys()
        self._choose_coordinator()

    async def join(self, others: Mapping[str, Peer] | None = None, distant: Mapping[str, Peer] | None = None) -> None:
        """Connect to the nodes of the rosters, `others` and the `distant` ones, so that the coordinator is known.

        The first node that answers says which are alive. The others are not waited for, and none for longer than
        `JOIN_SECONDS_MAX`. Only locks wait for the nodes of other regions.
        """
        self.sought |= self._connect_distant(distant or {})
        self._choose_coordinator()
        deadline = self._monotonic() + JOIN_SECONDS_MAX
        peers = {**(others or {}), **self._roster()}  # a standby's first client must not wait for the lost voter
        awaited = self._connect({name: peer for name, peer in peers.items() if name not in self.lost_at})
        has_answer = False
        while awaited and (seconds := deadline - self._monotonic()) > 0:
            await asyncio.wait(awaited, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            states = [state for task in awaited if task.done() and not task.cancelled() and (state := task.result())]
            awaited = [task for task in awaited if not task.done()]
            if states and not has_answer:
                has_answer, awaited = True, self._connect(states[0].linked)

    def maintain(self, *, has_quorum: bool, is_ready: bool = True) -> None:
        """Send this node's state, and connect to the nodes of the roster that have no link.

        Args:
            has_quorum: Whether this node is in contact with a majority of the journal's members.
            is_ready: Whether it can read tables. The coordinator runs the cluster-wide jobs, which need to.
        """
        now = self._monotonic()
        if self._is_cut_off or not is_ready or self._own.since_us == _NEVER_US:
            self._own.since_us = self.wall_us() if has_quorum and is_ready else _NEVER_US
        if has_quorum:
            self._quorum_at = now
        self.lost_at = {name: at for name, at in self.lost_at.items() if now - at < MISSED_SECONDS}
        self.left_at = {name: at for name, at in self.left_at.items() if now - at < MISSED_SECONDS}
        self._connect(self._roster())
        self._connect_distant({})
        self._announce()

    def _announce(self) -> None:
        for link in self._all_links.values():
            link.send(_STATE, self._own)
        self._choose_coordinator()

    def leave(self) -> None:
        """Tell the other nodes that this one is stopping on purpose, so that they do not warn their clients."""
        self._has_left = True
        for task in self._connecting.values():
            task.cancel()
        for link in self._all_links.values():
            link.send(_LEAVE, self._own)
            link.flush()
        self.links, self.distant_links, self._states = {}, {}, {}
        self._choose_coordinator()

    # ── links ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _connect_distant(self, others: Mapping[str, Peer]) -> set[str]:
        """Start connecting to the nodes of other regions that have no link, and return their names."""
        peers = {**others, **self._distant_roster()}
        self.has_distant_nodes |= bool(peers)
        if not self._refuses_distant_links:
            self._connect(peers)
        return self._connecting.keys() & peers.keys()

    def _connect(self, peers: Mapping[str, Peer]) -> list[asyncio.Task[_State | None]]:
        """Start connecting to those of these nodes that have no link, and return the attempts."""
        if self._endpoint is None or not self._endpoint.region or self._has_left:
            return []
        names = [name for name in peers if name != self.name and name not in self._states]
        for name in names:
            if name not in self._connecting:
                self._connecting[name] = asyncio.get_running_loop().create_task(self._greet(name, peers[name]))
        return [self._connecting[name] for name in names]

    async def _greet(self, name: str, peer: Peer) -> _State | None:
        """Open a link and return the other node's state, or None if it is unreachable or does not serve SQL."""
        assert self._endpoint is not None
        channel, state, deadline = None, None, self._monotonic() + JOIN_SECONDS_MAX
        try:
            channel = await self._endpoint.connect(peer)
            while state is None and not channel.is_closed and self._monotonic() < deadline:
                try:
                    state = await channel.call(_STATE, self._own)
                except ConnectionError:  # it accepts channels before it serves SQL
                    await asyncio.sleep(_RETRY_SECONDS)
            if state is not None:
                self._note(channel, state)
        except OSError as error:
            logger.debug("could not connect to %s: %s", name, error)
        finally:
            del self._connecting[name]
            if channel is not None and state is None:
                channel.close()
            if name in self.sought:
                self.sought.remove(name)
                self._choose_coordinator()
        return state

    def _on_state(self, channel: Channel, state: _State, reply: Reply) -> None:
        is_new = self.links.get(state.name) is not channel and channel.region == self.label
        self._note(channel, state)
        linked = {name: peer for name, peer in self._roster().items() if name in self.links} if is_new else {}
        reply(msgspec.structs.replace(self._own, linked=linked))

    def _note(self, channel: Channel, state: _State) -> None:
        """Record a node's state, and make `channel` the link to it unless there is one."""
        name, is_distant = state.name, channel.region != self.label
        links, others = (self.distant_links, self.links) if is_distant else (self.links, self.distant_links)
        if self._has_left or name == self.name or name in others:
            channel.close()  # or the roster had an address that now belongs to another node
            return
        if name in links and self._states[name].started_us != state.started_us:
            links[name].close()
            self._end_link(name, links[name])
        if name not in links and is_distant and self._refuses_distant_links:
            channel.close()
        if name not in links and not channel.is_closed:
            links[name], channel.may_be_silent = channel, name == self.fixed_coordinator
            channel.on_closed.append(partial(self._on_closed, name))
            self.lost_at.pop(name, None)
            self.left_at.pop(name, None)
            self.has_distant_nodes |= is_distant
            if is_distant:
                logger.info("linked to %s in region %s", name, channel.region)
            else:
                logger.info("%s serves SQL in this region", name)
        if name in links:
            self._states[name] = state
            self._choose_coordinator()

    def _on_leave(self, channel: Channel, state: _State, reply: Reply) -> None:
        if (link := self._all_links.get(state.name)) is not None:
            self._end_link(state.name, link)
        self.lost_at.pop(state.name, None)
        self.left_at[state.name] = self._monotonic()

    def _on_closed(self, name: str, link: Channel) -> None:
        """Connect again immediately. A link also breaks when its route changes, and the locks should outlast that."""
        if self._all_links.get(name) is not link:
            return
        distant = {} if self._refuses_distant_links else self._distant_roster()
        peer = {**self._roster(), **distant}.get(name)
        if peer is not None:
            self.sought.add(name)
        self._end_link(name, link)
        if peer is not None:
            self._connect({name: peer})

    def _end_link(self, name: str, link: Channel) -> None:
        if self.distant_links.get(name) is link:
            del self.distant_links[name], self._states[name]
            logger.info("lost the link to %s in region %s", name, link.region)
            self._choose_coordinator()
        elif self.links.get(name) is link:
            del self.links[name], self._states[name]
            logger.info("lost contact with %s, which served SQL in this region", name)
            self.lost_at[name] = self._monotonic()
            self._choose_coordinator()

    def _choose_coordinator(self) -> None:
        states = self._own, *map(self._states.__getitem__, self.links)
        name = min([(state.name != self.fixed_coordinator, state.since_us, state.name) for state in states])[2]
        if name != self._coordinator_name and not self._has_left:
            logger.info("%s now coordinates this region", name)
        self._coordinator_name, self.coordinator = name, self.links.get(name)
        self.on_change()
