"""Tests of the privileges that a role has now, had earlier, and has lost.

Method: catalogs that differ in one grant or attribute. The expected results follow from the PostgreSQL manual (sections
5.7, 5.8 and 22.5), and from the rule that reading history needs HISTORY or the privileges of that time.
"""

from __future__ import annotations

from itertools import product

import pytest
from msgspec.structs import replace

from frontend.access.acl import PUBLIC, Access
from frontend.access.privileges import (
    Principal,
    could_read,
    has_lost_privileges,
    has_lost_values,
    is_secured,
    may_reveal_values,
    readable_columns,
)
from storage.catalog.objects import (
    BOOTSTRAP_ROLE_OID,
    FIRST_TEMPORARY_OID,
    READ_ALL_DATA_ROLE_OID,
    WRITE_ALL_DATA_ROLE_OID,
    BuiltinAcl,
    CatalogObject,
    Field,
    Sequence,
)
from tests.frontend.access.catalogs import (
    ANN,
    BOB,
    COLUMNS,
    DROPPED,
    GROUP,
    OWNER,
    SCHEMA,
    TABLE,
    ann,
    catalog,
    role,
    table,
)

PG_AUTHID_OID = 1260
CLOSED_SCHEMA = replace(SCHEMA, acl=())
CLOSED_DATABASE = replace(catalog().database, acl=())


def test_the_grants_to_a_role_its_groups_and_public_add_up() -> None:
    acl = ((ANN, OWNER, "r*"), (GROUP, OWNER, "w"), (PUBLIC, OWNER, "a"), (BOB, OWNER, "d"))
    assert ann(role(ANN, GROUP)).held(Access("table", OWNER, acl)) == {"r", "r*", "w", "a"}


@pytest.mark.parametrize(
    ("group", "on_table", "on_schema", "on_catalog"),
    [(GROUP, "t", "C", "t"), (READ_ALL_DATA_ROLE_OID, "tr", "CU", "tr"), (WRITE_ALL_DATA_ROLE_OID, "tawd", "CU", "t")],
)
def test_predefined_roles_add_to_the_grants(group: int, on_table: str, on_schema: str, on_catalog: str) -> None:
    builtin = BuiltinAcl("relation", PG_AUTHID_OID, ((ANN, BOOTSTRAP_ROLE_OID, "t"),))
    database = replace(catalog().database, builtin_acls=(builtin,))
    principal = ann(role(ANN, group), table("t"), replace(SCHEMA, acl=((ANN, OWNER, "C"),)), database)
    assert principal.relation_privileges(TABLE) == set(on_table)
    assert principal.schema_privileges(SCHEMA.oid) == set(on_schema)
    assert principal.builtin_relation_privileges(PG_AUTHID_OID) == set(on_catalog)


def test_a_dropped_routine_does_not_get_the_default_acl() -> None:
    assert not ann().may_execute(DROPPED)
    assert ann(role(ANN, superuser=True)).may_execute(DROPPED)


def test_exemptions_from_row_security() -> None:
    for superuser, bypass_rls, owns, forced in product([False, True], repeat=4):
        item = table(row_security=True, row_security_forced=forced, owner=ANN if owns else OWNER)
        principal = ann(item, role(ANN, superuser=superuser, bypass_rls=bypass_rls))
        assert is_secured(item, principal) == (not superuser and not bypass_rls and (forced or not owns))


@pytest.mark.parametrize("number", [1, 2, 3])
def test_a_column_grant_covers_only_its_column(number: int) -> None:
    principal = ann(table("H", readable=(number,)))
    assert readable_columns(principal, TABLE.oid, range(5)) == [number]
    assert [each for each in range(5) if may_reveal_values(principal, TABLE, [each])] == [number]
    assert not may_reveal_values(principal, TABLE, [1, 2, 3])


