"""A `Context` for tests of types and functions: fixed times, settings in a dictionary, an empty catalog."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from frontend.access.privileges import Principal
from storage.catalog.bootstrap import bootstrap_catalog
from storage.catalog.catalog import Catalog
from storage.catalog.objects import BOOTSTRAP_ROLE_OID

MICROSECONDS_NOW = 650_000_000_000_000  # An arbitrary fixed timestamp on 2020-08-06.


class Superuser:
    """The authorization part of a context, for a role that has all privileges."""

    catalog: Catalog
    is_read_only_session = is_rollback_only = tries_changes = reads_history = is_restricted = False
    role_oid = session_role_oid = BOOTSTRAP_ROLE_OID

    @property
    def authority(self) -> Catalog:
        return self.catalog

    @property
    def definitions(self) -> Catalog:
        return self.catalog

    @property
    def principal(self) -> Principal:
        authority = self.authority if self.role_oid in self.authority.objects else bootstrap_catalog()
        return Principal(authority, self.role_oid)

    @contextmanager
    def acting_as(self, role: int, *, restricted: bool = False) -> Iterator[None]:
        before, self.role_oid = self.role_oid, role
        try:
            yield
        finally:
            self.role_oid = before

    @contextmanager
    def settings_undone(self) -> Iterator[None]:
        yield


class FakeContext(Superuser):
    """Implements `frontend.evaluation.context.Context`; attributes may be set freely."""

    def __init__(self, **settings: Any) -> None:
        self.transaction_timestamp = MICROSECONDS_NOW
        self.statement_timestamp = MICROSECONDS_NOW
        self.random = random.Random(1)
        self.session_user = "postgres"
        self.current_user = "postgres"
        self.database_name = "postgres"
        self.backend_pid = 1
        self.transaction_id = 1000
        self.search_path: Sequence[str] = ("pg_catalog", "public")
        self.time_zone = "UTC"
        self.date_style = ("ISO", "MDY")
        self.interval_style = "postgres"
        self.extra_float_digits = 1
        self.bytea_output = "hex"
        self.settings: dict[str, str] = {}
        self.notices: list[tuple[str, str]] = []
        self.catalog = Catalog({}, 0)
        for name, value in settings.items():
            setattr(self, name, value)

    def clock_timestamp(self) -> int:
        return MICROSECONDS_NOW + 1

    observe_clock = clock_timestamp

    def get_setting(self, name: str) -> str | None:
        return self.settings.get(name)

    def check_setting(self, name: str, value: str | None) -> None:
        """Accept any value."""

    def set_setting(self, name: str, value: str, is_local: bool) -> str:
        self.settings[name] = value
        return value

    @contextmanager
    def overridden(self, settings: Sequence[tuple[str, str]]) -> Iterator[None]:
        before = self.settings, self.search_path
        changed = dict(settings)
        self.settings = self.settings | changed
        if "search_path" in changed:
            self.search_path = changed["search_path"].split(", ")
        try:
            yield
        finally:
            self.settings, self.search_path = before

    sequence_functions = property(lambda self: self)

    def next_sequence_value(self, sequence_oid: int) -> int:
        return 1

    next_identity_value = next_sequence_value

    def current_sequence_value(self, sequence_oid: int) -> int:
        return 1

    def last_sequence_value(self) -> int:
        return 1

    def is_last_statement(self) -> bool:
        return True

    def prepare_sequence_change(self, before: object, after: object, *, restarts: bool) -> None:
        """Do nothing, because there are no concurrent transactions."""

    def set_sequence_value(self, sequence_oid: int, value: int, is_called: bool) -> int:
        return value

    def notice(self, sqlstate: str, message: str, *, severity: str = "NOTICE", hint: str | None = None) -> None:
        self.notices.append((sqlstate, message))
