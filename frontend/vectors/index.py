"""One vector index in the Faiss process: the versions of a table's vectors, and a search at a snapshot.

    versions, numbered from 0:   ├── in the structure (graph or lists) ──┼── in the tail ──┤

A new version is appended to the tail, which every search compares exactly. `build_step` moves the oldest few from there
into the structure. A search is therefore complete at any time, and never waits for a build. Faiss cannot delete from a
graph, so a version stays, and a bitmap hides it from the snapshots that must not see it.
"""

from __future__ import annotations

from array import array
from concurrent.futures import Executor, Future
from typing import Any

import faiss
import numpy

from frontend.vectors.messages import Create, Search, Version

STRUCTURE_VECTORS_MIN = 2000
"""Comparing fewer vectors takes no longer than searching a structure."""
STEP_VECTORS = 32
"""How many vectors are added to a graph at a time, which takes about 10 ms. Lists take `LIST_STEP_FACTOR` as many."""
LIST_STEP_FACTOR = 8
TRAINING_VECTORS = 40
"""The number of vectors per list from which the centers of the lists are computed."""
GRAPH_COST = 40
"""Each result of a graph search costs as much as comparing this many vectors in sequence."""
VERSION_BYTES = 170
"""The memory of a version apart from its vector, its links and the bytes of its key."""
ELEMENT_MAX = 1e15
"""Greater elements are reduced to this, because Faiss fails when a distance overflows."""
NEVER = 2**63 - 1

_METRICS = {
    "l2": faiss.METRIC_L2,
    "ip": faiss.METRIC_INNER_PRODUCT,
    "cosine": faiss.METRIC_INNER_PRODUCT,  # of normalized vectors
    "l1": faiss.METRIC_L1,
    "jaccard": faiss.METRIC_Jaccard,  # of floats, since binary indexes only have the Hamming distance
}
_SIMILARITIES = ("ip", "cosine", "jaccard")
"""The metrics for which Faiss returns greater values for nearer vectors."""

Array = Any
"""A NumPy array."""


