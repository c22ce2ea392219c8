"""The start/commit graph, which finds and names anomalies from the dependency edges.

Under snapshot isolation a transaction has two points in time: its start, when it takes its snapshot, and its commit,
when its writes become visible. Each transaction Tᵢ therefore becomes two nodes, Sᵢ before Cᵢ, and each dependency
becomes the ordering that it implies between these nodes:

| edge | implies | reason |
| --- | --- | --- |
| ww | Cᵢ → Sⱼ | both wrote the key and committed; the first committer wins, so they did not overlap |
| wr | Cᵢ → Sⱼ | the reader's snapshot contains the writer |
| rw | Sᵢ → Cⱼ | the reader's snapshot does not contain the writer |
| rw, reader SERIALIZABLE | Cᵢ → Cⱼ | the reader's reads were still valid when it committed |
| session, real time | Cᵢ → Sⱼ | the later transaction sees everything the earlier one wrote and read |

**A history violates the guarantees if and only if this graph has a cycle**, which one linear search for strongly
connected components decides. A cycle with no anti-dependency is G0 or G1c. A cycle with a single rw edge is G-single
(read skew, lost update, stale read). A path cannot go directly from Cⱼ (where an rw edge enters) back to Sⱼ (where one
leaves), so other edges must lie between two rw edges. Two adjacent rw edges therefore never close a cycle, and write
skew passes, as snapshot isolation allows (Fekete et al. 2005). A cycle with several non-adjacent rw edges is a long
fork or, in general, G-nonadjacent.

The fourth row follows Adya's mixing rule: an anti-dependency is obligatory if its *reader* runs at PL-3. Cycles that
need this row are G2. They require a SERIALIZABLE transaction wherever two anti-dependencies meet, and place no
requirement on the other transactions, so they cannot occur if all transactions use snapshot isolation. A read-only
SERIALIZABLE transaction takes effect entirely at its snapshot. Its two nodes act as one, because only rw edges end at a
C node, and only at a writer's.

Each component is explained at the most specific level that has a cycle: ww only, then with wr, then with rw, then with
session and real-time order, then with the edges specific to SERIALIZABLE. A cycle among transactions that another check
has already reported (a lost update, G1b) is a consequence of that anomaly and is not reported again. If a component
needs session or real-time order, any such anomaly inside it counts as its explanation: `recency.py` has already
reported each reader, and real-time order joins all transactions around one stale read into a single component.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from tests.checker.cycles import cheapest_cycle, strongly_connected
from tests.checker.dependencies import Edge, EdgeKind, RealTimeChain, explain
from tests.checker.history import Isolation
from tests.checker.observations import Observations
from tests.checker.report import AnomalyKind, Findings, Order

_WITHIN, _ENTER, _LEAVE = -1, -2, -3
"""Labels of synthetic edges.

`_WITHIN` leads from a start to its commit, or from a time point to the next. `_ENTER` and `_LEAVE` lead into and out of
a time point.
"""

_FREE = len(EdgeKind)
"""Pseudo edge kind for edges that cost nothing and belong to every level."""

_COSTS = {
    EdgeKind.WW: 1,
    EdgeKind.WR: 1,
    EdgeKind.RW: 1000,
    EdgeKind.SESSION: 30,
    EdgeKind.REAL_TIME: 100,
    _FREE: 0,
}
"""Edge costs, chosen so that the cheapest cycle has the fewest anti-dependencies, then the fewest real-time edges."""


class _Level:
    """A restriction of the graph to certain edge kinds.

    `within` lists the more specific levels that it contains, the most informative first.
    """

    def __init__(self, *kinds: EdgeKind, serializable: bool = False, within: Sequence[_Level] = ()) -> None:
        self.costs = [_COSTS[kind] if kind in kinds or kind == _FREE else None for kind in range(_FREE + 1)]
        self.serializable = serializable
        self.recency = EdgeKind.SESSION in kinds
        self.within = within


_WW = _Level(EdgeKind.WW)
_WW_WR = _Level(EdgeKind.WW, EdgeKind.WR, within=[_WW])
_DATA = _Level(EdgeKind.WW, EdgeKind.WR, EdgeKind.RW, within=[_WW_WR])
_SERIALIZABLE_DATA = _Level(EdgeKind.WW, EdgeKind.WR, EdgeKind.RW, serializable=True, within=[_DATA])
_SESSIONS = _Level(EdgeKind.WW, EdgeKind.WR, EdgeKind.RW, EdgeKind.SESSION)
_REAL_TIME = _Level(*EdgeKind, within=[_SESSIONS])
_ALL = _Level(*EdgeKind, serializable=True, within=[_SERIALIZABLE_DATA, _REAL_TIME])
"""The outermost level. A level's components lie inside those of its enclosing level, so only those are searched."""


