"""Shares: the part of the feed that a receiver needs, and how a member divides its events into them.

| receiver                       | interest           | receives                                                      |
| ------------------------------ | ------------------ | ------------------------------------------------------------- |
| storage node                   | its key ranges     | the writes in them; events without any are left out           |
| gateway                        | no values          | every key; of the values, only the short and the hot ones     |
| gateway with a change stream   | everything         | every write                                                   |

Every receiver receives all writes to system keys, and the last event of each batch, which moves its frontier.

A share is named by a digest of its interest. Receivers with the same interest therefore cost one encoding, and a
receiver can tell from the name alone whether a share is complete for it, whichever way it has arrived.

Hot path: `Divider.divide` runs once per batch. Its work depends on the number of writes and their replicas, and not on
the number of receivers. Measured by tests/journal/remote/bench_feed.py.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import cached_property
from operator import attrgetter

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from journal.channel import encode
from journal.event import FIRST_TABLE, JOURNAL_ONLY, Event, Write, WriteKind, decode_writes, encode_writes

WITHHELD = b"\xc1"
"""Stands for a value that was not sent. A reader that mistakes a real value for it only has to fetch that value."""

SHORT_BYTES_MAX = 32
"""A value of this size is always sent. It takes no more room than its key and its share of the event."""

HOT_KEYS_MAX = 5_000
HOT_BYTES_MAX = 4 << 10
"""A value up to this size is sent if its key is *hot*: among the last `HOT_KEYS_MAX` keys, or twice as many, that had a
longer value than `SHORT_BYTES_MAX`. Some gateway will probably read it for the next write."""

COMMON = 0
"""The name of the share that every receiver with ranges receives in addition to its own."""

_FRAGMENTS_KEPT = 8
_DERIVE = int(WriteKind.DERIVE)

KeyRanges = Iterable[tuple[bytes, bytes]]
"""Pairs (low, high), which stand for the keys with low <= key < high. They may overlap."""

decode_events = msgspec.msgpack.Decoder(list[Event]).decode


def _merged(ranges: KeyRanges) -> tuple[tuple[bytes, bytes], ...]:
    """Return the same keys as the fewest ranges, in key order."""
    merged: list[tuple[bytes, bytes]] = []
    for low, high in sorted(ranges):
        if merged and low <= merged[-1][1]:  # It overlaps or touches the previous range.
            previous_low, previous_high = merged[-1]
            merged[-1] = previous_low, max(high, previous_high)
        elif low < high:
            merged.append((low, high))
    return tuple(merged)


class Interest(msgspec.Struct, array_like=True, frozen=True, dict=True):
    """What a receiver needs of the writes to tables.

    Attributes:
        ranges: The keys, or None for all.
        has_values: False if values may be `WITHHELD`. It is always True with `ranges`.
    """

    ranges: tuple[tuple[bytes, bytes], ...] | None = None
    has_values: bool = True

    @classmethod
    def of(cls, ranges: KeyRanges | None) -> Interest:
        """Return the interest in the whole writes of some key ranges, or of all keys."""
        return cls(None if ranges is None else _merged(ranges))

    @cached_property
    def share(self) -> int:
        """Return the name of this interest's share."""
        return int.from_bytes(hashlib.sha256(encode(self)).digest()[:8]) | 1  # An odd name is never `COMMON`.

    def __or__(self, other: Interest) -> Interest:
        """Return the narrowest interest that includes both."""
        if self.ranges is None or other.ranges is None:
            return Interest(None, self.has_values or other.has_values)
        return Interest.of(self.ranges + other.ranges)


EVERYTHING = Interest()
KEYS = Interest(None, has_values=False)


def events_in(shares: dict[int, Raw], interest: Interest) -> list[Event]:
    """Return a receiver's events from the shares that `Divider.divide` has made for its interest, among others."""
    if interest.ranges is None:
        return decode_events(shares[interest.share])

    # A share without writes is left out.
    common = decode_events(shares[COMMON])
    own = shares.get(interest.share)
    if own is None:
        return common

    # An event in both has the common writes in its own version too, so that one wins.
    by_position = {each.position: each for each in common + decode_events(own)}
    return sorted(by_position.values(), key=attrgetter("position"))


