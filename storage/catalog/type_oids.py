"""OIDs of user-defined types. Each OID encodes the type's *form*: the built-in type that represents its values.

    bit 31   30     29 … 23                22                21 … 0
        0     1     form                   array flag        number
                    index in _FORMS                          unique per type, never reused

Row encoding, key encoding, comparison and hashing identify a type by its OID alone and have no access to the catalog. A
built-in type's OID is all that they need. The OID of a domain over numeric therefore says "stored as numeric", and that
of an enum says "stored as text" (the label's key, see `frontend/types/enums.py`). Everything else (names, labels,
constraints, attributes) is in the catalog record with that OID and may change; the form never does. The array type of a
user-defined type has no record: its OID differs in one bit.

    form_of(oid)                the built-in type that represents the values; a built-in type's own OID
    array_of(oid), element_of   convert between a type and its array type; 0 if there is none

Rejected alternatives: a catalog lookup would require passing the catalog to about sixty places, and a process-wide
table is wrong as soon as there are two databases or a transaction has an uncommitted type.
"""

from __future__ import annotations

USER_BIT = 1 << 30
_END = 0x70000000
"""First OID of temporary objects (`storage.catalog.objects.FIRST_TEMPORARY_OID`)."""
_FORM_SHIFT = 23
_ARRAY_SHIFT = 22
_ARRAY_BIT = 1 << _ARRAY_SHIFT
NUMBER_MAX = _ARRAY_BIT - 65
"""The largest number of a user's type. Those above it are for extension types that share their form with another."""

TEXT, RECORD, ENUM = 25, 2249, 3500
PLAIN_RANGE, PLAIN_MULTIRANGE, CASELESS_TEXT, HSTORE, VECTOR, HALFVEC, LTREE, CUBE = range(9000, 9016, 2)
"""Pseudo-OIDs of forms that have no built-in PostgreSQL type. No real type has these OIDs.

They stand for ranges of floats, strings, bytes or keyed bounds, multiranges of those, case-insensitive text, hstore,
and the types of pgvector, ltree and cube.
"""

# (type OID, array type OID). Positions in this tuple are encoded in OIDs on disk, so only append, up to 48 entries. The
# first entry is for enums.
_PAIRS: tuple[tuple[int, int], ...] = (
    (TEXT, 1009), (TEXT, 1009), (RECORD, 2287), (16, 1000), (21, 1005), (23, 1007), (20, 1016), (26, 1028), (700, 1021),
    (701, 1022), (1700, 1231), (1042, 1014), (17, 1001), (18, 1002), (1082, 1182), (1083, 1183), (1266, 1270),
    (1114, 1115), (1184, 1185), (1186, 1187), (2950, 2951), (3802, 3807), (869, 1041), (27, 1010), (3220, 3221),
    (5069, 271),
    (3904, 3905), (3906, 3907), (3908, 3909), (3910, 3911), (3912, 3913), (3926, 3927), (4451, 6150), (4532, 6151),
    (4533, 6152), (4534, 6153), (4535, 6155), (4536, 6157), (PLAIN_RANGE, PLAIN_RANGE + 1),
    (PLAIN_MULTIRANGE, PLAIN_MULTIRANGE + 1), (CASELESS_TEXT, CASELESS_TEXT + 1), (HSTORE, HSTORE + 1),
    (3614, 3643), (3615, 3645), (VECTOR, VECTOR + 1), (HALFVEC, HALFVEC + 1), (LTREE, LTREE + 1), (CUBE, CUBE + 1),
)  # fmt: skip

ALIKE: dict[int, int] = {
    **dict.fromkeys((19, 114, 142, 1043, 2970, 4072, 5038), TEXT),
    **dict.fromkeys((24, 28, 29, 2202, 2203, 2204, 2205, 2206, 3734, 3769, 4089, 4096, 4191), 26),
    790: 20,
    791: 1016,
    **dict.fromkeys((650, 774, 829), 869),
    **dict.fromkeys((1003, 199, 143, 1015, 2949, 4073, 5039), 1009),
    **dict.fromkeys((1008, 1011, 1012, 2207, 2208, 2209, 2210, 2211, 3735, 3770, 4090, 4097, 4192), 1028),
    **dict.fromkeys((651, 775, 1040), 1041),
    **dict.fromkeys((1560, 1562), TEXT),
    **dict.fromkeys((1561, 1563), 1009),
    **dict.fromkeys((600, 601, 602, 603, 604, 628, 718), 17),  # The geometric types have no keys and no order.
    **dict.fromkeys((1017, 1018, 1019, 1020, 1027, 629, 719), 1001),
}
"""Maps a type to another type with the same value representation, key encoding and sort order."""

