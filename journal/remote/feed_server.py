"""A member's side of the feed: sends committed events to clients that are not members.

    behind    client ── READ ──▶ a page of the event log, as background work; the last page makes the client a receiver
    receiver  each batch is divided into shares (`journal.remote.shares`) and pushed (`journal.remote.relays`)

The member keeps no queue for a receiver. One that does not read its messages stops being a receiver, notices the gap
from the position in the next reply, and reads pages again.

**Large transactions.** A receiver that stores rows fetches its share of their fragments one at a time while they are
undecided, and at the commit receives only the event's last part. Any other receiver receives a summary of each part,
which is made when the fragment arrives. A receiver that lacks many fragments reads the missing parts from the event
log. None of this passes through relays.

Hot path: `published` runs once per batch while there are receivers. Measured by tests/journal/remote/bench_feed.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from journal.adjudication.conflict_keys import STRENGTH
from journal.adjudication.staging import StagedTransaction
from journal.channel import Body, Channel, Endpoint, Kind, Reply, encode
from journal.errors import DamagedHistory
from journal.event import (
    FIRST_TABLE,
    JOURNAL_ONLY,
    RELATION_BYTES,
    Event,
    Fragment,
    Verdict,
    Write,
    WriteKind,
    decode_event,
    decode_writes,
    encode_writes,
)
from journal.invariants import Check, checked_by
from journal.log.event_log import Part, RecordBoundary
from journal.log.event_records import KIND_EVENTS, bodies_of
from journal.reads.barriers import ReadCallback
from journal.remote import messages
from journal.remote.messages import Page, Publish, Read, Staged
from journal.remote.relays import RESPONSIVE_SECONDS, UNSENT_BYTES_MAX, RelayTrees, deliver
from journal.remote.shares import EVERYTHING, Divider, HotKeys
from journal.runtime.replica import Replica

PAGE_BYTES = 256 << 10
"""A page ends with the record that brings it to this size."""

RANGE_PAGE_FACTOR = 16
"""How many times as much of large events a page covers for a range's replica. That is what the leader orders in one
iteration (`turn_bytes_max`). With less, a new replica would never catch up during a bulk load."""

READS_MAX = 64
"""Limit on the unanswered reads of one channel, and on its remembered places in the event log."""

_LACKING_MAX = 8
"""A receiver that lacks at most this many fragments at the commit receives them with it."""

_REPAIR_SECONDS = 1.0
_RETRY_SECONDS = 0.005


def summarize(writes: list[Write], *, is_bulk: bool) -> list[Write]:
    """Reduce part of a large transaction to what a node without tables needs.

    Writes to system relations are kept. Keys that are checked for conflicts are kept without their values, unless the
    transaction is checked by relation. All other writes are counted: (relation prefix, count as 4 bytes, kind). The
    adjudicator takes a prefix for a write to every range of that relation.
    """
    kept = [(key, value, kind) for key, value, kind in writes if key < FIRST_TABLE and not key.startswith(JOURNAL_ONLY)]
    if not is_bulk:
        kept += [(key, b"", kind) for key, _, kind in writes if STRENGTH[kind] and key >= FIRST_TABLE]

    # A value in chunks counts once, by its last chunk, which has the real kind.
    others = Counter([(key[:RELATION_BYTES], kind) for key, _, kind in writes if is_bulk or not STRENGTH[kind]])
    return kept + [
        (prefix, count.to_bytes(4), kind)
        for (prefix, kind), count in others.items()
        if prefix >= FIRST_TABLE and kind < WriteKind.PIECE
    ]


class _PartHead(msgspec.Struct, array_like=True):
    """The fields of an `Event` up to its part number."""

    position: int
    commit_ts: int
    txid: int
    provenance: msgspec.Raw
    catalog_changes: msgspec.Raw
    locks: msgspec.Raw
    part: int


_decode_part_head = msgspec.msgpack.Decoder(_PartHead).decode


class _Reader:
    """The state of one channel that reads events.

    Attributes:
        share: The name of a receiver's share, or None if it accepts no deliveries.
        following: Its last request to follow. An earlier one, with another interest, may be answered after it.
        places: Where in the event log to continue, by (position, part). A search would start at the event's first part.
        fragments: The number of fragments that the client has of each transaction. None if it does not fetch them.
        wants_fragment: Replies to its open FRAGMENT request.
    """

    def __init__(self) -> None:
        self.has_rows = True
        self.share: int | None = None
        self.following: Read | None = None
        self.reads_count = 0
        self.places: dict[tuple[int, int], RecordBoundary] = {}
        self.fragments: dict[int, int] | None = None
        self.wants_fragment: Reply | None = None
        self.heard_at = 0.0


class FeedServer:
    """Serves the events of one replica. Implements `journal.adjudication.state_machine.FeedOutput`.

    Args:
        confirm: Calls back once the replica has every commit that has been acknowledged anywhere.

    Attributes:
        receivers: The channels that have been sent every event, or have it on its way.
        trees: Those that accept deliveries, including any that are reading pages again.
    """

    def __init__(self, replica: Replica, endpoint: Endpoint, confirm: Callable[[ReadCallback], None]) -> None:
        self._replica = replica
        self._lifetime = replica.lifetime
        self._machine = replica.machine
        self._events = replica.events
        self._confirm = confirm
        self._readers: dict[Channel, _Reader] = {}
        self.receivers: dict[Channel, _Reader] = {}
        self.trees = RelayTrees(self._lifetime.loop)
        endpoint.serve(messages.COMMIT_TS, self._on_commit_ts)
        endpoint.serve(messages.READ, self._on_read)
        endpoint.serve(messages.UNFOLLOW, lambda channel, _, reply: self._unfollow(channel))
        endpoint.serve(messages.FRAGMENT, self._on_fragment)

    def _reader(self, channel: Channel) -> _Reader:
        """Return the state of a channel, which is created on first use and removed when the channel closes."""
        if channel not in self._readers:
            self._readers[channel] = _Reader()
            channel.on_closed += [self._unfollow, self._readers.__delitem__]
        return self._readers[channel]

    def _unfollow(self, channel: Channel) -> None:
        """Stop all pushing to a channel, and give up its place in the trees."""
        self.trees.remove(channel)
        self._suspend(channel)

    def _suspend(self, channel: Channel) -> None:
        """Stop pushing large events and fragments to a channel. It keeps its place in the trees."""
        self.receivers.pop(channel, None)

        # A read that is still under way must not make it a receiver again, and an open request must not stay open.
        reader = self._readers.get(channel)
        if reader is not None:
            reader.following = None
            if reader.wants_fragment is not None:
                reader.wants_fragment(None)
                reader.wants_fragment = reader.fragments = None

        # Without receivers, applying an entry costs nothing here.
        if not (self.receivers or self.trees.places):
            self._machine.feed_output = None

    def heard(self, channel: Channel) -> None:
        """Record that a client is responsive, and tell it of large transactions that have ended."""
        self.trees.heard(channel)
        reader = self.receivers.get(channel)
        if reader is not None:
            reader.heard_at = self._lifetime.loop.time()
            self._offer(reader)

    # ---- pushing ----------------------------------------------------------------------------------------------------

    def _check_published(self, events: list[Event]) -> Check:
        end = self._machine.frontier.position
        positions = [each.position for each in events]
        assert positions == [*range(end - len(events) + 1, end + 1)], "a batch has no gap, and ends at the frontier"
        assert self.receivers.keys() <= self.trees.places.keys(), "every receiver gets deliveries"
        yield

    @checked_by(_check_published)
    def published(self, events: list[Event]) -> None:
        """Push a batch of small events to all receivers."""
        divider, routes = self.trees.plan()
        shares, after = divider.divide(events), events[0].position - 1  # `after` lets a receiver notice a gap.
        for channel, route in routes:
            if not deliver(channel, route, after, shares):
                self._unfollow(channel)

    def staged(self, transaction: StagedTransaction, fragment: Fragment) -> None:
        """Offer a fragment to the receivers that store rows, and summarize it for the others."""
        self._lifetime.soon(self._offer_all)

        # Summaries are of use only if every fragment has one, so after a miss no more are made.
        if all(each.has_rows for each in self.receivers.values()) or len(transaction.summaries) != fragment.number:
            return

        # Beyond the limit, pushing them would exceed what a channel may have unsent. Receivers then read pages.
        is_bulk = transaction.keys_count > self._replica.settings.bulk_keys_max
        packed = encode_writes(summarize(decode_writes(fragment.packed), is_bulk=is_bulk))
        transaction.summaries_bytes += len(packed)
        if transaction.summaries_bytes <= UNSENT_BYTES_MAX:
            transaction.summaries.append((packed, [] if is_bulk else fragment.locks))

    def concluded(self, transaction: StagedTransaction, last: Event, summarized: Iterator[Part] | None) -> None:
        """Push a large event: its summarized parts if they are available and wanted, and otherwise its last part."""
        # Receivers that need the same message are grouped, so that it is encoded once. One that lacks too many
        # fragments gets none, notices that, and reads pages.
        alike: dict[tuple[int, int | None], list[Channel]] = {}
        summarized_for = []
        for channel, each in self.receivers.items():
            if summarized is not None and not each.has_rows:
                summarized_for.append(channel)
                continue
            lacking = 0 if each.fragments is None else last.part - each.fragments.get(last.txid, 0)
            sent_count = lacking if 0 < lacking <= _LACKING_MAX else 0
            alike.setdefault((sent_count, each.share), []).append(channel)

        if summarized is not None and summarized_for:
            parts = [msgspec.structs.replace(event, writes=msgspec.Raw(packed)) for event, packed in summarized]
            self._push(summarized_for, messages.EVENTS, parts)

        # The number of the last part is the number of fragments.
        for (sent_count, share), channels in alike.items():
            fragments = [self._fragment(index, share) for index in transaction.indices[last.part - sent_count :]]
            own = last if share is None else self._divider().part(last, share)
            self._push(channels, messages.PUBLISH, Publish(own, fragments))

    def _divider(self) -> Divider:
        divider, _ = self.trees.plan()
        return divider

    def _fragment(self, index: int, share: int | None) -> bytes:
        """Return one share of the encoded writes of the fragment at a Raft index."""
        load = self._replica.packed_writes
        return load(index) if share is None else self._divider().fragment(index, load, share)

    def _push(self, channels: list[Channel], kind: Kind[Body, None], body: Body) -> None:
        """Send one message to several channels. One that does not read its messages stops being a receiver."""
        encoded = msgspec.Raw(encode(body))
        for channel in channels:
            if channel.unsent_bytes > UNSENT_BYTES_MAX:
                self._unfollow(channel)
            else:
                channel.send(kind, encoded)

    # ---- fragments --------------------------------------------------------------------------------------------------

    def is_fetched(self, txid: int, fragments_count: int) -> bool:
        """Check whether every responsive receiver that stages rows has this many fragments of a transaction."""
        since = self._lifetime.loop.time() - RESPONSIVE_SECONDS
        return all(
            each.fragments is None or each.heard_at < since or each.fragments.get(txid, 0) >= fragments_count
            for each in self.receivers.values()
        )

    def _on_fragment(self, channel: Channel, fragments: dict[int, int], reply: Reply) -> None:
        """Keep a receiver's request open until there is news. `fragments` counts those that it has, by transaction."""
        if any(count < 0 for count in fragments.values()):
            raise msgspec.ValidationError("a negative number of fragments")
        reader = self._reader(channel)
        reader.fragments, reader.wants_fragment = fragments, reply
        self.heard(channel)

    def _offer_all(self) -> None:
        for reader in self.receivers.values():
            self._offer(reader)

    def _offer(self, reader: _Reader) -> None:
        """Answer a receiver's open FRAGMENT request if it lacks a fragment, or holds some that have ended."""
        reply, has, staging = reader.wants_fragment, reader.fragments, self._machine.staging
        if reply is None or has is None:
            return

        # A transaction may have ended by committing, so the receiver must reach this position before it drops the rows.
        ended = [txid for txid in has if staging.get(txid) is None]
        news = Staged(self._machine.frontier.position, ended, None)

        # Of each transaction's next fragment, the earliest in the log is sent, so that none of them starves.
        lacking = [
            (each.indices[has.get(each.txid, 0)], each.txid)
            for each in staging.transactions()
            if each.fragments_count > has.get(each.txid, 0)
        ]
        if lacking:
            index, txid = min(lacking)
            news.fragment = txid, has.get(txid, 0), self._fragment(index, reader.share)

        if lacking or ended:
            reader.wants_fragment = None
            reader.heard_at = self._lifetime.loop.time()  # below a relay, it has had no reason to ask for anything
            reply(news)

    # ---- reading the event log --------------------------------------------------------------------------------------

    def _in_background(self, channel: Channel, read: Callable[[], None]) -> None:
        """Run `read` as a background step, once the event log ends with a complete event."""
        reader = self._reader(channel)
        if reader.reads_count >= READS_MAX:
            raise msgspec.ValidationError(f"more than {READS_MAX} concurrent reads of the event log")
        reader.reads_count += 1
        schedule: Callable[[], None]

        def step() -> None:
            if channel.is_closed:
                return
            if self._machine.is_publishing:
                self._lifetime.later(_RETRY_SECONDS, schedule)
            elif self._events.large_behind:  # a read would write all of it in one step
                self._events.write_some()
                schedule()
            else:
                try:
                    read()
                except DamagedHistory:  # the repair asks all other members, so none of them would serve better
                    self._lifetime.later(_REPAIR_SECONDS, schedule)
                else:
                    reader.reads_count -= 1

        schedule = partial(self._lifetime.in_background, step)
        schedule()

    def _on_commit_ts(self, channel: Channel, position: int, reply: Reply) -> None:
        """Reply with the commit timestamp of a position, by which a client checks that it has the same history."""

        def read() -> None:
            events = self._events
            if position >= events.first_position:
                reply(next(events.read(position)).commit_ts)
            else:
                # The log also knows the timestamp of the last event that it has removed.
                reply(events.retained_after if position == events.first_position - 1 else messages.REMOVED)

        def confirmed(refusal: Verdict | None) -> None:
            frontier = self._machine.frontier
            if position == frontier.position:
                reply(frontier.commit_ts)
            elif position > frontier.position:
                # ABSENT can stop the client, so it needs a quorum's word. None makes the client ask again.
                reply(messages.ABSENT if refusal is None else None)
            elif channel.is_closed or self._reader(channel).reads_count >= READS_MAX:
                reply(None)
            else:
                self._in_background(channel, read)

        # The client may just be ahead of this member, so the member first catches up with all commits.
        if position > self._machine.frontier.position:
            self._confirm(confirmed)
        else:
            confirmed(None)

    def _on_read(self, channel: Channel, request: Read, reply: Reply) -> None:
        """Reply with a page of events. After the last page, a client that follows becomes a receiver."""
        reader = self._reader(channel)

        def read() -> None:
            page = self._page(reader, request)

            # No event can be published between reading the page and this, so the pushed ones follow without a gap.
            if page.is_last and request.follows and reader.following is request:
                reader.has_rows, reader.share = request.has_rows, request.interest.share
                self.receivers[channel] = reader
                self.trees.add(channel, request.interest, request.address)
                self._machine.feed_output = self
                self._replica.applier.mark_active()
            reply(page)

        # A client that reads pages has missed something, or has changed its interest.
        if request.follows:
            self._suspend(channel)
            reader.following = request
            self.trees.check_relay(channel, request.relay)

        # A client that is up to date needs no disk, and must not wait behind background work.
        if request.position > self._machine.frontier.position:
            read()
        else:
            self._in_background(channel, read)

    def _page(self, reader: _Reader, request: Read) -> Page:
        """Read the client's share of the events from the requested part on, up to about `PAGE_BYTES`."""
        position, part, log, interest = request.position, request.part, self._events, request.interest
        if position < log.first_position or position > self._machine.frontier.position:
            # The page is empty. The client sees from `first_position` whether the events have been removed.
            return Page(msgspec.Raw(encode([])), position >= log.first_position, log.first_position)

        # Past events must not change which keys are hot, so the page has a divider of its own.
        divider = Divider({interest.share: interest}, HotKeys())
        found: list[msgspec.Raw | Event] = []
        is_last, size = True, 0.0
        for each in log.records(position, reader.places.pop((position, part), None), read_bytes=PAGE_BYTES):
            record = each.record
            bodies = [body for _, body in bodies_of("the event log", record)]
            is_range_part = record.kind != KIND_EVENTS and request.has_rows and interest.ranges is not None
            size += len(record.payload) / (RANGE_PAGE_FACTOR if is_range_part else 1)

            # A record holds small events, from the position in its `term` field on, or one part of a large event. The
            # first records may begin with what the client already has.
            if record.kind == KIND_EVENTS:
                bodies = bodies[position - record.term :]
                if interest == EVERYTHING:
                    found += map(msgspec.Raw, bodies)
                else:
                    found += divider.select([decode_event(body, b"", b"") for body in bodies], interest.share)
                position, part = each.last + 1, 0
            elif _decode_part_head(bodies[0]).part == part:
                found.append(_share_of_part(bodies[0], request, divider))
                position, part = (position + 1, 0) if each.is_complete else (position, part + 1)

            # A full page is the last one only if the log ends here too.
            if size >= PAGE_BYTES and position <= log.position:
                if len(reader.places) >= READS_MAX:
                    del reader.places[next(iter(reader.places))]
                reader.places[position, part] = each.place
                is_last = False
                break
        return Page(msgspec.Raw(encode(found)), is_last, log.first_position)


def _share_of_part(body: bytes, request: Read, divider: Divider) -> msgspec.Raw | Event:
    """Return what a client needs of one encoded part of a large event. It is decoded only to be reduced."""
    if request.has_rows and request.interest.ranges is None:
        return msgspec.Raw(body)
    event = decode_event(body, b"", b"")
    if request.has_rows:
        return divider.part(event, request.interest.share)
    event.writes = summarize(event.writes, is_bulk=event.bulk)
    return event
