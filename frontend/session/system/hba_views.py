"""Rows of pg_hba_file_rules and pg_ident_file_mappings.

The rows show the current contents of the authentication files, including invalid lines. The node applies those contents
only after it reloads the files.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from frontend.evaluation.system_information import AccessRuleRow, NameMappingRow
from frontend.wire.auth.hba import AccessRule, FaultyLine, NameMapping


def rule_rows(file: str, entries: Iterable[AccessRule | FaultyLine]) -> Iterator[AccessRuleRow]:
    """Yield the rows of pg_hba_file_rules. `file` is the file's path, or "" for the node's built-in rules."""
    number = 0
    for entry in entries:
        if isinstance(entry, FaultyLine):
            yield AccessRuleRow(None, file or None, entry.line or None, error=entry.error)
            continue
        number += 1
        address = entry.address
        any_address = None if entry.connection == "local" else "all"
        yield AccessRuleRow(
            number,
            file or None,
            entry.line,
            entry.connection,
            [word.text for word in entry.databases],
            [word.text for word in entry.users],
            str(address.ip) if address else any_address,
            str(address.netmask) if address else None,
            entry.method,
            [f"{name}={value}" for name, value in entry.options.items()] or None,
        )


def mapping_rows(file: str, entries: Iterable[NameMapping | FaultyLine]) -> Iterator[NameMappingRow]:
    """Yield the rows of pg_ident_file_mappings. An invalid line produces a row with an error and no number."""
    number = 0
    for entry in entries:
        if isinstance(entry, FaultyLine):
            yield NameMappingRow(None, file, entry.line or None, error=entry.error)
            continue
        number += 1
        yield NameMappingRow(number, file, entry.line, entry.name, entry.system_name.text, entry.role.text)
