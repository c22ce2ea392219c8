"""Domain constraints, compiled into functions of a value.

Every value that enters a domain is checked by these functions: literals, parameters, COPY input, casts, assignments and
JSON fields. The constraints are compiled on first use and cached until the catalog objects that they use change.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from traceback import walk_stack
from typing import Any, NamedTuple

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.evaluation.context import PLAIN_CONTEXT, Context
from frontend.sql.binder.definitions import stored_expression
from frontend.sql.binder.statement import LiteralContext
from frontend.sql.binder.stored_expressions import STORED_PATH, bind_expression
from frontend.sql.binder.types import Types
from frontend.sql.compiler.row_functions import row_values
from frontend.sql.plan.required_privileges import check_functions
from frontend.types.user_types import set_domain_check
from storage.catalog.catalog import Catalog
from storage.catalog.dependencies import CatalogDependencies, RecordingCatalog
from storage.catalog.objects import Column, Constraint, Domain, Table
from storage.waiting import require_stack


class _Compiled(NamedTuple):
    """The compiled constraints of a domain and of all its base domains.

    Attributes:
        records: Catalog records, outermost domain first. They remain the same objects until a domain is altered.
        tests: (name, function) of each CHECK, innermost domain first. A CHECK may rely on those before it.
        functions: The pg_proc OIDs of the functions that they call.
    """

    records: tuple[Domain, ...]
    not_null: bool
    tests: list[tuple[str, Callable[..., tuple[Any, ...]]]]
    functions: set[int]
    dependencies: CatalogDependencies


CACHED_MAX = 2000

_latest: dict[tuple[int, int], _Compiled] = {}
"""Cache by domain OID and identity of the temporary schema, which would make sessions replace each other's entries."""


def domains_of(catalog: Catalog, oid: int) -> tuple[Domain, ...]:
    """Return the domain `oid` followed by its base domains, outermost first."""
    found = []
    record = catalog.user_type(oid)
    while isinstance(record, Domain) and record.oid == oid:
        found.append(record)
        oid = record.type
        record = catalog.user_type(oid)
    return tuple(found)


def value_row(domain: Domain) -> Table:
    """Return a one-column table whose column is VALUE, for binding the domain's CHECK expressions."""
    column = Column(number=1, name="value", type=domain.type, typmod=domain.typmod)
    return Table(oid=0, name=domain.name, schema=domain.schema, storage=0, columns=(column,))


def _compile(records: tuple[Domain, ...], catalog: RecordingCatalog, context: Context) -> _Compiled:
    tests = []
    functions: set[int] = set()
    for record in reversed(records):
        for constraint in record.constraints:
            node = stored_expression(catalog, constraint.expression or "")
            bound = bind_expression(
                node, catalog, STORED_PATH, context, "CHECK", table=value_row(record), stored=constraint.expression
            )
            functions.update(bound.functions)
            # Each call passes its own context.
            tests.append((constraint.name, row_values(value_row(records[0]), [bound.expression], PLAIN_CONTEXT)))
    return _Compiled(records, any(record.not_null for record in records), tests, functions, catalog.dependencies)


def constraint_test(domain: Domain, constraint: Constraint, context: Context) -> Callable[[Any], bool]:
    """Compile one CHECK into a test of a value. Raise 42501 if the current role may not call its functions."""
    compiled = _compile((replace(domain, constraints=(constraint,)),), RecordingCatalog(context.catalog), context)
    check_functions(context, compiled.functions)
    ((_, test),) = compiled.tests
    return lambda value: False not in test((value,), context)


def is_checking_domain() -> bool:
    """Check whether the caller runs inside a domain's CHECK, which any conversion of a value can start."""
    return any(frame.f_code is check_domain.__code__ for frame, _ in walk_stack(None))


def check_domain(oid: int, value: Any, context: Context) -> Any:
    """Return `value` if it satisfies the constraints of the domain `oid`.

    This implements `frontend.types.user_types.checked_in_domain`.

    Raises:
        SqlError: 23502 for a NOT NULL violation, 23514 for a CHECK violation, 42501 if the current role may not call
            a function of a CHECK.
    """
    if isinstance(context, LiteralContext):
        context.has_skipped_check = True
        return value
    require_stack()
    catalog = context.catalog
    key = oid, id(catalog.temporary_schema)
    found = _latest.get(key)
    if found is None or catalog.objects.get(oid) is not found.records[0] or not found.dependencies.hold(catalog):
        if not domains_of(catalog, oid):
            raise SqlError("42704", f"type with OID {oid} does not exist")
        if len(_latest) >= CACHED_MAX:
            _latest.clear()
        with RecordingCatalog(catalog) as recording:
            found = _latest[key] = _compile(domains_of(recording, oid), recording, context)
    check_functions(context, found.functions)
    if value is None and found.not_null:
        refused = partial(SqlError, "23502", f"domain {Types(catalog).name(oid)} does not allow null values")
    else:
        try:
            name = next((name for name, test in found.tests if False in test((value,), context)), None)
        except SqlError as error:
            error.is_from_check = True
            raise
        if name is None:
            return value
        message = f'value for domain {Types(catalog).name(oid)} violates check constraint "{name}"'
        refused = partial(SqlError, "23514", message, constraint=name)
    record = found.records[0]
    raise refused(schema=catalog.objects[record.schema].name, datatype=record.name)


set_domain_check(check_domain)
