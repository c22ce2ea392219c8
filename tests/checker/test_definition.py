"""Tests of the black-box checker against a brute-force implementation of the isolation definition.

Goal: no false positives and no false negatives on small histories.

Method: Hypothesis generates valid, nearly valid and invalid histories of up to four transactions, plus a final
transaction that reads every key. A depth-first search looks for an interleaving of starts and commits in which each
transaction reads the state at its start, the first committer wins, writing SERIALIZABLE transactions find their reads
unchanged at commit, and real-time order holds. For lists, where the final read fixes the version order, the checker
must accept a history if and only if the search does. For registers without a white-box order, the checker may miss an
anomaly but must never report a false one.
"""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.checker.anomalies import check
from tests.checker.history import (
    Append,
    Content,
    Isolation,
    Key,
    Operation,
    ReadList,
    ReadRegister,
    Transaction,
    Write,
)
from tests.checker.notation import transaction
from tests.checker.statements import split_read_committed
from tests.tiers import examples

State = dict[Key, Content]


def run_on(snapshot: State, one: Transaction) -> State | None:
    """Replay a transaction on `snapshot` and return the contents it writes, or None if a read differs."""
    written: State = {}
    for operation in one.operations:
        now = written.get(operation.key, snapshot.get(operation.key))
        match operation:
            case Append(key, value):
                written[key] = (*(now or ()), value)
            case Write(key, value):
                written[key] = value
            case ReadList(_, values):
                if values != (now or ()):
                    return None
            case ReadRegister(_, value):
                if value != now:
                    return None
    return written


def _precedes(one: Transaction, other: Transaction) -> bool:
    return one.ended_us < other.began_us or (one.session == other.session and 0 < one.part < other.part)


def allowed(history: Sequence[Transaction]) -> bool:
    """Check whether some interleaving of starts and commits explains the history."""
    count = len(history)
    before = [{one for one in range(count) if _precedes(history[one], history[other])} for other in range(count)]
    reads = [{op.key for op in one.operations if isinstance(op, ReadList | ReadRegister)} for one in history]

    def search(
        state: State, version: dict[Key, int], started: dict[int, tuple[int, State]], done: set[int], now: int
    ) -> bool:
        if len(done) == count:
            return True
        for one in range(count):
            if one in done:
                continue
            if one not in started:
                if before[one] <= done:
                    written = run_on(state, history[one])
                    if written == {}:
                        # A read-only transaction cannot affect the others.
                        return search(state, version, started, done | {one}, now)
                    if written is not None and search(state, version, {**started, one: (now, written)}, done, now + 1):
                        return True
                continue
            start, written = started[one]
            held = set(written)
            if history[one].isolation is Isolation.SERIALIZABLE and written:
                held |= reads[one]
            if all(version.get(key, -1) < start for key in held):
                after = {**version, **dict.fromkeys(written, now)}
                if search({**state, **written}, after, started, done | {one}, now + 1):
                    return True
        return False

    return search({}, {}, {}, set(), 0)


