"""The operator's commands for all accounts. They override policies, so they need a host's directory and not a key."""

from __future__ import annotations

import asyncio
import socket
import sqlite3
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Literal

import msgspec
from msgspec.structs import asdict, replace

from deploy.control import machine
from deploy.control.service.accounts import BACKUP_QUOTAS, QUOTAS, Quotas
from deploy.control.service.audit import record_action
from deploy.control.service.bills import PRICES, month_name, month_of
from deploy.control.service.client import SECONDS_MAX, ServiceError
from deploy.control.service.clusters import Cluster, ClusterStore
from deploy.control.service.metering import Metering
from deploy.control.service.model import AccountId
from deploy.control.service.prices import Prices
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import Changes, Tables
from deploy.server.admin.api import SERVICE_SOCKET_NAME
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT
from journal import system
from journal.errors import BorealError
from journal.process_time import trusted_time

PREFIX = b"administer "

Action = Literal["SuspendCluster", "ResumeCluster", "UnlockCluster", "DeleteCluster"]
Override = Callable[[str, Callable[[Cluster], Cluster]], Awaitable[Cluster]]
"""Runs `Operations.override` in a transaction."""
_CHANGES: dict[Action, Callable[[Cluster], Cluster]] = {
    "SuspendCluster": lambda old: replace(old, is_suspended=True),
    "ResumeCluster": lambda old: replace(old, is_suspended=False),
    "UnlockCluster": lambda old: replace(old, policy=""),
    "DeleteCluster": lambda old: replace(old, status="DELETING", deletion_protection=False, failure=None),
}


class ChangeCluster(msgspec.Struct, tag=True):
    """Change a cluster of any account."""

    action: Action
    identifier: str


class SetQuotas(msgspec.Struct, tag=True):
    """Change some fields of an account's `Quotas`."""

    account: AccountId
    changes: dict[str, int | None]


class SetPrices(msgspec.Struct, tag=True):
    """Replace the price list, from the present month on."""

    prices: Prices


class ShowAccounts(msgspec.Struct, tag=True):
    """Return the use and the quotas of all accounts."""


Request = ChangeCluster | SetQuotas | SetPrices | ShowAccounts


def administer(directory: Path, request: Request) -> dict[str, Any]:
    """Send a request to the service in a directory, and return its reply. Raise ServiceError."""
    try:
        with machine.new_socket(socket.AF_UNIX) as connection, connection.makefile("rb") as reader:
            connection.settimeout(SECONDS_MAX)
            with system.short_path(directory / SERVICE_SOCKET_NAME) as path:
                connection.connect(path)
            connection.sendall(PREFIX + msgspec.json.encode(request) + b"\n")
            reply = msgspec.json.decode(reader.read(), type=dict[str, Any])
    except (OSError, ValueError) as error:
        hint = "Run the command on a host of `boreal serve`, as its user or as root."
        raise ServiceError(f"the service in {directory} does not answer: {error}", hint) from error
    if "error" in reply:
        raise ServiceError(reply["error"], "`boreal service bill --by cluster` lists the accounts and their clusters.")
    return reply


def _with_quotas(account: str, fields: dict[str, int | None]) -> Changes:
    new = msgspec.convert(fields, Quotas)
    return {(QUOTAS.name, account): replace(new, backup_bytes=None), (BACKUP_QUOTAS.name, account): new.backup_bytes}


class Administration:
    """Serves `administer`, and writes an audit entry for each change."""

    def __init__(
        self, settings: ServiceSettings, store: ClusterStore, tables: Tables, metering: Metering, override: Override
    ) -> None:
        self._directory = settings.directory
        self._accounts = store.accounts
        self._tables = tables
        self._metering = metering
        self._override = override

    async def serve(self, line: bytes) -> bytes:
        """Return the reply to a line that starts with `PREFIX`."""
        try:
            reply = await self._carry_out(msgspec.json.decode(line.removeprefix(PREFIX), type=Request))
        except (BorealError, OSError, sqlite3.Error, msgspec.DecodeError) as error:
            reply = {"error": str(error)}
        return msgspec.json.encode(reply)

    async def _carry_out(self, request: Request) -> dict[str, Any]:
        quotas, name, account = self._accounts.quotas, type(request).__name__, DEFAULT_ACCOUNT
        parameters: dict[str, Any]
        match request:
            case ShowAccounts():
                return {
                    key: {"use": use, "quotas": asdict(quotas(key))}
                    for key, use in self._metering.use_by_account().items()
                }
            case ChangeCluster(name, identifier):
                account = (await self._override(identifier, _CHANGES[request.action])).account
                parameters = {"identifier": identifier}
            case SetQuotas(account, parameters):
                await self._tables.change(lambda: _with_quotas(account, asdict(quotas(account)) | parameters))
            case SetPrices(prices):
                await self._tables.change(lambda: {(PRICES.name, month_name(month_of(trusted_time()))): prices})
                parameters = asdict(prices)
        texts = {key: "default" if value is None else str(value) for key, value in parameters.items()}
        for recipient in {account, DEFAULT_ACCOUNT}:
            await asyncio.to_thread(
                record_action, self._directory, name, texts | {"account": account}, account=recipient
            )
        return {"account": account}