class VersionedIndex:
    """The vectors of one index.

    Attributes:
        unlisted: During a scan of the table, the keys that it has not returned yet.
    """

    def __init__(self, definition: Create, trainer: Executor) -> None:
        self.unlisted: set[bytes] | None = None
        self._definition = definition
        self._trainer = trainer
        self._is_binary = definition.metric == "hamming"
        self._is_graph = definition.method == "hnsw"
        self._width = (definition.dimensions + 7) // 8 if self._is_binary else definition.dimensions
        self._type = numpy.dtype("u1" if self._is_binary else "<f4")
        self._vector_bytes = self._width * self._type.itemsize
        self._structure = self._new_structure()
        self._training: Future[None] | None = None
        self._built_count = 0
        self._tail = bytearray()
        self._newest: dict[bytes, int] = {}  # the number of each current version, by key
        self._keys: list[bytes] = []
        self._key_bytes = 0
        self._hashes, self._since, self._until = array("q"), array("q"), array("q")
        self._current = bytearray()  # a bit for each version
        self._changed_at = 0

    def _new_structure(self) -> Any:
        options, width = self._definition.options, self._width
        if self._is_binary and not self._is_graph:
            return None  # Faiss cannot hide versions in binary lists, and comparing bits is fast.
        if not self._is_graph:
            metric = _METRICS[self._definition.metric]
            lists = faiss.IndexIVFFlat(faiss.IndexFlat(width, metric), width, options.get("lists", 100), metric)
            lists.cp.min_points_per_centroid = 1
            return lists
        graph: Any
        if self._is_binary:
            graph = faiss.IndexBinaryHNSW(8 * width, options.get("m", 16))
        else:
            graph = faiss.IndexHNSWFlat(width, options.get("m", 16), _METRICS[self._definition.metric])
        graph.hnsw.efConstruction = options.get("ef_construction", 64)
        return graph

    @property
    def size_bytes(self) -> int:
        """Estimate the memory of the index once its structure has all vectors."""
        link_bytes = 9 * self._definition.options.get("m", 16) if self._is_graph else 8
        return len(self._keys) * (self._vector_bytes + link_bytes + VERSION_BYTES) + self._key_bytes

    @property
    def is_mostly_old(self) -> bool:
        """Check whether more than half of the versions, and more than a few, have been replaced or deleted."""
        return len(self._keys) > 2 * len(self._newest) + STRUCTURE_VECTORS_MIN

    @property
    def pending_count(self) -> int:
        """Return the number of vectors that `build_step` has yet to move."""
        needed = 0 if self._is_graph else TRAINING_VECTORS * self._definition.options.get("lists", 100)
        if self._structure is None or len(self._keys) < max(needed, STRUCTURE_VECTORS_MIN):
            return 0
        count = len(self._keys) - self._built_count
        return count if count >= STEP_VECTORS else 0

    # ── changes ────────────────────────────────────────────────────────────────────────────────────────────────────

    def begin_scan(self) -> None:
        """Expect all rows of the table. Those with unchanged vectors keep their place in the structure."""
        self.unlisted = set(self._newest)

    def end_scan(self, commit_ts: int) -> None:
        """End the versions whose rows the scan has not found."""
        unlisted, self.unlisted = self.unlisted, None
        self.change([(commit_ts, key, None) for key in unlisted or ()])

    def change(self, versions: list[Version]) -> None:
        """Add versions in commit order. One that repeats the row's vector is skipped."""
        for commit_ts, key, value in versions:
            if self.unlisted:
                self.unlisted.discard(key)
            old, digest = self._newest.get(key), hash(value)
            if old is not None:
                if self._hashes[old] == digest:
                    continue
                del self._newest[key]
                self._until[old] = self._changed_at = commit_ts
                self._current[old >> 3] &= ~(1 << (old & 7))
            if value is not None and (vector := self._vector_of(value)) is not None:
                number = self._newest[key] = len(self._keys)
                self._tail += vector.data
                self._keys.append(key)
                self._key_bytes += len(key)
                self._hashes.append(digest)
                self._since.append(commit_ts)
                self._until.append(NEVER)
                self._changed_at = commit_ts
                if not number & 7:
                    self._current.append(0)
                self._current[-1] |= 1 << (number & 7)

    def _vector_of(self, value: bytes | str) -> Array | None:
        """Convert a SQL value. Return None if it has other dimensions, or no direction for the cosine."""
        vector: Array
        if isinstance(value, str):
            vector = numpy.frombuffer(value.encode(), "u1") & 1
        else:
            vector = numpy.frombuffer(value, "<f4")
        if len(vector) != self._definition.dimensions:
            return None
        if self._is_binary:
            return numpy.packbits(vector)
        if self._definition.metric in ("cosine", "jaccard"):
            vector = vector.astype("f8")
            if not (norm := vector.dot(vector) ** 0.5):
                return None
            vector = vector / norm if self._definition.metric == "cosine" else vector
        elif abs(vector).max() > ELEMENT_MAX:
            vector = vector.clip(-ELEMENT_MAX, ELEMENT_MAX)
        return vector.astype(self._type, copy=False)

    def _tail_vectors(self) -> Array:
        """Return a view of the tail, which cannot change its length until the view is freed."""
        return numpy.frombuffer(self._tail, self._type).reshape(-1, self._width)

    def build_step(self) -> bool:
        """Move a few vectors from the tail into the structure. Return False if the lists are still being trained."""
        if not self._is_graph:
            if self._training is None:
                random, count = numpy.random.default_rng(0), TRAINING_VECTORS * self._structure.nlist
                sample = random.choice(self._tail_vectors(), count, replace=False)
                self._training = self._trainer.submit(self._structure.train, sample)
            if not self._training.done():
                return False
            self._training.result()
        self._structure.add(self._tail_vectors()[: STEP_VECTORS * (1 if self._is_graph else LIST_STEP_FACTOR)])
        del self._tail[: (self._structure.ntotal - self._built_count) * self._vector_bytes]
        self._built_count = self._structure.ntotal
        return True

    # ── searches ───────────────────────────────────────────────────────────────────────────────────────────────────

    def search(self, request: Search) -> tuple[list[bytes], list[float]]:
        """Return the keys and ranks of at most `request.count` near vectors, nearest first."""
        if (vector := self._vector_of(request.vector)) is None or not self._keys:
            return [], []
        if request.snapshot >= self._changed_at:
            visible = numpy.frombuffer(self._current, "u1")
        else:
            since, until = numpy.frombuffer(self._since, "q"), numpy.frombuffer(self._until, "q")
            visible = numpy.packbits((since <= request.snapshot) & (until > request.snapshot), bitorder="little")
        parts = [self._search_structure(vector[None], visible, request)] if self._built_count else []
        if self._tail:
            parts.append(self._search_tail(vector[None], visible, request.count))
        ranks, numbers = (numpy.concatenate(each) for each in zip(*parts, strict=True))
        if self._definition.metric in _SIMILARITIES:
            ranks = -ranks
        order = ranks.argsort(kind="stable")[: request.count]
        return [*map(self._keys.__getitem__, numbers[order].tolist())], ranks[order].tolist()

    def _search_tail(self, query: Array, visible: Array, count: int) -> tuple[Array, Array]:
        first, tail = self._built_count, self._tail_vectors()
        is_visible = numpy.unpackbits(visible[first >> 3 :], bitorder="little")[first & 7 :].view(bool)
        count = min(count + len(tail) - int(numpy.count_nonzero(is_visible)), len(tail))
        if self._is_binary:
            ranks, places = _found(faiss.knn_hamming(query, tail, count))
        else:
            ranks, places = _found(faiss.knn(query, tail, count, _METRICS[self._definition.metric]))
        kept = is_visible[places]
        return ranks[kept], places[kept] + first

    def _search_structure(self, query: Array, visible: Array, request: Search) -> tuple[Array, Array]:
        structure, count = self._structure, min(request.count, self._built_count)
        selector = faiss.IDSelectorBitmap(len(visible), faiss.swig_ptr(visible))
        if self._is_graph:
            # Old versions take up places in the search's queue.
            breadth = max(request.breadth, count) * len(self._keys) // max(len(self._newest), 1)
            if breadth * GRAPH_COST > self._built_count:
                return _found(
                    structure.storage.search(query, count, params=_parameters(faiss.SearchParameters, sel=selector))
                )
            parameters = _parameters(faiss.SearchParametersHNSW, sel=selector, efSearch=breadth)
            return _found(structure.search(query, count, params=parameters))
        probes, probes_max = request.breadth, min(request.probes_max, structure.nlist)
        while True:
            found = _found(
                structure.search(
                    query, count, params=_parameters(faiss.SearchParametersIVF, sel=selector, nprobe=probes)
                )
            )
            if len(found[0]) == count or probes >= probes_max:
                return found
            probes = min(2 * probes, probes_max)


def _parameters(kind: Any, **values: object) -> Any:
    """Create search parameters. Faiss's type stubs lack the keywords of their constructors."""
    return kind(**values)


def _found(result: tuple[Array, Array]) -> tuple[Array, Array]:
    """Return the distances and numbers of Faiss's result for one query, without its padding."""
    distances, numbers = result[0][0], result[1][0]
    is_found = numbers >= 0
    return distances[is_found], numbers[is_found]
