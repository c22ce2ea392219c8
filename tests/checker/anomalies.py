"""The black-box checker, which takes a history of transactions and reports named anomalies.

    transactions ─▶ Observations ─▶ lists, registers ─▶ edges ─┬─▶ StartCommitGraph ─▶ named cycles
                    (by key)        (versions, reads)          └─ session order, real-time order
                         └─▶ internal         └─▶ G1a, G1b, lost updates, stale reads, own writes …

The checker is sound for the guarantees listed in README.md: a history that Boreal is allowed to produce yields no
anomaly. Like any black-box checker it is incomplete, because it cannot check data that no transaction reads. `proof.py`
has no such gap. Apart from sorting by time, the cost is linear in the size of the history (operations plus elements
read); test_performance.py verifies this.
"""

from __future__ import annotations

from collections.abc import Sequence

from tests.checker.dependencies import Edge, real_time_chain, session_edges
from tests.checker.history import Transaction
from tests.checker.isolation import StartCommitGraph
from tests.checker.lists import check_list
from tests.checker.observations import Observations
from tests.checker.recency import check_recency
from tests.checker.registers import check_register
from tests.checker.report import Findings, Report
from tests.checker.statements import split_read_committed


def check(transactions: Sequence[Transaction]) -> Report:
    """Check a history of list-append and register transactions for anomalies.

    Args:
        transactions: The history, in any order.

    Raises:
        MalformedHistory: The recorder violated the contract described in `history.py`.
    """
    transactions = split_read_committed(transactions)
    findings = Findings(transactions)
    observations = Observations(transactions, findings)
    edges: list[Edge] = []
    for of_key in observations.keys.values():
        key_edges, versions = (check_list if of_key.is_list else check_register)(observations, of_key, findings)
        edges += key_edges
        if versions is not None:
            check_recency(observations, versions, findings)
    dependencies = len(edges)
    edges += session_edges(observations)
    StartCommitGraph(observations, edges, real_time_chain(observations)).check(findings)
    return findings.report(
        ("transactions", len(transactions)),
        ("counted as committed", sum(observations.counted)),
        ("keys", len(observations.keys)),
        ("reads", sum(len(of_key.reads) for of_key in observations.keys.values())),
        ("dependencies", dependencies),
    )
