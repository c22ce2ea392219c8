"""The files that say who may come in, as pg_hba_file_rules and pg_ident_file_mappings show them: as they are at this moment, faults included.

The node goes by them once it has read them again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from frontend.evaluation.system_information import AccessRuleRow, NameMappingRow
from frontend.wire.auth.hba import AccessRule, FaultyLine, NameMapping


def rule_rows(file: str, entries: Iterable[AccessRule | FaultyLine]) -> Iterator[AccessRuleRow]:
    """`file`: "" where the rules are the node's own."""
    number = 0
    for entry in entries:
        if isinstance(entry, FaultyLine):
            yield AccessRuleRow(None, file or None, entry.line or None, error=entry.error)
            continue
        number += 1
        address = entry.address
        yield AccessRuleRow(
            number,
            file or None,
            entry.line,
            entry.connection,
            [word.text for word in entry.databases],
            [word.text for word in entry.users],
            str(address.ip) if address else None if entry.connection == "local" else "all",
            str(address.netmask) if address else None,
            entry.method,
            [f"{name}={value}" for name, value in entry.options.items()] or None,
        )


def mapping_rows(file: str, entries: Iterable[NameMapping | FaultyLine]) -> Iterator[NameMappingRow]:
    """The same for the maps."""
    number = 0
    for entry in entries:
        if isinstance(entry, FaultyLine):
            yield NameMappingRow(None, file, entry.line or None, error=entry.error)
            continue
        number += 1
        yield NameMappingRow(number, file, entry.line, entry.name, entry.system_name.text, entry.role.text)
