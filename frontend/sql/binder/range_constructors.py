"""Constructor functions of user-defined range types, such as floatrange(1, 2).

They are looked up by type name, and compete with functions as overloads. The call runs the constructor of a
built-in range type: all range types share one implementation, which builds a value of the call's result type.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from frontend.builtin.lookup import functions_named, searched_schemas
from frontend.builtin.procs import Proc, proc_by_signature
from frontend.builtin.registry import KEYED_RANGE
from frontend.sql.binder.coercion import can_coerce, coerce
from frontend.sql.binder.operations import call
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.types import Types
from frontend.sql.plan import logical, nodes
from frontend.types import oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import UserMultirange, UserRange, is_temporary
from storage.catalog.type_oids import is_user_type

_RANGES = {2: "numrange(numeric,numeric)", 3: "numrange(numeric,numeric,text)"}
_MULTIRANGES = ("nummultirange()", "nummultirange(_numrange)")


def with_constructors(binding: StatementBinding, names: Sequence[str], procs: list[Proc]) -> list[Proc]:
    """Return the functions of a name with its constructors, in search order. A constructor has the OID of its type."""
    catalog, name = binding.catalog, names[-1]
    if not any(isinstance(each, UserRange | UserMultirange) for each in catalog.types_named(name)):
        return procs
    found: list[Proc] = []
    for schema, record in searched_schemas(catalog, binding.search_path, names):
        if record is not None and (len(names) > 1 or not is_temporary(record.oid)):
            found += constructors_of(catalog, record.oid, name)
        found += [each for each in functions_named(catalog, (), (schema, name)) if each in procs]
    return found


def constructors_of(catalog: Catalog, schema_oid: int, name: str) -> list[Proc]:
    """Return the constructors of the range or multirange type with this name, or [] if there is no such type."""
    made, model = catalog.type(schema_oid, name), proc_by_signature(_RANGES[2])
    if isinstance(made, UserRange):
        shapes = [([made.subtype] * 2, 0), ([made.subtype, made.subtype, oids.TEXT], 0)]
    elif isinstance(made, UserMultirange):
        shapes = [([], 0), ([made.range], 0), ([Types(catalog).array(made.range)], made.range)]
    else:
        return []
    assert model is not None
    model = replace(model, oid=made.oid, name=f"{catalog.objects[schema_oid].name}.{name}")
    return [replace(model, argument_types=(*each,), argument_count=len(each), variadic=last) for each, last in shapes]


def construct(
    binding: StatementBinding,
    names: Sequence[str],
    arguments: Sequence[logical.Expression],
    variadic: bool,
    position: int,
) -> logical.Expression | None:
    """Bind a call as the constructor of a user-defined range or multirange type.

    Return None if `names` is not such a type or the arguments do not match.
    """
    types = binding.types
    oid = types.lookup(names, binding.search_path, is_call=True)
    if oid is None or not is_user_type(oid):
        return None
    kind = types.range_type(oid)
    if kind is not None:
        if len(arguments) not in _RANGES:
            return None
        given, signature = (kind.subtype, kind.subtype, oids.TEXT)[: len(arguments)], _RANGES[len(arguments)]
    else:
        kind = types.multirange_type(oid)
        if kind is None:
            return None
        member = types.array(kind.oid) if variadic else kind.oid
        given, signature = (member,) * len(arguments), _MULTIRANGES[bool(arguments)]
    if not all(can_coerce(binding, item.type, target, "i") for item, target in zip(arguments, given, strict=True)):
        return None
    converted = [coerce(binding, item, target, "i") for item, target in zip(arguments, given, strict=True)]
    if binding.spelling is not None and not binding.view_depth:
        pairs = zip(arguments, given, strict=True)
        binding.spelling.routines[position] = oid, [0 if item.type == target else target for item, target in pairs]
        if signature in _MULTIRANGES and len(arguments) > 1:
            binding.spelling.variadic_counts[position] = len(arguments)
    if signature == _MULTIRANGES[1] and not variadic:
        gathered = logical.ArrayConstructor(type=types.array(kind.oid), elements=tuple(converted), position=position)
        converted = [gathered]
    proc = proc_by_signature(signature)
    assert proc is not None
    made, record = call(binding, proc, oid, converted, position=position), binding.catalog.user_type(oid)
    is_keyed = isinstance(record, UserRange) and record.has_keyed_bounds
    return nodes.replace(made, signature=KEYED_RANGE) if is_keyed else made
