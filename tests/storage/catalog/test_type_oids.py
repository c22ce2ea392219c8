"""Tests that the OID of a user-defined type encodes the storage form of its values, and that other OIDs do not."""

from __future__ import annotations

import pytest

from storage.catalog import type_oids
from storage.catalog.objects import FIRST_TEMPORARY_OID, FIRST_USER_OID

NUMERIC, NUMERICARRAY, VARCHAR, TEXTARRAY = 1700, 1231, 1043, 1009


def test_oid_encodes_the_storage_form() -> None:
    oid = type_oids.type_oid(NUMERIC, 7)
    assert type_oids.form_of(oid) == NUMERIC
    assert type_oids.number_of(oid) == 7
    array = type_oids.array_of(oid)
    assert type_oids.form_of(array) == NUMERICARRAY
    assert type_oids.element_of(array) == oid


def test_derived_types_have_the_storage_form_of_their_base_type() -> None:
    enum = type_oids.type_oid(type_oids.ENUM, 1)
    over_enum = type_oids.type_oid(enum, 2)
    assert type_oids.holds_labels(over_enum)
    assert type_oids.form_of(over_enum) == type_oids.TEXT
    over_array = type_oids.type_oid(TEXTARRAY, 3)
    assert type_oids.form_of(over_array) == TEXTARRAY
    assert type_oids.element_of(over_array) == type_oids.array_of(over_array) == 0
    assert not type_oids.holds_labels(type_oids.type_oid(VARCHAR, 4))


@pytest.mark.parametrize("oid", [0, NUMERIC, FIRST_USER_OID, 70_000_000, 2**31, 2**32 - 1])
def test_other_oids_are_their_own_form(oid: int) -> None:
    assert type_oids.form_of(oid) == oid
    assert not type_oids.is_user_type(oid)
    assert not type_oids.element_of(oid)


def test_oids_fit_signed_integers() -> None:
    """Check that OIDs stay below 2**31, because some drivers read them as signed integers."""
    last = type_oids.type_oid(5069, type_oids.NUMBER_MAX)
    assert type_oids.array_of(last) < 2**31


def test_types_without_a_form_are_refused() -> None:
    with pytest.raises(KeyError):
        type_oids.type_oid(2278, 1)


def test_temporary_oids_are_not_user_types() -> None:
    for oid in (FIRST_TEMPORARY_OID, FIRST_TEMPORARY_OID + 77_777_777):
        assert not type_oids.is_user_type(oid)
        assert type_oids.form_of(oid) == oid
        assert not type_oids.element_of(oid)
