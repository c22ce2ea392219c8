"""python -m tests.simulation: replay one seed with its full trace, or run many seeds.

--seed N             Run one seed and print its trace and result.
--story NAME         Run a scenario from docs/internals/failure-scenarios.md. Add --seed to use a different seed.
--from A --count N   Run N seeds starting at A. Print one line per failed seed, then totals.
--mutants [NAME ...] Print how many seeds detect each injected defect, and whether an assertion or a check does.
--hashes             With --from and --count, print a hash of each seed's --seed output. A change that only
                     moves code leaves every hash unchanged.
"""

from __future__ import annotations

import argparse
import hashlib
import sys
import time
from collections import Counter
from dataclasses import replace

from tests.simulation.mutants import MUTANTS, Mutant, is_assertion, seeds_needed, without_assertions
from tests.simulation.run import MEMBERSHIP, ONE_REGION, SCALE_OUT, SQL, Plan, Result, run_seed
from tests.simulation.scale_out_mutants import SCALE_OUT_MUTANTS
from tests.simulation.stories import SEED, STORIES, run_story


def main() -> int:
    """Run the command and return its exit status, which is 1 if any seed failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seed", type=int, help="replay this seed with its trace")
    parser.add_argument("--story", choices=STORIES, help="play this story")
    parser.add_argument("--from", dest="first", type=int, default=1, help="first of many seeds")
    parser.add_argument("--count", type=int, default=100, help="how many")
    parser.add_argument("--seconds", type=float, help="virtual seconds under faults")
    known = MUTANTS | SCALE_OUT_MUTANTS
    parser.add_argument("--mutants", nargs="*", metavar="NAME", help="show what stops these mutants, or all")
    parser.add_argument("--sql", action="store_true", help="clients speak SQL to the members")
    parser.add_argument("--region", action="store_true", help="like --sql, with all nodes in one region")
    parser.add_argument("--scale-out", action="store_true", help="stateless gateways, storage nodes, tiny ranges")
    parser.add_argument("--membership", action="store_true", help="members are replaced all the time")
    parser.add_argument("--hashes", action="store_true", help="print the hash of each seed's output")
    arguments = parser.parse_args()
    if arguments.mutants:
        if unknown := [name for name in arguments.mutants if name not in known]:
            parser.error(f"there is no mutant {unknown[0]}; choose from {', '.join(known)}")
        return _mutants({name: known[name] for name in arguments.mutants})
    if arguments.mutants is not None:
        return _mutants(SCALE_OUT_MUTANTS if arguments.scale_out else MUTANTS)
    if arguments.story:
        print(run_story(arguments.story, SEED if arguments.seed is None else arguments.seed))
        return 0
    if arguments.scale_out:
        plan = SCALE_OUT
    elif arguments.membership:
        plan = MEMBERSHIP
    elif arguments.region:
        plan = replace(ONE_REGION, seconds=Plan.seconds)
    elif arguments.sql:
        plan = replace(SQL, seconds=Plan.seconds)
    else:
        plan = Plan()
    plan = plan if arguments.seconds is None else replace(plan, seconds=arguments.seconds)
    if arguments.seed is not None:
        result = run_seed(arguments.seed, plan)
        print(_text(result))
        return 1 if result.problems else 0
    began = time.perf_counter()
    failed = 0
    totals: Counter[str] = Counter()
    for seed in range(arguments.first, arguments.first + arguments.count):
        result = run_seed(seed, plan)
        if arguments.hashes:
            print(f"{seed} {hashlib.sha256(_text(result).encode()).hexdigest()[:16]}", flush=True)
        totals.update({**result.figures, "steps": result.steps, "virtual seconds": round(result.seconds)})
        totals.update(result.counts if arguments.scale_out else {})
        if result.problems:
            failed += 1
            print(f"seed {seed}: {result.problems[0]}", flush=True)
    took = time.perf_counter() - began
    print(
        f"{arguments.count} seeds, {failed} failed, {took:.1f} s, {arguments.count / took:.2f} seeds/s; {dict(totals)}"
    )
    return 1 if failed else 0


def _text(result: Result) -> str:
    """Return the output of --seed: the trace and a summary line."""
    return "\n".join([*result.trace, f"{result.steps} steps, {result.seconds:.3f} virtual seconds, {result.figures}"])


def _mutants(mutants: dict[str, Mutant]) -> int:
    """Print what stops each mutant first, and the totals. Return 1 if one is missed, with or without assertions."""
    totals: Counter[str] = Counter()
    for name, mutant in mutants.items():
        count, problem = seeds_needed(mutant)
        if not count:
            stopped_by = "missed"
        elif is_assertion(problem):
            stopped_by = "assertion"
        else:
            stopped_by = "check"
        totals[stopped_by] += 1
        print(f"{name:28} {stopped_by:9} {count:>3} from seed {mutant.first_seed:<4} {problem}", flush=True)

        if stopped_by == "assertion":
            is_detected, report = without_assertions(name)
            totals["missed"] += not is_detected
            print(f"  without assertions: {report}", flush=True)

    print(f"stopped first by an assertion: {totals['assertion']}, by a check: {totals['check']}")
    print(f"missed: {totals['missed']}")
    return 1 if totals["missed"] else 0


if __name__ == "__main__":
    sys.exit(main())
