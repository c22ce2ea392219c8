"""Tests of GRANT, REVOKE and changes of ownership on an ACL.

Method: chains of grants, with the results that the PostgreSQL manual describes under GRANT and REVOKE.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from frontend.access.acl import PUBLIC, Access, granted, owned_by, revoked
from frontend.access.privileges import Principal
from frontend.errors import SqlError
from tests.frontend.access.catalogs import ANN, BOB, GROUP, OWNER, TABLE, catalog, table

CHAIN = Access("table", OWNER, ((ANN, OWNER, "r*w*"), (BOB, ANN, "r*w"), (GROUP, BOB, "r")))


def held(role: int, access: Access) -> frozenset[str]:
    return Principal(catalog(), role).held(access)


@pytest.mark.parametrize(("only_option", "left"), [(False, "w*"), (True, "rw*")])
def test_dependent_grants_are_revoked_only_with_cascade(only_option: bool, left: str) -> None:
    with pytest.raises(SqlError, match="dependent privileges exist"):
        revoked(CHAIN, OWNER, ANN, "r", only_option, False, held)
    assert revoked(CHAIN, OWNER, ANN, "r", only_option, True, held) == ((ANN, OWNER, left), (BOB, ANN, "w"))


def test_a_grant_stays_while_its_grantor_has_the_option_from_another_role() -> None:
    access = CHAIN._replace(acl=(*CHAIN.acl, (BOB, OWNER, "r*")))
    assert revoked(access, OWNER, BOB, "r", False, False, held) == CHAIN.acl


def test_a_role_revokes_only_its_own_grants() -> None:
    assert revoked(CHAIN, OWNER, BOB, "r", False, True, held) == CHAIN.acl


def test_a_grant_option_is_passed_on_but_not_back_or_to_public() -> None:
    assert granted(CHAIN, BOB, GROUP, "r", True, held) == (*CHAIN.acl[:2], (GROUP, BOB, "r*"))
    assert granted(CHAIN, BOB, ANN, "r", False, held) == (*CHAIN.acl, (ANN, BOB, "r"))
    with pytest.raises(SqlError, match="back to your own grantor"):
        granted(CHAIN, BOB, ANN, "r", True, held)
    with pytest.raises(SqlError, match="only be granted to roles"):
        granted(CHAIN, OWNER, PUBLIC, "r", True, held)


def test_a_new_owner_replaces_the_old_one_as_grantee_and_grantor() -> None:
    acl = ((OWNER, OWNER, "a"), (BOB, OWNER, "w"), (ANN, OWNER, "r*"), (GROUP, ANN, "r"))
    changed = owned_by(replace(table(readable=(1,)), acl=acl), BOB)
    assert (changed.owner, changed.acl) == (BOB, ((BOB, BOB, "aw"), (ANN, BOB, "r*"), (GROUP, ANN, "r")))
    assert [column.acl for column in changed.columns] == [((ANN, BOB, "r"),), None, None]
    assert owned_by(TABLE, BOB).acl is None
