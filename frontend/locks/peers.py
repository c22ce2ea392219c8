"""The other SQL nodes as the lock table sees them: their tokens, their messages, and what happens when one is lost.

    expected ──OPEN──▶ linked ──its channel ends──▶ lost ──`LOST_SECONDS`, or a new link──▶ forgotten
        └── `JOIN_SECONDS_MAX` ──▶ forgotten    └──it says that it stops──▶ forgotten

A node asks only the peers that it has, so two nodes without a link can grant the same lock. The journal then lets only
one of the holders commit. A lost peer's rows and relations are free once the attempt to connect again has failed, and
this node has all acknowledged commits. Its advisory locks last longer, because a session can rely on one for hours
(`frontend.locks.takeovers`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Set
from functools import partial
from typing import Protocol
from weakref import WeakSet

from frontend.locks.frontier import ViewFrontier
from frontend.locks.messages import ANSWER, ASK, OPEN, WITHDRAW, Answer, Ask
from frontend.locks.table import KEY_SHARE, NEAR, NEW
from frontend.locks.tokens import (
    ADVISORY_KEYS,
    ALL_TOKENS,
    END,
    INSERT,
    INTEGER_KEYS,
    RELATION_BITS,
    ROW_BITS,
    Span,
    TokenBits,
    TokenMap,
    mode_of,
)
from journal.channel import Channel, Reply

JOIN_SECONDS_MAX = 2.0
"""How long locks wait for a node to which a link is being made."""

LOST_SECONDS = 10.0
"""How long a lost node keeps its advisory locks."""

PROBE_SECONDS = 0.2
PROBES_MAX = 10
"""The link to a node that owes an answer ends when this many probes, one every `PROBE_SECONDS`, are unanswered."""

_MESSAGES_PER_STEP = 100

Message = Ask | Answer | int


class Peer:
    """One other node, for the duration of one link.

    Attributes:
        link: None while the node is expected or lost. It then answers nothing.
        is_distant: Whether it is in another region.
        tokens: What this node has of the tokens that the two share.
        earlier: The tokens of the previous link, until the first answer on this one. They serve the weak modes, so
            that a new link to a slow node stops no writer. They are never given away.
        row_bits, relation_bits: The meaning of the tokens.
        inbox: Its messages that have not been handled yet, with the monotonic times of their arrival. None waits for
            much longer than `journal.channel.SILENT_SECONDS`, which bounds their number.
    """

    __slots__ = ("earlier", "inbox", "is_distant", "link", "name", "relation_bits", "row_bits", "tokens")

    def __init__(self, name: str, link: Channel | None, *, is_distant: bool, is_first: bool) -> None:
        self.name = name
        self.link = link
        self.is_distant = is_distant
        self.row_bits, self.relation_bits = ROW_BITS[is_first], RELATION_BITS[is_first]
        self.tokens = TokenMap()
        self.earlier: TokenMap | None = None
        self.inbox: deque[tuple[Message, float]] = deque()

    def bits(self, key: bytes) -> TokenBits:
        """Return the meaning of the tokens for a token key."""
        return self.row_bits if key < INTEGER_KEYS else self.relation_bits

    def adapt(self, request: int) -> int:
        """Return a request as it concerns this peer. Asking within a region is cheap, so inserts wait there."""
        return request if self.is_distant or request & NEAR else request & ~NEW

    def allows(self, key: bytes, request: int) -> bool:
        """Check whether this node may grant a request for a token key without asking that one. Hot path."""
        mode = mode_of(key, self.adapt(request))
        needed = self.bits(key).needed[mode]
        if self.tokens.at(key) & needed == needed:
            return True
        is_weak = mode == KEY_SHARE or (mode == INSERT and key < INTEGER_KEYS)
        return is_weak and self.earlier is not None and self.earlier.at(key) & needed == needed


class PeerUser(Protocol):
    """The lock table."""

    def handle(self, peer: Peer, message: Message) -> None: ...

    def peer_changed(self, peer: Peer) -> None:
        """React to a peer that is new, has lost its link, or is forgotten. It answers no earlier request."""

    def unlocked_spans(self, low: bytes, high: bytes) -> Iterable[Span]: ...

    def shareable_keys(self) -> Iterable[bytes]: ...

    def awaited_peers(self) -> Iterable[Peer]: ...


class Peers:
    """All peers of this node. The owner passes the messages of `handlers` on.

    Args:
        name, region: Those of this node.
        monotonic: A monotonic clock, in seconds.

    Attributes:
        by_name: The current peers.
        catch_up: Calls back when this node has the commits of a node that it has lost, or cannot get them.
        probes: False if a slow peer must not be taken for a lost one, as among the processes of a single node.
    """

    def __init__(
        self, name: str, region: str, user: PeerUser, frontier: ViewFrontier, monotonic: Callable[[], float]
    ) -> None:
        self.name = name
        self.by_name: dict[str, Peer] = {}
        self.catch_up: Callable[[Callable[[], None]], object] = lambda callback: callback()
        self.probes = True
        self.frontier = frontier
        self._region = region
        self._user = user
        self._monotonic = monotonic
        self._by_link: dict[Channel, Peer] = {}
        self._opened: WeakSet[Channel] = WeakSet()
        self._expected: Set[str] = frozenset()
        self._reconnecting: set[Peer] = set()  # the lost peers that keep their rows for now
        self._probe_timer: asyncio.TimerHandle | None = None
        self._has_left = False

    def serve(self, serve: Callable[..., None]) -> None:
        """Register the handlers of the messages with `serve(kind, handler)`."""
        serve(OPEN, self._on_open)
        for kind in (ASK, ANSWER, WITHDRAW):
            serve(kind, self._on_message)

    # ── links ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def update(self, links: Mapping[str, Channel], sought: Set[str]) -> None:
        """Follow the links to the other SQL nodes, by name. `sought` are the nodes that are being connected."""
        if self._has_left:
            return
        for name, link in links.items():
            if self.name < name and link not in self._opened and not link.is_closed:
                link.send(OPEN, self.name)
                self._open(name, link)

        # A node that is about to send OPEN may hold locks already. It is awaited once for each link.
        expected, before = {*sought, *links}, self._expected
        self._expected = expected
        for name in sorted(expected - before - self.by_name.keys()):
            is_distant = name not in links or links[name].region != self._region
            peer = Peer(name, None, is_distant=is_distant, is_first=False)
            self._replace(name, peer)
            asyncio.get_running_loop().call_later(JOIN_SECONDS_MAX, self._forget, peer)
        for absent in [self.by_name[name] for name in sorted(self.by_name.keys() & before - expected)]:
            if absent in self._reconnecting:
                self._give_up(absent)
            elif absent.link is None and len(absent.tokens) == 1:
                self._forget(absent)

    def forget_ended(self, may_be_running: Set[str]) -> None:
        """Free the advisory locks of the lost nodes that are not among these names."""
        for peer in [each for each in self.by_name.values() if each.link is None and each.name not in may_be_running]:
            if peer.tokens.at(b"") == ALL_TOKENS:  # Its last commits have been awaited.
                self._forget(peer)

    def leave(self) -> None:
        """Tell the peers that this node holds no lock any more, so that they need not wait for it."""
        self._has_left = True
        for link in self._by_link:
            link.send(ANSWER, Answer(0, self.frontier.snapshot, [], is_last=True))
            link.flush()

    def _on_open(self, link: Channel, name: str, reply: Reply) -> None:
        if self._has_left:
            link.send(ANSWER, Answer(0, self.frontier.snapshot, [], is_last=True))
        else:
            self._open(name, link)

    def _open(self, name: str, link: Channel) -> None:
        """Begin to share tokens. The other node gets those for the weak modes, except where a lock conflicts."""
        peer = Peer(name, link, is_distant=link.region != self._region, is_first=self.name < name)
        self._opened.add(link)
        self._by_link[link] = peer
        link.on_closed.append(self._on_closed)
        if (previous := self.by_name.get(name)) is not None:
            peer.earlier = previous.tokens if previous.earlier is None else previous.earlier

        given = []
        for low, high, bits in ((b"", INTEGER_KEYS, peer.row_bits), (INTEGER_KEYS, END, peer.relation_bits)):
            peer.tokens.add(low, high, bits.minted)
            for span in self._user.unlocked_spans(low, high):
                given += peer.tokens.remove(*span, bits.minted)
        for key in self._user.shareable_keys():
            given += peer.tokens.remove(key, key + b"\0", peer.bits(key).given[KEY_SHARE])
        link.send(ANSWER, Answer(0, self.frontier.snapshot, given))
        self._replace(name, peer)

    def _replace(self, name: str, peer: Peer) -> None:
        previous, self.by_name[name] = self.by_name.get(name), peer
        if previous is not None:
            if previous.link is not None:  # Its other end belongs to an earlier process, or has been closed.
                previous.link.close()
            self._unlink(previous)

        # This makes the waiters ask the new peer. A second call, for that peer, would put them into its queues twice.
        self._user.peer_changed(previous or peer)

    def _unlink(self, peer: Peer) -> None:
        if peer.link is not None:
            del self._by_link[peer.link]
            peer.link = None
            peer.inbox.clear()

    def _on_closed(self, link: Channel) -> None:
        if (peer := self._by_link.get(link)) is None:
            return
        if any(isinstance(message, Answer) and message.is_last for message, _ in peer.inbox):
            return  # It is forgotten when its last commits have been applied.
        self._unlink(peer)
        self._user.peer_changed(peer)
        loop = asyncio.get_running_loop()
        loop.call_later(LOST_SECONDS, self._forget, peer)

        # A new link preserves the locks of both nodes. It gets the time that the probes would still have taken.
        self._reconnecting.add(peer)
        if peer.name in self._expected and (probes_left := PROBES_MAX - link.unanswered_probes_count) > 0:
            loop.call_later(probes_left * PROBE_SECONDS, self._give_up, peer)
        else:
            self._give_up(peer)

    def _give_up(self, peer: Peer) -> None:
        if peer in self._reconnecting:
            self._reconnecting.remove(peer)
            if self.by_name.get(peer.name) is peer:
                self.catch_up(partial(self._take_rows, peer))

    def _take_rows(self, peer: Peer) -> None:
        peer.tokens.add(b"", ADVISORY_KEYS, ALL_TOKENS)
        peer.earlier = None
        self._user.peer_changed(peer)

    def _forget(self, peer: Peer) -> None:
        if self.by_name.get(peer.name) is peer:
            del self.by_name[peer.name]
            self._unlink(peer)
            self._user.peer_changed(peer)

    def watch(self) -> None:
        """Probe the peers that owe an answer, until none does. A silent node is thus lost sooner than its channel."""
        if self._probe_timer is None and self.probes:
            self._probe_timer = asyncio.get_running_loop().call_later(PROBE_SECONDS, self._probe)

    def _probe(self) -> None:
        self._probe_timer = None
        for peer in dict.fromkeys(self._user.awaited_peers()):
            if peer.link is not None:
                peer.link.probe(PROBES_MAX)
                self.watch()

    # ── messages ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _on_message(self, link: Channel, message: Message, reply: Reply) -> None:
        if (peer := self._by_link.get(link)) is not None:
            peer.inbox.append((message, self._monotonic()))
            if len(peer.inbox) == 1:
                self._await_first(peer)

    def _await_first(self, peer: Peer) -> None:
        if peer.inbox:
            message, since = peer.inbox[0]
            self.frontier.when_applied(_awaited_snapshot(message), partial(self._handle, peer), since)

    def _handle(self, peer: Peer) -> None:
        """Handle the first message, and some of those that follow and need not wait.

        A request waits behind an answer. The session that has asked for tokens thus uses them before they go back.
        """
        for _ in range(_MESSAGES_PER_STEP):
            if not peer.inbox:
                return
            message, _ = peer.inbox.popleft()
            if isinstance(message, Answer) and message.is_last:
                self._forget(peer)
            else:
                self._user.handle(peer, message)
            if not peer.inbox:
                return
            if _awaited_snapshot(peer.inbox[0][0]) > self.frontier.snapshot:
                break
        asyncio.get_running_loop().call_soon(self._await_first, peer)


def _awaited_snapshot(message: Message) -> int:
    return message.snapshot if isinstance(message, Answer) else 0
