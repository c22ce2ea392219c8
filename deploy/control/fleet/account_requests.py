"""Serves the operator's requests about all accounts: quotas, prices, and changes that override a cluster's policy."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

import msgspec
from msgspec.structs import asdict, replace

from deploy.control.fleet.commands import CHANGE_CLUSTER, LIST_ACCOUNTS, SET_PRICES, SET_QUOTAS, Account, ClusterAction
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.registry import Registry
from deploy.control.service.accounts import BACKUP_QUOTAS, QUOTAS, Quotas
from deploy.control.service.audit import record_action
from deploy.control.service.bills import PRICES, month_name, month_of
from deploy.control.service.clusters import Cluster
from deploy.control.service.metering import Metering
from deploy.control.service.prices import Prices
from deploy.control.service.tables import Changes
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT
from journal.process_time import trusted_time

_CHANGES: dict[ClusterAction, Callable[[Cluster], Cluster]] = {
    "SuspendCluster": lambda old: replace(old, is_suspended=True),
    "ResumeCluster": lambda old: replace(old, is_suspended=False),
    "UnlockCluster": lambda old: replace(old, policy=""),
    "DeleteCluster": lambda old: replace(old, status="DELETING", deletion_protection=False, failure=None),
}


class AccountRequests:
    """Registers the handlers. Each change is also recorded in the audit log of the account that it affects."""

    def __init__(self, context: HostContext, registry: Registry, metering: Metering) -> None:
        self._directory = context.settings.directory
        self._accounts = context.store.accounts
        self._control = context.control
        self._registry = registry
        self._metering = metering
        context.links.serve(LIST_ACCOUNTS, self._list)
        context.links.serve(CHANGE_CLUSTER, self._change_cluster)
        context.links.serve(SET_QUOTAS, self._set_quotas)
        context.links.serve(SET_PRICES, self._set_prices)

    async def _list(self, _: bool) -> dict[str, Account]:
        uses = self._metering.use_by_account()
        return {name: Account(use, asdict(self._accounts.quotas(name))) for name, use in uses.items()}

    async def _change_cluster(self, request: tuple[ClusterAction, str]) -> str:
        action, identifier = request
        account = (await self._registry.override(identifier, _CHANGES[action])).account
        await self._record(action, account, {"identifier": identifier})
        return account

    async def _set_quotas(self, request: tuple[str, dict[str, int | None]]) -> bool:
        account, fields = request

        def decide() -> Changes:
            try:
                new = msgspec.convert(asdict(self._accounts.quotas(account)) | fields, Quotas)
            except msgspec.ValidationError as error:
                raise Unavailable(f"invalid quota: {error}") from error
            return {
                (QUOTAS.name, account): replace(new, backup_bytes=None),
                (BACKUP_QUOTAS.name, account): new.backup_bytes,
            }

        await self._control.change(decide)
        await self._record("SetQuotas", account, fields)
        return True

    async def _set_prices(self, prices: Prices) -> bool:
        await self._control.change(lambda: {(PRICES.name, month_name(month_of(trusted_time()))): prices})
        await self._record("SetPrices", DEFAULT_ACCOUNT, asdict(prices))
        return True

    async def _record(self, action: str, account: str, parameters: Mapping[str, object]) -> None:
        texts = {name: "default" if value is None else str(value) for name, value in parameters.items()}
        for recipient in {account, DEFAULT_ACCOUNT}:
            await asyncio.to_thread(
                record_action, self._directory, action, texts | {"account": account}, account=recipient
            )
