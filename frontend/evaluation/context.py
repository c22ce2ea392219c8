"""What an expression may ask of the session and transaction that runs it.

Compiled plans, type input/output and functions get one `Context`, and through nothing else do they reach the outside: time
is the transaction's, randomness is the session's, settings are read by name. The session implements it; tests use a small
fake. A function that needs no context does not get one (see `builtin/registry.py`), so the hot path pays nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, cast

from frontend.access.privileges import Principal
from frontend.errors import SqlError
from storage.catalog.objects import BOOTSTRAP_ROLE_OID

if TYPE_CHECKING:
    import random
    from collections.abc import Sequence
    from contextlib import AbstractContextManager

    from frontend.evaluation.system_information import SystemInformation
    from storage.catalog.objects import Catalog


class Context(Protocol):
    """The session's side of an expression's evaluation. Timestamps are microseconds since 2000-01-01 UTC."""

    @property
    def transaction_timestamp(self) -> int:
        """now(), current_timestamp: when the transaction began."""

    @property
    def statement_timestamp(self) -> int:
        """When the statement arrived."""

    def clock_timestamp(self) -> int:
        """The time right now."""

    @property
    def catalog(self) -> Catalog:
        """The catalog that this transaction sees, its own DDL included."""

    @property
    def principal(self) -> Principal:
        """The current role over `authority`: what it may do."""

    @property
    def random(self) -> random.Random:
        """The session's random source (setseed reseeds it)."""

    @property
    def session_user(self) -> str:
        """Name of the role that the session is for (SET SESSION AUTHORIZATION); 42704 where it was dropped."""

    @property
    def current_user(self) -> str:
        """Name of the role whose rights count now (SET ROLE); 42704 where it was dropped."""

    @property
    def role_oid(self) -> int:
        """OID of the role whose rights count now. It may be no role's any more: then it has PUBLIC's rights only."""

    @property
    def session_role_oid(self) -> int:
        """OID of the role that the session is for."""

    @property
    def authority(self) -> Catalog:
        """The catalog that says who may do what: the newest, also where the transaction reads the past or an older snapshot, with
        the transaction's own DDL."""

    def acting_as(self, role: int, schema: str) -> AbstractContextManager[None]:
        """Be another role, whose objects a statement makes, and look for names in a schema before all others."""

    @property
    def database_name(self) -> str: ...

    @property
    def backend_pid(self) -> int: ...

    @property
    def transaction_id(self) -> int:
        """The transaction's id, assigned when first asked for."""

    @property
    def transaction_id_if_assigned(self) -> int | None:
        """The id, if the transaction has one or has written; None otherwise."""

    @property
    def search_path(self) -> Sequence[str]:
        """Existing schemas in resolution order, pg_catalog included where it is searched implicitly."""

    def get_setting(self, name: str) -> str | None:
        """The text that SHOW prints; None where there is no such setting. 42501 where the current role may not see it."""

    def check_setting(self, name: str, value: str | None) -> None:
        """Raises SqlError as SET (None: RESET) would, and sets nothing."""

    def set_setting(self, name: str, value: str, is_local: bool) -> str:
        """SET [LOCAL]; returns the new value as SHOW prints it. Raises SqlError as SET does."""

    @property
    def time_zone(self) -> str:
        """The TimeZone setting (an IANA name or a POSIX specification)."""

    @property
    def date_style(self) -> tuple[str, str]:
        """(ISO | SQL | Postgres | German, MDY | DMY | YMD)."""

    @property
    def interval_style(self) -> str:
        """postgres | postgres_verbose | sql_standard | iso_8601."""

    @property
    def extra_float_digits(self) -> int: ...

    @property
    def bytea_output(self) -> str:
        """hex | escape."""

    def next_sequence_value(self, sequence_oid: int) -> int: ...

    def next_identity_value(self, sequence_oid: int) -> int:
        """The same for an identity column, which every role that may insert draws from."""

    def current_sequence_value(self, sequence_oid: int) -> int: ...

    def last_sequence_value(self) -> int: ...

    def set_sequence_value(self, sequence_oid: int, value: int, is_called: bool) -> int: ...

    @property
    def system(self) -> SystemInformation:
        """What only the running session can tell the system catalogue: settings, sessions, sizes."""

    def notice(
        self,
        sqlstate: str,
        message: str,
        *,
        severity: str = "NOTICE",
        detail: str | None = None,
        hint: str | None = None,
    ) -> None:
        """Queue a NoticeResponse for the client."""


class _PlainContext:
    """Settings under which values have forms that every session reads alike."""

    time_zone = "UTC"
    date_style = ("ISO", "MDY")
    interval_style = "postgres"
    extra_float_digits = 1
    bytea_output = "hex"
    search_path = ("pg_catalog",)

    def __init__(self, catalog: Catalog | None = None) -> None:
        if catalog is not None:
            self.catalog = self.authority = catalog
            self.principal = Principal(catalog, BOOTSTRAP_ROLE_OID)

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):
            raise AttributeError(name)
        raise SqlError("0A000", f"nothing can depend on the {name.replace('_', ' ')} where there is no session")


PLAIN_CONTEXT = cast("Context", _PlainContext())
"""For values where there is no session. What asks for more than these settings gets 0A000."""


def plain_context(catalog: Catalog) -> Context:
    """For stored expressions that are immutable, where there is no session. What asks for more than settings and names gets 0A000."""
    return cast("Context", _PlainContext(catalog))
