"""Reject the words of the project's former private dialect. `make lint` runs this module.

    python -m tests.docs.vocabulary [FILE ...]

The check covers prose, messages, identifiers and file names in every text file of the repository. Identifiers are
split into words first, so `is_overtaken` and `ErrandQueue` are found too. A line that has to contain one of the words,
such as a name in a stored format or a message of PostgreSQL, carries the comment `vocabulary: allow`.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
SUFFIXES = {".py", ".md", ".toml", ".yml", ".yaml", ".conf", ".service", ".socket", ".timer", ".sql", ".mjs", ".js", ""}
ALLOW = "vocabulary: allow"

REPLACEMENTS = {
    r"who(so)?ever|nobody|somebody|anybody|everybody": "name the subject: the session, the caller, no client",
    r"errands?": "background job",
    r"carriages?(?![ -]return)": "offloadable task",
    r"couriers?": "webhook sender",
    r"leisure(ly)?": "background pacing",
    r"outstay(s|ed|ing)?": "exceed its time slice",
    r"manners": "node-local locking",
    r"overtaken": "conflict",
    r"strangers?": "unauthenticated connection",
    r"visitors?": "HTTP connection",
    r"mend(s|ed|ing)?": "fix",
    r"catalogues?": "catalog",
    r"behaviours?": "behavior",
    r"neighbours?": "neighbor",
    r"processor time": "CPU time",
    r"(gives?|given|giving|gave) way": "yield",
    r"cop(y|ies) of the node": "forked worker",
    r"doors?": "endpoint",
    r"rights": "privileges",
    r"access lists?": "ACL",
    r"beside": "concurrently with, compared with, or next to",
    r"upkeep": "maintenance",
    r"at once": "immediately, inline, or at the same time",
    r"moments?": "timestamp, or time",
    r"lately": "recently",
    r"doomed": "to be dropped",
    r"storeys?": "layer",
    r"(?<!boreal )local gateways?": "secondary process",
    r"version archives?|archived (row )?versions?": "history store",
    r"relayed (client|connection|session)s?": "proxied",
    r"copy (of|from) a past time": "clone",
}
"""Each rejected word or phrase as a regular expression, and what to write instead."""

CATCH_ALL_MODULES = {"utils", "util", "common", "helpers", "helper", "misc"}
"""Module names that do not name a concept."""

_REJECTED = re.compile(r"\b(?:" + "|".join(REPLACEMENTS) + r")\b")
_WORD_BOUNDARY = re.compile(r"_|(?<=[a-z])(?=[A-Z])")


def rejected_words(line: str) -> Iterator[tuple[str, str]]:
    """Yield (word, advice) for each rejected word in one line of text or code."""
    if ALLOW not in line:
        for match in _REJECTED.finditer(_WORD_BOUNDARY.sub(" ", line).lower()):
            yield match[0], next(advice for word, advice in REPLACEMENTS.items() if re.fullmatch(word, match[0]))


def findings(path: Path) -> Iterator[str]:
    """Yield one message for each rejected word in the name or the text of a file, given relative to the repository."""
    if path.suffix == ".py" and path.stem in CATCH_ALL_MODULES:
        yield f"{path}: name the module after the concept that it holds"
    for number, line in enumerate([str(path), *(ROOT / path).read_text("utf-8").splitlines()]):
        for word, advice in rejected_words(line):
            yield f'{path}:{number}: "{word}": {advice}'


def main() -> int:
    """Print the findings for the given files, or for all files in Git. Return 1 if there are any."""
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *sys.argv[1:]]
    names = subprocess.run(listing, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    exempt = {Path("LICENSE"), Path("tests/docs/vocabulary.py"), Path("tests/docs/test_vocabulary.py")}
    paths = [Path(name) for name in names if "/vendor/" not in name]
    checked = [path for path in paths if path.suffix in SUFFIXES and path not in exempt and (ROOT / path).is_file()]
    messages = [message for path in checked for message in findings(path)]
    print("\n".join(messages) or f"No rejected words in {len(checked)} files.")
    return 1 if messages else 0


if __name__ == "__main__":
    sys.exit(main())
