"""Command that rechecks a recorded history: `python -m tests.checker FILE [--bank TOTAL]`.

It prints the result and each anomaly with its explanation. The exit status is 0 if there are no anomalies, 1 if there
are any, and 2 if the file is not a readable history. If the file contains journal events, the white-box proof runs as
well. With `--bank`, integer registers are treated as balances. Because balances repeat, only the bank invariant and the
proof are checked.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from tests.checker.anomalies import check
from tests.checker.bank import check_bank
from tests.checker.history import History, MalformedHistory, ReadRegister, Write, load_history
from tests.checker.proof import prove
from tests.checker.report import Report, merge


def check_history(history: History, *, bank_total: int | None = None) -> Report:
    """Run every check that applies to a saved history and return the combined report."""
    if bank_total is None:
        report = check(history.transactions)
    else:
        accounts = {
            operation.key
            for transaction in history.transactions
            for operation in transaction.operations
            if isinstance(operation, ReadRegister | Write)
        }
        report = check_bank(history.transactions, accounts, bank_total)
    if history.journal:
        report = merge(report, prove(history.transactions, history.journal))
    return report


def main(arguments: list[str] | None = None) -> int:
    """Run the command and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.checker", description="Check a recorded history.")
    parser.add_argument("file", type=Path, help="JSON lines, as history.save_history writes them")
    parser.add_argument("--bank", type=int, metavar="TOTAL", help="registers are balances that sum to TOTAL")
    options = parser.parse_args(arguments)
    try:
        history = load_history(options.file)
        report = check_history(history, bank_total=options.bank)
    except (MalformedHistory, OSError) as error:
        print(f"{options.file}: {error}", file=sys.stderr)
        return 2
    if history.note:
        print(history.note)
    print(report)
    return 0 if report.ok else 1


if __name__ == "__main__":
    sys.exit(main())
