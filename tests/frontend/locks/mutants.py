"""Defects of the lock protocol, which `model.py` must find. `tests.simulation.mutants` has some of them too."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from frontend.locks import cluster_table, peers, token_table
from frontend.locks.cluster_table import ClusterLockTable
from frontend.locks.peers import Peers
from frontend.locks.table import LockTable
from frontend.locks.token_table import RemoteOwner, TokenTable
from frontend.locks.tokens import TokenMap

Function = Callable[..., Any]
Defect = tuple[str, object, str, Callable[[Any], Any]]
"""The first four fields of a `tests.simulation.mutants.Mutant`."""


def _instead(function: Function) -> Callable[[Function], Function]:
    return lambda original: function


def _ignore_local_holders(original: Function) -> Function:
    return lambda self, key, owner, strength: [] if type(owner) is RemoteOwner else original(self, key, owner, strength)


def _keep_a_copy(original: Function) -> Function:
    def remove(self: TokenMap, *arguments: Any) -> Any:
        removed = original(self, *arguments)
        for each in removed[1:]:
            self.add(*each)
        return removed

    return remove


def _drop_late_answers(original: Function) -> Function:
    def on_answer(self: Any, peer: Any, answer: Any) -> None:
        if not answer.number or answer.number in self._asks or answer.number in self._asking_waiters:
            original(self, peer, answer)

    return on_answer


def _mint_on_locked_keys(original: Function) -> Function:
    def open_link(self: Any, *arguments: Any) -> None:
        self._user.unlocked_spans = lambda low, high: [(low, high)]
        try:
            original(self, *arguments)
        finally:
            del self._user.unlocked_spans

    return open_link


def _ask_once(original: Function) -> Function:
    def ask(self: Any, waiter: Any, lacking: Any) -> None:
        if waiter.on_distant is not None:
            original(self, waiter, lacking)
            waiter.on_distant = None

    return ask


def _restamp(original: Function) -> Function:
    def on_ask(self: Any, peer: Any, ask: Any) -> None:
        original(self, peer, msgspec.structs.replace(ask, stamp=self._next_order()[0]))

    return on_ask


def _keep_requests(original: Function) -> Function:
    def peer_changed(self: Any, peer: Any) -> None:
        asks, self._asks = self._asks, {}
        original(self, peer)
        self._asks.update(asks)

    return peer_changed


DEFECTS: dict[str, Defect] = {
    "gives_needed_token": (
        "a node gives away a token that a lock needs", LockTable, "blockers", _ignore_local_holders
    ),
    "range_over_locks": (
        "the range around a key includes locked keys", TokenTable, "_busy_keys", _instead(lambda *_: set())
    ),
    "others_unchecked": (
        "the further locks of a request are given unchecked", TokenTable, "_is_unused", _instead(lambda *_: True)
    ),
    "keeps_given_token": ("a node keeps some tokens that it gives", TokenMap, "remove", _keep_a_copy),
    "drops_late_tokens": ("the tokens for a canceled request are lost", TokenTable, "_on_answer", _drop_late_answers),
    "mints_on_locked_keys": ("a new link gets the tokens of locked keys", Peers, "_open", _mint_on_locked_keys),
    "ignores_snapshot": (
        "tokens are used before their snapshot is applied", peers, "_awaited_snapshot", _instead(lambda _: 0)
    ),
    "order_of_arrival": ("each queue is in the order of arrival", TokenTable, "_on_ask", _restamp),
    "asks_once": ("a waiter does not ask for a token again", TokenTable, "_ask_for_waiter", _ask_once),
    "passes_waiters": (
        "a request that does not queue passes all waiters",
        TokenTable,
        "_has_earlier_request",
        _instead(lambda *_: False),
    ),
    "upgrades_unordered": (
        "upgrades take each other's tokens", token_table, "_yields_to", _instead(lambda *_: False)
    ),
    "asks_for_ever": ("a request that loses its tokens never queues", cluster_table, "ASKS_MAX", lambda _: -1),
    "no_upgrades": (
        "a stronger lock is no reason to go first", token_table, "_rank", _instead(lambda waiter: waiter.order)
    ),
    "holder_yields": (
        "an upgrade waits behind a request that it blocks",
        ClusterLockTable,
        "_blocks_updates",
        _instead(lambda *_: False),
    ),
    "no_probes": ("a silent node is noticed only by its channel", Peers, "watch", _instead(lambda _: None)),
    "lost_keeps_rows": ("a lost node's rows last like advisory locks", Peers, "_take_rows", _instead(lambda *_: None)),
    "requests_outlive_peer": ("a request waits for a peer that is gone", TokenTable, "peer_changed", _keep_requests),
}  # fmt: skip
