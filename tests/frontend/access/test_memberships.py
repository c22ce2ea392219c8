"""Tests of role membership. Method: chains of two memberships, and the rules of the PostgreSQL manual, section 22.3."""

from __future__ import annotations

from itertools import product

from frontend.access.memberships import best_grantor, can_set_role, has_privileges_of, is_admin_of, is_member_of
from storage.catalog.objects import BOOTSTRAP_ROLE_OID, Membership
from tests.frontend.access.catalogs import ANN, BOB, DROPPED, GROUP, OWNER, catalog, role


def test_an_option_must_be_on_every_membership_of_a_chain() -> None:
    for options in product([False, True], repeat=6):
        first, second = Membership(BOB, *options[:3]), Membership(GROUP, *options[3:])
        roles = catalog(role(ANN, first), role(BOB, second))
        assert is_member_of(roles, ANN, GROUP)
        assert has_privileges_of(roles, ANN, GROUP) == (first.inherit and second.inherit)
        assert can_set_role(roles, ANN, GROUP) == (first.settable and second.settable)
        assert is_admin_of(roles, ANN, GROUP) == second.admin
        assert best_grantor(roles, ANN, GROUP) == (BOB if first.inherit and second.admin else None)


def test_a_role_without_memberships_is_only_itself_unless_it_is_a_superuser() -> None:
    for check in (is_member_of, has_privileges_of, can_set_role, is_admin_of):
        found = [check(catalog(), member, ANN) for member in (ANN, BOOTSTRAP_ROLE_OID, BOB, DROPPED)]
        assert found == [check is not is_admin_of, True, False, False]


def test_a_dropped_role_does_not_hide_other_memberships() -> None:
    assert is_member_of(catalog(role(ANN, BOB, DROPPED), role(BOB, GROUP), role(GROUP, OWNER)), ANN, OWNER)