_RANGE_FORMS: dict[int, tuple[int, int]] = {
    **dict.fromkeys((21, 23), (3904, 4451)),
    **dict.fromkeys((20, 26, 1083), (3926, 4536)),
    1700: (3906, 4532), 1114: (3908, 4533), 1184: (3910, 4534), 1082: (3912, 4535),
    **dict.fromkeys((700, 701, TEXT, 17, 2950, 869), (PLAIN_RANGE, PLAIN_MULTIRANGE)),
}  # fmt: skip
"""Maps the form of a subtype to the forms of its range and multirange types."""

_FORMS = {oid: 2 * place + is_array for place, pair in enumerate(_PAIRS) for is_array, oid in enumerate(pair)}
_FORMS[ENUM] = 0
ELEMENT_FORMS = {array: element for element, array in _PAIRS}

CITEXT_OID = USER_BIT | _FORMS[CASELESS_TEXT] << _FORM_SHIFT
HSTORE_OID = USER_BIT | _FORMS[HSTORE] << _FORM_SHIFT
VECTOR_OID = USER_BIT | _FORMS[VECTOR] << _FORM_SHIFT
HALFVEC_OID = USER_BIT | _FORMS[HALFVEC] << _FORM_SHIFT
LTREE_OID = USER_BIT | _FORMS[LTREE] << _FORM_SHIFT
LQUERY_OID = USER_BIT | _FORMS[TEXT] << _FORM_SHIFT
CUBE_OID = USER_BIT | _FORMS[CUBE] << _FORM_SHIFT
EARTH_OID = CUBE_OID | NUMBER_MAX + 1
LTXTQUERY_OID, QUERY_INT_OID = LQUERY_OID | NUMBER_MAX + 1, LQUERY_OID | NUMBER_MAX + 2
"""OIDs of the extension types in every database. `number_of` is 0 for them, and for no other type."""


def is_user_type(oid: int) -> bool:
    """Check whether the type has a catalog record, or is the array type of a type that has one."""
    return USER_BIT <= oid < _END


def type_oid(kept_as: int, number: int) -> int:
    """Compute the OID of a new user-defined type. The OID encodes which built-in type represents its values.

    Args:
        kept_as: The built-in or user-defined type that represents its values, or `ENUM` for an enum.
        number: A number from 1 to `NUMBER_MAX` that no type has ever had.

    Raises:
        KeyError: A user-defined type cannot be based on `kept_as`.
    """
    form = ENUM if holds_labels(kept_as) else form_of(kept_as)
    return USER_BIT | _FORMS[ALIKE.get(form, form)] << _FORM_SHIFT | number


def range_forms(subtype: int) -> tuple[int, int] | None:
    """Return the OIDs of the built-in (range, multirange) types that represent ranges over `subtype`.

    They are pseudo-OIDs if PostgreSQL has no suitable range type. Pass each to `type_oid` to compute the OID of a new
    user-defined range or multirange type. None means that the bounds must carry their sort keys.
    """
    form = form_of(subtype)
    return _RANGE_FORMS.get(ALIKE.get(form, form))


def number_of(oid: int) -> int:
    """Return the serial number of a user-defined type's OID, as passed to `type_oid`, or else 0."""
    number = oid & _ARRAY_BIT - 1
    return number if number <= NUMBER_MAX else 0


def form_of(oid: int) -> int:
    """Return the built-in type that represents a user-defined type's values. Other OIDs map to themselves."""
    if not USER_BIT <= oid < _END:
        return oid
    pair = _PAIRS[(oid & ~USER_BIT) >> _FORM_SHIFT + 1]
    return pair[1] if oid & (1 << _FORM_SHIFT | _ARRAY_BIT) else pair[0]


def may_be_array(oid: int) -> bool:
    """Check whether a type's values may be arrays. This includes the few built-in types that have no form."""
    form = form_of(oid)
    return oid != 0 and _FORMS.get(ALIKE.get(form, form), 1) % 2 == 1


def holds_labels(oid: int) -> bool:
    """Check whether the type is an enum or a domain over an enum."""
    return oid >> _ARRAY_SHIFT == USER_BIT >> _ARRAY_SHIFT


def array_of(oid: int) -> int:
    """Return the array type of a user-defined type, or 0 if it is an array or a domain over an array."""
    return 0 if oid & (1 << _FORM_SHIFT | _ARRAY_BIT) else oid | _ARRAY_BIT


def element_of(oid: int) -> int:
    """Return the element type of an array of a user-defined type, or 0 for any other type."""
    return oid & ~_ARRAY_BIT if is_user_type(oid) and oid & _ARRAY_BIT else 0