class _Part(NamedTuple):
    """A renumbered subgraph that contains some nodes and one level's edges between them.

    Attributes:
        nodes: The original node for each new number.
        graph: The successors of each node.
        costs: The cost of each edge, in the same shape as `graph`.
        labels: For each node, a map from successor to the label of the cheapest edge to it.
    """

    nodes: list[int]
    graph: list[list[int]]
    costs: list[list[int]]
    labels: list[dict[int, int]]


class StartCommitGraph:
    """The graph whose cycles are isolation anomalies.

    Nodes 2i and 2i + 1 are the start and commit of transaction i. One node per real-time point follows them.
    """

    def __init__(self, observations: Observations, edges: Sequence[Edge], real_time: RealTimeChain) -> None:
        transactions = observations.transactions
        self._observations = observations
        self._edges = edges
        self._kinds: list[int] = [edge.kind for edge in edges]
        """Edge kind by label. The negative labels index the last three entries."""
        self._kinds += [_FREE, EdgeKind.REAL_TIME, _FREE]
        self._first_time_point = 2 * len(transactions)
        nodes = range(self._first_time_point + real_time.point_count)
        self._successors: list[list[int]] = [[] for _ in nodes]
        self._labels: list[list[int]] = [[] for _ in nodes]
        """For each successor, the index of its edge or one of the negative synthetic labels."""
        serializable = bytearray(one.isolation is Isolation.SERIALIZABLE for one in transactions)
        for start in range(0, self._first_time_point, 2):
            self._add(start, start + 1, _WITHIN)
        for number, edge in enumerate(edges):
            source, target = edge.source, edge.target
            if edge.kind is not EdgeKind.RW:
                self._add(2 * source + 1, 2 * target, number)
                continue
            self._add(2 * source, 2 * target + 1, number)
            if serializable[source]:
                self._add(2 * source + 1, 2 * target + 1, number)
        for index, point in real_time.entered:
            self._add(2 * index + 1, self._first_time_point + point, _ENTER)
        for node in nodes[self._first_time_point : -1]:
            self._add(node, node + 1, _WITHIN)
        for point, index in real_time.left:
            self._add(self._first_time_point + point, 2 * index, _LEAVE)

    def _add(self, source: int, target: int, label: int) -> None:
        self._successors[source].append(target)
        self._labels[source].append(label)

    def check(self, findings: Findings) -> None:
        """Add each component's cycles to `findings`, named at the most specific level that has any."""
        for component in strongly_connected(self._successors):
            self._explain(component, _ALL, findings)

    def _explain(self, component: list[int], level: _Level, findings: Findings) -> None:
        """Report a component through its more specific subcomponents, or else by its cheapest cycle."""
        explained = False
        for specific in level.within:
            part = self._restrict(component, specific)
            for smaller in strongly_connected(part.graph):
                self._explain([part.nodes[number] for number in smaller], specific, findings)
                explained = True
        concerned = {node // 2 for node in component if node < self._first_time_point}
        if explained or (level.recency and findings.includes_any_of(concerned)):
            return
        part = self._restrict(component, level)
        cycle = cheapest_cycle(part.graph, range(len(component)), part.costs)
        edges, needs_serializable = self._edges_of(cycle, part)
        if findings.includes_any_of({edge.source for edge in edges}):
            return
        kind, order = name_cycle(edges, self._observations, needs_serializable)
        transactions = self._observations.transactions
        what = (
            " → ".join(f"T{edge.source}" for edge in edges) + f" → T{edges[0].source}: each must come before the next"
        )
        keys = [edge.key for edge in edges if edge.key is not None]
        facts = [explain(edge, transactions) for edge in edges]
        findings.add(kind, what, [edge.source for edge in edges], keys, facts, order)

    def _restrict(self, component: list[int], level: _Level) -> _Part:
        """Return the subgraph made of the component's nodes and the edges that `level` allows."""
        number_of = {node: number for number, node in enumerate(component)}
        kinds, level_costs = self._kinds, level.costs
        part = _Part(component, [], [], [])
        for node in component:
            cheapest: dict[int, tuple[int, int]] = {}
            without_rw = node % 2 == 1 and not level.serializable
            for successor, label in zip(self._successors[node], self._labels[node], strict=True):
                number = number_of.get(successor)
                cost = level_costs[kinds[label]]
                if number is None or cost is None or (without_rw and kinds[label] == EdgeKind.RW):
                    continue
                if number not in cheapest or cost < cheapest[number][0]:
                    cheapest[number] = (cost, label)
            part.graph.append(list(cheapest))
            part.costs.append([cost for cost, _ in cheapest.values()])
            part.labels.append({number: label for number, (_, label) in cheapest.items()})
        return part

    def _edges_of(self, cycle: list[int], part: _Part) -> tuple[list[Edge], bool]:
        """Return the cycle's transaction edges, and whether it needs a SERIALIZABLE reader's commit node."""
        edges: list[Edge] = []
        needs_serializable = False
        # Start at a transaction node, so that a path through time points is not split.
        first = next(place for place, number in enumerate(cycle) if part.nodes[number] < self._first_time_point)
        cycle = cycle[first:] + cycle[:first]
        entered = -1
        for number, successor in pairwise((*cycle, cycle[0])):
            node, label = part.nodes[number], part.labels[number][successor]
            if label == _ENTER:
                entered = node // 2
            elif label == _LEAVE:
                edges.append(Edge(entered, part.nodes[successor] // 2, EdgeKind.REAL_TIME))
            elif label != _WITHIN:
                edges.append(self._edges[label])
                needs_serializable |= self._kinds[label] == EdgeKind.RW and node % 2 == 1
        return edges, needs_serializable


def name_cycle(
    edges: Sequence[Edge], observations: Observations, needs_serializable: bool
) -> tuple[AnomalyKind, Order]:
    """Return the standard anomaly name for a cycle, and the order it needs besides data dependencies."""
    kinds = {edge.kind for edge in edges}
    order = Order.NONE
    if EdgeKind.REAL_TIME in kinds:
        order = Order.REAL_TIME
    elif EdgeKind.SESSION in kinds:
        order = Order.SESSION
    anti = [edge for edge in edges if edge.kind is EdgeKind.RW]
    if not anti:
        return (AnomalyKind.G1C if EdgeKind.WR in kinds else AnomalyKind.G0), order
    if len(anti) == 1 and order is not Order.NONE:
        name = _name_recency(anti[0], edges, observations)
        if name is not None:
            return name, Order.NONE
    if needs_serializable:
        return (AnomalyKind.G2 if any(edge.phantom for edge in anti) else AnomalyKind.G2_ITEM), order
    if len(anti) == 1:
        return AnomalyKind.G_SINGLE, order
    if kinds == {EdgeKind.RW, EdgeKind.WR}:
        return AnomalyKind.LONG_FORK, order
    return AnomalyKind.G_NONADJACENT, order


def _name_recency(missed: Edge, edges: Sequence[Edge], observations: Observations) -> AnomalyKind | None:
    """Name the recency anomaly in which `missed.source` did not see `missed.target`'s write.

    A specific name applies if the cycle leads from the missed write over ww and wr edges to one transaction, and from
    there by one session or real-time edge to the reader. Otherwise return None, and the general cycle name applies.
    """
    place = edges.index(missed)
    around = [*edges[place + 1 :], *edges[:place]]
    *between, last = around
    if last.kind not in (EdgeKind.SESSION, EdgeKind.REAL_TIME) or any(
        edge.kind not in (EdgeKind.WW, EdgeKind.WR) for edge in between
    ):
        return None
    wrote = not between or between[-1].kind is EdgeKind.WW or observations.transactions[last.source].writes
    if last.kind is EdgeKind.SESSION:
        return AnomalyKind.OWN_WRITES if wrote else AnomalyKind.MONOTONIC_READS
    return AnomalyKind.STALE_READ if wrote else AnomalyKind.READ_INVERSION
