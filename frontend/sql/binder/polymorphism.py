"""Resolution of polymorphic types (anyelement, anyarray, anyrange, anycompatible, …) for one call.

`unify` corresponds to PostgreSQL's enforce_generic_type_consistency: it derives the concrete types from the actual
argument types, or raises PostgreSQL's error if they are inconsistent. There are two families. Arguments in the
anyelement family must have the same type; those in the anycompatible family need only have a common type.
"""

from __future__ import annotations

from collections.abc import Sequence

from frontend.errors import SqlError
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.types import POLYMORPHIC, Types
from frontend.sql.plan import logical
from frontend.types import oids

_SAME = {
    oids.ANYELEMENT: oids.ANYELEMENT,
    oids.ANYNONARRAY: oids.ANYELEMENT,
    oids.ANYENUM: oids.ANYELEMENT,
    oids.ANYARRAY: oids.ANYARRAY,
    oids.ANYRANGE: oids.ANYRANGE,
    oids.ANYMULTIRANGE: oids.ANYMULTIRANGE,
}
"""Maps each type of the anyelement family to the pseudo-type that must resolve to the same concrete type."""
_NAMES = {
    oids.ANYELEMENT: "anyelement",
    oids.ANYARRAY: "anyarray",
    oids.ANYRANGE: "anyrange",
    oids.ANYMULTIRANGE: "anymultirange",
}
_COMPATIBLE = frozenset({oids.ANYCOMPATIBLE, oids.ANYCOMPATIBLENONARRAY})
_COMPATIBLE_RANGES = {
    oids.ANYCOMPATIBLERANGE: "anycompatiblerange",
    oids.ANYCOMPATIBLEMULTIRANGE: "anycompatiblemultirange",
}

Known = dict[int, int]
"""The concrete type OID for each polymorphic type OID resolved so far."""


def _refuse(message: str, detail: str | None = None) -> SqlError:
    return SqlError("42804", message, detail=detail)


def unify(
    binding: StatementBinding, actual: Sequence[int], declared: Sequence[int], result: int, deciding: bool = False
) -> tuple[list[int], int]:
    """Resolve the polymorphic types of a call and return (concrete argument types, result type).

    Raises 42804 if the types are inconsistent or cannot be determined. With `deciding`, which is used while choosing
    among overloads, a type may remain undetermined.
    """
    if not any(oid in POLYMORPHIC for oid in declared):
        return list(declared), result
    types = binding.types
    known: Known = {}
    compatible: list[int] = []
    any_unknown = False
    for given, wanted in zip(actual, declared, strict=True):
        if wanted in _SAME:
            if wanted not in (oids.ANYELEMENT, oids.ANYNONARRAY):
                given = types.base(given)[0]
            if wanted == oids.ANYENUM and given != oids.UNKNOWN and types.fact(given).kind != "e":
                raise _refuse(f"type matched to anyenum is not an enum type: {types.name(given)}")
            if given == oids.UNKNOWN:
                any_unknown = True
            else:
                _note(types, known, _SAME[wanted], given)
        elif given != oids.UNKNOWN and wanted in POLYMORPHIC:
            compatible.append(_compatible_with(types, known, wanted, given))
    wanted_types = {*declared, result}
    if deciding and oids.ANYENUM in declared and oids.ANYELEMENT not in known:
        raise _refuse("could not determine polymorphic type because input has type unknown")
    if not _SAME.keys().isdisjoint(declared):
        _resolve_anyelement_family(types, known, wanted_types, any_unknown, deciding)
    if not (POLYMORPHIC - _SAME.keys()).isdisjoint(declared):
        _resolve_anycompatible_family(binding, known, wanted_types, compatible, deciding)
    return [known.get(oid, oid) or oid for oid in declared], known.get(result, result) or result


def _note(types: Types, known: Known, kind: int, given: int) -> None:
    if known.setdefault(kind, given) != given:
        raise _refuse(
            f'arguments declared "{_NAMES[kind]}" are not all alike',
            f"{types.name(known[kind])} versus {types.name(given)}",
        )


# ── the family of anyelement ────────────────────────────────────────────────────────────────────────────────────────