class HotKeys:
    """The keys that have recently been written with long values, in two generations."""

    def __init__(self) -> None:
        self._young: set[bytes] = set()
        self._older: set[bytes] = set()

    def withhold(self, events: list[Event]) -> list[Event]:
        """Return copies of the next events without the values that gateways are unlikely to read soon."""
        young, older, copies = self._young, self._older, []
        for event in events:
            writes = []
            for write in event.writes:
                key, value, kind = write

                # A key is hot from its second long value on. System keys are always sent.
                if len(value) > SHORT_BYTES_MAX and key >= FIRST_TABLE:
                    if not (key in young or key in older) or len(value) > HOT_BYTES_MAX:
                        write = key, WITHHELD, kind
                    young.add(key)
                writes.append(write)
            copies.append(replace(event, writes=writes))

        # Dropping a whole generation bounds the memory without any work per key.
        if len(young) > HOT_KEYS_MAX:
            self._young, self._older = set(), young
        return copies


class Divider:
    """Divides events among a fixed set of interests.

    Attributes:
        interests: By the name of their share.
    """

    def __init__(self, interests: dict[int, Interest], hot: HotKeys) -> None:
        self.interests = interests
        self._hot = hot
        self._whole = [share for share, each in interests.items() if each.ranges is None]

        # The ends of all ranges cut the keys into intervals, so one binary search finds all shares that want a key.
        ranges = [(share, *pair) for share, each in interests.items() for pair in _merged(each.ranges or ())]
        self._edges = edges = sorted({edge for _, low, high in ranges for edge in (low, high)})
        self._owners: list[list[int]] = [[] for _ in range(len(edges) + 1)]  # of the keys below each edge, and above
        for share, low, high in ranges:
            for place in range(bisect_right(edges, low), bisect_right(edges, high)):
                self._owners[place].append(share)
        self._fragments: dict[int, dict[int, bytes]] = {}  # by Raft index, then by share

    def divide(self, events: list[Event]) -> dict[int, Raw]:
        """Return the encoded shares of a batch of small events. That of ranges without any write is left out."""
        dealt: defaultdict[int, list[Event]] = defaultdict(list)
        for share in self._whole:
            dealt[share] = self.select(events, share)

        # The interests in ranges are served in one pass. The last event goes out even without writes, in the common
        # share, because it moves the receivers' frontiers.
        if len(self._whole) < len(self.interests):
            last = events[-1]
            for event in events:
                for share, writes in self._deal(event.writes).items():
                    if writes or event is last:
                        dealt[share].append(replace(event, writes=writes))
        return {share: Raw(encode(each)) for share, each in dealt.items()}

    def _deal(self, writes: list[Write]) -> dict[int, list[Write]]:
        """Return the `COMMON` writes, and for each interest in ranges that has others, those together with them."""
        if writes and writes[0][2] == _DERIVE:  # every storage view takes these steps
            return {COMMON: writes}
        edges, owners = self._edges, self._owners
        dealt: dict[int, list[Write]] = {COMMON: []}
        for write in writes:
            key = write[0]

            # A system key goes to every share that exists so far, unless only the journal needs it.
            if key < FIRST_TABLE:
                if not key.startswith(JOURNAL_ONLY):
                    for each in dealt.values():
                        each.append(write)
                continue

            # A new share begins with the system writes so far, which keeps the order of the writes.
            for share in owners[bisect_right(edges, key)]:
                if share in dealt:
                    dealt[share].append(write)
                else:
                    dealt[share] = [*dealt[COMMON], write]
        return dealt

    def select(self, events: list[Event], share: int) -> list[Event]:
        """Return one share of a batch of small events. This and the next methods raise KeyError for an unknown one."""
        interest = self.interests[share]
        if interest.ranges is None:
            return events if interest.has_values else self._hot.withhold(events)

        # The last event stays even without writes, because it moves the receiver's frontier.
        parts = [self.part(each, share) for each in events]
        return [each for each in parts if each.writes or each is parts[-1]]

    def part(self, event: Event, share: int) -> Event:
        """Return one share of a part of a large event. Only ranges reduce it."""
        if self.interests[share].ranges is None:
            return event
        dealt = self._deal(event.writes)
        return replace(event, writes=dealt.get(share, dealt[COMMON]))

    def fragment(self, index: int, load: Callable[[int], bytes], share: int) -> bytes:
        """Return the same for the encoded writes of the fragment at a Raft index, which `load` reads.

        The receivers ask for a fragment at about the same time, so the shares of the last few are kept.
        """
        if self.interests[share].ranges is None:
            return load(index)

        # All shares are made in one pass. Ranges without writes in the fragment get only the common ones.
        packed = self._fragments.get(index)
        if packed is None:
            if len(self._fragments) >= _FRAGMENTS_KEPT:
                del self._fragments[next(iter(self._fragments))]
            dealt = self._deal(decode_writes(load(index)))
            packed = self._fragments[index] = {name: encode_writes(writes) for name, writes in dealt.items()}
        return packed.get(share, packed[COMMON])
