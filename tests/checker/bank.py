"""Checker for the bank workload: transfers only move money, so every snapshot has the same total.

Balances are registers whose values repeat, so the dependency checks cannot be used and the invariant is checked
instead. A transaction that read every account before its first write has seen one snapshot, regardless of its outcome.
Aborted transactions count too, because snapshot isolation guarantees a consistent snapshot while they run. Balances
that a transaction reads after its first write are not compared.

The workload never lets a transfer overdraw an account. A negative balance therefore reveals a balance check that was
bypassed, such as two withdrawals from one account at the same snapshot.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from tests.checker.history import Key, Outcome, ReadRegister, Transaction, Value, Write
from tests.checker.report import AnomalyKind, Findings, Report


def check_bank(transactions: Sequence[Transaction], accounts: Collection[Key], total: int) -> Report:
    """Check that every complete snapshot sums to `total` and that no balance is negative or missing.

    Args:
        transactions: The history, in any order. All must begin after the accounts were funded. They may also use other
            keys.
        accounts: The registers that hold the balances.
        total: The constant sum of all balances.
    """
    findings = Findings(transactions)
    totals = 0
    for index, transaction in enumerate(transactions):
        balances = _snapshot(transaction, accounts)
        for key, value in balances.items():
            if value is None:
                findings.add(AnomalyKind.MISSING_ACCOUNT, f"T{index} found no account {key}", [index], [key])
            elif _number(value) < 0:
                findings.add(AnomalyKind.NEGATIVE_BALANCE, f"T{index} read {key} = {value}", [index], [key])
        numbers = [_number(value) for value in balances.values() if value is not None]
        if len(numbers) == len(accounts):
            totals += 1
            if sum(numbers) != total:
                what = f"T{index} read balances that sum to {sum(numbers)}; the total is {total}"
                findings.add(AnomalyKind.WRONG_TOTAL, what, [index])
        for operation in transaction.operations if transaction.outcome is Outcome.COMMITTED else ():
            if isinstance(operation, Write) and operation.key in accounts and _number(operation.value) < 0:
                what = f"T{index} wrote {operation.key} = {operation.value} and committed"
                findings.add(AnomalyKind.NEGATIVE_BALANCE, what, [index], [operation.key])
    return findings.report(("totals", totals))


def _snapshot(transaction: Transaction, accounts: Collection[Key]) -> dict[Key, Value | None]:
    """Return the balances that the transaction read before its first write, by account."""
    balances: dict[Key, Value | None] = {}
    for operation in transaction.operations:
        if isinstance(operation, ReadRegister):
            if operation.key in accounts:
                balances.setdefault(operation.key, operation.value)
        elif isinstance(operation, Write):
            break
    return balances


def _number(value: Value) -> int:
    if not isinstance(value, int):
        raise TypeError(f"a balance is a number, not {value!r}")
    return value