def _resolve_anyelement_family(types: Types, known: Known, wanted: set[int], any_unknown: bool, deciding: bool) -> None:
    """Derive the element type from the array and range types, and missing ones of those from it."""
    array = known.get(oids.ANYARRAY, 0)
    if array == oids.ANYARRAY:  # a column of pg_statistic
        if any(_SAME.get(oid, array) != array for oid in wanted):
            raise _refuse('cannot determine element type of "anyarray" argument')
        known.setdefault(oids.ANYELEMENT, oids.ANYELEMENT)
        return
    if array:
        _derive(types, known, oids.ANYARRAY, "an array", types.element(array), oids.ANYELEMENT)
    if oids.ANYMULTIRANGE in known:
        member = types.multirange_type(known[oids.ANYMULTIRANGE])
        _derive(types, known, oids.ANYMULTIRANGE, "a multirange type", member.oid if member else 0, oids.ANYRANGE)
    if oids.ANYRANGE in known:
        kind = types.range_type(known[oids.ANYRANGE])
        subtype = types.plain(kind.subtype) if kind else 0  # domain arguments are treated as their base type
        _derive(types, known, oids.ANYRANGE, "a range type", subtype, oids.ANYELEMENT)
        if kind:
            known.setdefault(oids.ANYMULTIRANGE, kind.multirange)
    element = known.get(oids.ANYELEMENT, 0)
    if not element and deciding:
        return
    if not element:
        because = " because input has type unknown" if any_unknown else ""
        raise _refuse(f"could not determine polymorphic type{because}")
    if oids.ANYNONARRAY in wanted and types.element(element):
        raise _refuse(f"type matched to anynonarray is an array type: {types.name(element)}")
    known[oids.ANYNONARRAY] = known[oids.ANYENUM] = element
    if not array:
        array = known[oids.ANYARRAY] = types.array(element)
    if deciding:
        return
    if oids.ANYARRAY in wanted and not array:
        raise _refuse(f"could not find array type for data type {types.name(element)}")
    for kind_oid in (oids.ANYRANGE, oids.ANYMULTIRANGE):
        if kind_oid in wanted and kind_oid not in known:  # several range types may share this subtype
            raise _refuse(f"could not determine polymorphic type {_NAMES[kind_oid]} because input has type unknown")


def _derive(types: Types, known: Known, kind: int, what: str, part: int, part_kind: int) -> None:
    """Record the component type of an array, range or multirange. Raise 42804 if it is inconsistent."""
    if not part:
        raise _refuse(f"argument declared {_NAMES[kind]} is not {what} but type {types.name(known[kind])}")
    if known.setdefault(part_kind, part) != part:
        raise _refuse(
            f"argument declared {_NAMES[kind]} is not consistent with argument declared {_NAMES[part_kind]}",
            f"{types.name(known[kind])} versus {types.name(known[part_kind])}",
        )


# ── the family of anycompatible ─────────────────────────────────────────────────────────────────────────────────────


def _compatible_with(types: Types, known: Known, wanted: int, given: int) -> int:
    """Return the type that an argument contributes to the choice of the common type."""
    if wanted in _COMPATIBLE:
        return given
    if wanted == oids.ANYCOMPATIBLEARRAY:
        inner = types.element(given)
        if not inner:
            raise _refuse(f"argument declared anycompatiblearray is not an array but type {types.name(given)}")
        return inner
    is_range = wanted == oids.ANYCOMPATIBLERANGE
    kind = types.range_type(given) if is_range else types.multirange_type(given)
    if kind is None:
        what = "a range type" if is_range else "a multirange type"
        raise _refuse(f"argument declared {_COMPATIBLE_RANGES[wanted]} is not {what} but type {types.name(given)}")
    if known.setdefault(oids.ANYCOMPATIBLERANGE, kind.oid) != kind.oid:
        raise _refuse(
            f'arguments declared "{_COMPATIBLE_RANGES[wanted]}" are not all alike',
            f"{types.name(known[oids.ANYCOMPATIBLERANGE])} versus {types.name(kind.oid)}",
        )
    known[oids.ANYCOMPATIBLEMULTIRANGE] = kind.multirange
    return kind.subtype


def _resolve_anycompatible_family(
    binding: StatementBinding, known: Known, wanted: set[int], compatible: Sequence[int], deciding: bool
) -> None:
    types = binding.types
    if compatible:
        chosen = _common(binding, compatible)
    elif deciding:
        chosen = 0  # Arguments of unknown type rule out no candidate.
    else:
        chosen = oids.TEXT  # As in PostgreSQL, arguments that are all of unknown type resolve to text.
    known.update(dict.fromkeys(_COMPATIBLE, chosen))
    if not chosen:
        return
    if oids.ANYCOMPATIBLENONARRAY in wanted and types.element(chosen):
        raise _refuse(f"type matched to anycompatiblenonarray is an array type: {types.name(chosen)}")
    known[oids.ANYCOMPATIBLEARRAY] = types.array(chosen)
    if not known[oids.ANYCOMPATIBLEARRAY] and oids.ANYCOMPATIBLEARRAY in wanted:
        raise _refuse(f"could not find array type for data type {types.name(chosen)}")
    for oid in wanted & _COMPATIBLE_RANGES.keys():
        if oid not in known:
            if deciding:
                continue
            raise _refuse(
                f"could not determine polymorphic type {_COMPATIBLE_RANGES[oid]} because input has type unknown"
            )
        kind = types.range_type(known[oids.ANYCOMPATIBLERANGE])
        if kind is None or kind.subtype != chosen:
            raise _refuse(
                f"{_COMPATIBLE_RANGES[oid]} type {types.name(known[oid])} does not match anycompatible type "
                f"{types.name(chosen)}"
            )


def _common(binding: StatementBinding, compatible: Sequence[int]) -> int:
    from frontend.sql.binder.coercion import can_coerce, common_type

    chosen = common_type(binding, [logical.Constant(type=oid, value=None) for oid in compatible], None)
    if chosen is None:
        raise _refuse(
            "arguments of anycompatible family cannot be cast to a common type",
            " versus ".join(binding.types.name(oid) for oid in compatible[:2]),
        )
    if not all(can_coerce(binding, oid, chosen, "i") for oid in compatible):
        raise _refuse("arguments of anycompatible family cannot be cast to a common type")
    return chosen
