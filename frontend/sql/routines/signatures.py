"""The concrete types of one call of a routine, and the variables that its parameters are."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from frontend.builtin.lookup import proc_of
from frontend.evaluation.context import Context
from frontend.evaluation.routines import CallSite
from frontend.sql.binder.calls import concrete_type, output_columns
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.plan import logical
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Routine

Body = Callable[[Any, "Context", Sequence[Any]], Any]
"""A compiled routine: a function from (`sites.Session`, its context, the values of the input parameters) to the result.

The result is a list if the routine returns a set, and an accumulator for an aggregate.
"""


class CallTypes(NamedTuple):
    """The types with which a body is compiled.

    Attributes:
        parameters: The name and type of each parameter, including OUT ones.
        fields: The fields of the result, or None if it is not a row or can be any row.
        collation: As in `CallSite`.
    """

    binding: StatementBinding
    parameters: list[logical.Column]
    result: int
    fields: tuple[logical.Column, ...] | None
    collation: int

    def variable(self, name: str, type_oid: int, typmod: int = -1) -> logical.Column:
        """Describe a parameter or variable, which inherits the call's collation if its type can have one."""
        collation = self.collation if self.binding.types.fact(type_oid).collation else 0
        return logical.Column(id=0, name=name, type=type_oid, typmod=typmod, collation=collation)


def _new_binding(context: Context) -> StatementBinding:
    return StatementBinding(context.definitions, context.search_path, registry, context)


def call_types(context: Context, routine: Routine, site: CallSite) -> CallTypes:
    """Resolve the polymorphic types of a routine for a call."""
    binding, declared = _new_binding(context), routine.signature
    columns = tuple([logical.Column(id=0, name=name, type=oid, typmod=typmod) for name, oid, typmod in site.columns])
    fields = binding.types.fields(site.result_type) or columns or None
    # PostgreSQL binds an SQL-standard body when the routine is created, before there are any arguments.
    types = CallTypes(binding, [], site.result_type, fields, 0 if routine.is_standard_body else site.collation)
    for each in routine.parameters:
        type_oid = concrete_type(binding, declared, site.argument_types, each.type)
        types.parameters.append(types.variable(each.name, type_oid))
    return types


def direct_call(context: Context, routine: Routine, argument_types: tuple[int, ...]) -> CallSite:
    """Describe a call that is not part of a plan, as of a procedure. The result must not be polymorphic."""
    columns = output_columns(_new_binding(context), proc_of(context.definitions, routine), argument_types)
    return CallSite(routine.oid, argument_types, routine.type, tuple([(each.name, each.type, -1) for each in columns]))