@st.composite
def histories(draw: st.DrawFn, *, lists: bool) -> list[Transaction]:
    """Generate interleaved snapshot isolation transactions with occasional wrong reads and commits."""
    keys = ["x", "y", "z"][: draw(st.integers(1, 3))]
    count = draw(st.sampled_from([4, 3, 2, 1]))
    correct = draw(st.integers(0, 3)) == 0
    state: dict[Key, tuple[int, ...]] = dict.fromkeys(keys, ())
    next_value = 0
    finished: list[Transaction] = []
    clock = 0
    active: list[tuple[int, dict[Key, tuple[int, ...]], Isolation, bool]] = []

    def finish(entry: tuple[int, dict[Key, tuple[int, ...]], Isolation, bool]) -> None:
        nonlocal next_value, clock
        began, snapshot, isolation, slow = entry
        operations: list[Operation] = []
        written: dict[Key, tuple[int, ...]] = {}
        seen: set[Key] = set()
        for _ in range(draw(st.integers(1, 3))):
            key = draw(st.sampled_from(keys))
            if draw(st.booleans()):
                next_value += 1
                written[key] = (*written.get(key, snapshot[key]), next_value)
                operations.append(Append(key, next_value) if lists else Write(key, next_value))
                continue
            seen.add(key)
            value = written.get(key, snapshot[key])
            if not correct and key not in written and draw(st.integers(0, 3)) == 0:
                value = draw(st.sampled_from([state[key], state[key][:-1], snapshot[key][:-1]]))
            if lists:
                operations.append(ReadList(key, value))
            else:
                operations.append(ReadRegister(key, value[-1] if value else None))
        held = set(written) | (seen if isolation is Isolation.SERIALIZABLE and written else set())
        conflict = any(state[key] != snapshot[key] for key in held)
        if conflict and (correct or draw(st.booleans())):
            return
        for key, content in written.items():
            state[key] = (*state[key], *content[len(snapshot[key]) :])
        clock += 1
        ended = clock + (100 if slow else 0)
        one = transaction("", at=(began, ended), isolation=isolation)
        finished.append(
            Transaction(
                client=one.client,
                process=0,
                began_us=began,
                ended_us=ended,
                outcome=one.outcome,
                operations=tuple(operations),
                isolation=isolation,
            )
        )

    for _ in range(count):
        if active and draw(st.booleans()):
            finish(active.pop(draw(st.integers(0, len(active) - 1))))
        clock += 1
        early = draw(st.sampled_from([0, 0, 0, 100]))
        isolation = draw(st.sampled_from(Isolation))
        active.append((clock - early, dict(state), isolation, draw(st.booleans())))
    while active:
        finish(active.pop(draw(st.integers(0, len(active) - 1))))
    if lists:
        last = "; ".join(f"r {key} [{' '.join(map(str, state[key]))}]" for key in keys)
    else:
        last = "; ".join(f"r {key} {state[key][-1] if state[key] else '-'}" for key in keys)
    return [*finished, transaction(last, at=(1000, 1001))]


@st.composite
def arbitrary_lists(draw: st.DrawFn) -> list[Transaction]:
    """Generate a usually invalid history whose reads are random prefixes of a random order per key."""
    keys = ["x", "y"]
    shapes = draw(
        st.lists(
            st.lists(st.tuples(st.sampled_from(keys), st.booleans()), min_size=1, max_size=3), min_size=2, max_size=4
        )
    )
    appended: dict[Key, list[int]] = {key: [] for key in keys}
    for number, shape in enumerate(shapes):
        for place, (key, is_append) in enumerate(shape):
            if is_append:
                appended[key].append(10 * number + place)
    order = {key: draw(st.permutations(values)) for key, values in appended.items()}
    history = []
    for number, shape in enumerate(shapes):
        base = {key: tuple(order[key][: draw(st.integers(0, len(order[key])))]) for key in keys}
        own: dict[Key, tuple[int, ...]] = {}
        texts = []
        for place, (key, is_append) in enumerate(shape):
            if is_append:
                own[key] = (*own.get(key, ()), 10 * number + place)
                texts.append(f"a {key} {own[key][-1]}")
            else:
                texts.append(f"r {key} [{' '.join(map(str, base[key] + own.get(key, ())))}]")
        began = draw(st.integers(0, 5))
        at = (began, began + draw(st.integers(0, 8)))
        history.append(transaction("; ".join(texts), at=at, isolation=draw(st.sampled_from(Isolation))))
    last = "; ".join(f"r {key} [{' '.join(map(str, order[key]))}]" for key in keys)
    return [*history, transaction(last, at=(1000, 1001))]


@settings(max_examples=examples(400), deadline=None)
@given(histories(lists=True) | arbitrary_lists())
def test_list_results_match_the_definition_exactly(history: list[Transaction]) -> None:
    report = check(history)
    assert report.ok == allowed(split_read_committed(history)), report


@settings(max_examples=examples(200), deadline=None)
@given(histories(lists=False))
def test_valid_register_history_is_never_rejected(history: list[Transaction]) -> None:
    if allowed(split_read_committed(history)):
        report = check(history)
        assert report.ok, report
