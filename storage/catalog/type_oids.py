"""OIDs of the types that users make: each tells what values of its type are kept as.

    bit 31   30     29 … 23                22                21 … 0
        0     1     form                   array?            number
                    place in FORMS         of these values   one a type, never given twice

Rows, keys, comparison and hashing know a type by its OID alone, and have no catalog at hand. A built-in type's OID is enough for
them. So the OID of a domain over numeric says «kept as numeric», and that of an enum says «kept as text» (of what stands for a label,
`frontend/types/enums.py`). Everything else (names, labels, constraints, attributes) is in the type's record, whose OID this is, and may change;
what values are kept as never does. The array type over a type has no record: its OID differs in one bit.

    form_of(oid)                the built-in type whose values these are; a built-in type's own OID
    array_of(oid), element_of   from a type to the array type over it, and back; 0 where there is none

Rejected: asking the catalog, which some sixty places would have to be given; a table of the process, which is wrong as soon as there are two
databases, or a transaction whose type nobody else knows.
"""

from __future__ import annotations

_USER_BIT = 1 << 30
_END = 0x70000000
"""From here on OIDs are of what is temporary (`storage.catalog.objects.FIRST_TEMPORARY_OID`)."""
_FORM_SHIFT = 23
_ARRAY_SHIFT = 22
_ARRAY_BIT = 1 << _ARRAY_SHIFT
NUMBER_MAX = _ARRAY_BIT - 1

TEXT, RECORD, ENUM = 25, 2249, 3500
PLAIN_RANGE, PLAIN_MULTIRANGE, CASELESS_TEXT, HSTORE = 9000, 9002, 9004, 9006
"""Ranges of floats, texts or bytes, which PostgreSQL has no type for, multiranges of them, texts whose letters' case does not tell them
apart, and texts by name. These OIDs are no type's anywhere."""

# (a type, the array type over it). Places are parts of OIDs on disk: add at the end only, at most 48. The first one is for enums.
_PAIRS: tuple[tuple[int, int], ...] = (
    (TEXT, 1009), (TEXT, 1009), (RECORD, 2287), (16, 1000), (21, 1005), (23, 1007), (20, 1016), (26, 1028), (700, 1021), (701, 1022),
    (1700, 1231), (1042, 1014), (17, 1001), (18, 1002), (1082, 1182), (1083, 1183), (1266, 1270), (1114, 1115), (1184, 1185), (1186, 1187),
    (2950, 2951), (3802, 3807), (869, 1041), (27, 1010), (3220, 3221), (5069, 271),
    (3904, 3905), (3906, 3907), (3908, 3909), (3910, 3911), (3912, 3913), (3926, 3927), (4451, 6150), (4532, 6151), (4533, 6152),
    (4534, 6153), (4535, 6155), (4536, 6157), (PLAIN_RANGE, PLAIN_RANGE + 1), (PLAIN_MULTIRANGE, PLAIN_MULTIRANGE + 1),
    (CASELESS_TEXT, CASELESS_TEXT + 1), (HSTORE, HSTORE + 1),
)  # fmt: skip

_ALIKE: dict[int, int] = {
    **dict.fromkeys((19, 114, 142, 1043, 4072), TEXT),
    **dict.fromkeys((24, 28, 29, 2202, 2203, 2204, 2205, 2206, 3734, 3769, 4089, 4096, 4191), 26),
    **dict.fromkeys((650, 774, 829), 869),
    **dict.fromkeys((1003, 199, 143, 1015, 4073), 1009),
    **dict.fromkeys((1008, 1011, 1012, 2207, 2208, 2209, 2210, 2211, 3735, 3770, 4090, 4097, 4192), 1028),
    **dict.fromkeys((651, 775, 1040), 1041),
    **dict.fromkeys((1560, 1562), TEXT),
    **dict.fromkeys((1561, 1563), 1009),
}
"""Types whose values, keys and order are those of another one."""

_RANGE_FORMS: dict[int, tuple[int, int]] = {
    **dict.fromkeys((21, 23), (3904, 4451)),
    **dict.fromkeys((20, 26, 1083), (3926, 4536)),
    1700: (3906, 4532), 1114: (3908, 4533), 1184: (3910, 4534), 1082: (3912, 4535),
    **dict.fromkeys((700, 701, TEXT, 17, 2950, 869), (PLAIN_RANGE, PLAIN_MULTIRANGE)),
}  # fmt: skip
"""By what a subtype's values are kept as: what ranges and multiranges of them are kept as."""

_FORMS = {oid: 2 * place + is_array for place, pair in enumerate(_PAIRS) for is_array, oid in enumerate(pair)}
_FORMS[ENUM] = 0

CITEXT_OID = _USER_BIT | _FORMS[CASELESS_TEXT] << _FORM_SHIFT
HSTORE_OID = _USER_BIT | _FORMS[HSTORE] << _FORM_SHIFT
"""The types of the extensions of these names, in every database that has them. Their number is 0, which no other type gets."""


def is_user_type(oid: int) -> bool:
    """Whether the type has a record in the catalog, or is the array type over one that has."""
    return _USER_BIT <= oid < _END


def type_oid(kept_as: int, number: int) -> int:
    """The OID of a new type.

    Args:
        kept_as: the type whose values it has: built in, or itself made by users; `ENUM` for labels.
        number: from 1 to `NUMBER_MAX`, that no type has or had.

    Raises:
        KeyError: no values of such a type can be kept.
    """
    form = ENUM if holds_labels(kept_as) else form_of(kept_as)
    return _USER_BIT | _FORMS[_ALIKE.get(form, form)] << _FORM_SHIFT | number


def range_forms(subtype: int) -> tuple[int, int]:
    """What ranges and multiranges over a type are kept as, for `type_oid`; KeyError where that cannot be."""
    form = form_of(subtype)
    return _RANGE_FORMS[_ALIKE.get(form, form)]


def number_of(oid: int) -> int:
    """The number that `type_oid` was given."""
    return oid & NUMBER_MAX


def form_of(oid: int) -> int:
    """The built-in type that has the same values; any other type's own OID."""
    if not _USER_BIT <= oid < _END:
        return oid
    pair = _PAIRS[(oid & ~_USER_BIT) >> _FORM_SHIFT + 1]
    return pair[1] if oid & (1 << _FORM_SHIFT | _ARRAY_BIT) else pair[0]


def holds_labels(oid: int) -> bool:
    """Whether the type is an enum, or a domain over one."""
    return oid >> _ARRAY_SHIFT == _USER_BIT >> _ARRAY_SHIFT


def array_of(oid: int) -> int:
    """The array type over a type that users made; 0 where there is none: over an array, or a domain over one."""
    return 0 if oid & (1 << _FORM_SHIFT | _ARRAY_BIT) else oid | _ARRAY_BIT


def element_of(oid: int) -> int:
    """The element type of an array type over a type that users made, else 0."""
    return oid & ~_ARRAY_BIT if is_user_type(oid) and oid & _ARRAY_BIT else 0