def test_messages_show_values_with_select_unless_there_is_row_security() -> None:
    assert may_reveal_values(ann(table("r")), TABLE, [0])
    assert not may_reveal_values(ann(table("r", row_security=True)), TABLE, [1])
    assert not may_reveal_values(ann(table("aw")), TABLE, [1])


def test_all_row_versions_need_select_history_and_usage() -> None:
    assert readable_columns(ann(table("rH")), TABLE.oid, [1, 3]) == [1, 3]
    for changed in ([table("r")], [table("H")], [table("rH", row_security=True)], [table("rH"), CLOSED_SCHEMA]):
        assert readable_columns(ann(*changed), TABLE.oid, [1, 3]) == []
    assert readable_columns(ann(), DROPPED, [1]) == []


def test_an_earlier_state_needs_the_privileges_of_its_time() -> None:
    now = ann(table("r"))
    assert could_read(now, catalog(table(readable=(1,))), TABLE, [1, 4])  # column 4 was added later
    for changed in ([table(readable=(1,))], [table("r"), CLOSED_SCHEMA], [table("r"), CLOSED_DATABASE]):
        assert not could_read(now, catalog(*changed), TABLE, [1, 3])


@pytest.mark.parametrize(("login_then", "login_now"), list(product([False, True], repeat=2)))
def test_only_a_group_does_not_need_connect_in_the_past(login_then: bool, login_now: bool) -> None:
    then, now = [catalog(table("r"), CLOSED_DATABASE, role(ANN, login=login)) for login in (login_then, login_now)]
    assert could_read(Principal(now, ANN), then, TABLE, [1]) == (not login_then and not login_now)


@pytest.mark.parametrize(
    ("more", "less", "is_lost"),
    [
        (table("rw"), table("r"), True),
        (table("r*"), table("r"), True),
        (table(readable=(1, 2)), table(readable=(2,)), True),
        (table("r", to=PUBLIC), table(), True),
        (table("r", to=GROUP), table(), True),
        (table("r", to=BOB), table(), False),
        (table(owner=ANN), table(), True),
        (role(ANN, GROUP), role(ANN), True),
        (role(GROUP, bypass_rls=True), role(GROUP), True),
        (role(BOB, bypass_rls=True), role(BOB), False),
        (table("r", oid=DROPPED, name="dropped"), TABLE, False),
    ],
)
def test_lost_privileges(more: CatalogObject, less: CatalogObject, is_lost: bool) -> None:
    member = role(ANN, GROUP)
    assert has_lost_privileges(ann(member, less), catalog(member, more)) == is_lost
    assert not has_lost_privileges(ann(member, more), catalog(member, less))
    assert not has_lost_privileges(ann(less, role(ANN, superuser=True)), catalog(member, more))


def test_values_are_lost_by_dropping_a_column_or_attribute_but_not_by_adding_one() -> None:
    assert not has_lost_values(COLUMNS[:2], COLUMNS)
    dropped = [replace(COLUMNS[0], dropped=True)]
    assert has_lost_values(COLUMNS[:1], dropped)
    assert not has_lost_values(dropped, dropped)
    then, now = [[replace(COLUMNS[0], fields=(Field("a", 23, dropped=each),))] for each in (False, True)]
    assert has_lost_values(then, now)


def test_creating_in_the_temporary_schema_needs_the_privilege_on_the_database() -> None:
    schema = replace(CLOSED_SCHEMA, oid=FIRST_TEMPORARY_OID, name="pg_temp_1")
    assert ann(schema).schema_privileges(schema.oid) == {"U", "C"}
    assert ann(schema, CLOSED_DATABASE).schema_privileges(schema.oid) == {"U"}


def test_a_sequence_function_needs_any_one_of_its_privileges() -> None:
    sequence = Sequence(oid=20_012, name="q", owner=OWNER, schema=SCHEMA.oid, type=20, acl=((ANN, OWNER, "U"),))
    principal = ann(sequence)
    assert [principal.may_use_sequence(sequence.oid, codes) for codes in ("Uw", "w", "rU")] == [True, False, True]
