"""Runs the control state of a fleet of one in the test's process, without ports or nodes."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any, NamedTuple
from unittest.mock import MagicMock, Mock

from deploy.control.fleet.context import HostContext
from deploy.control.fleet.control import Control
from deploy.control.fleet.first_host import ensure_fleet
from deploy.control.fleet.links import Links, Presence
from deploy.control.fleet.registry import Registry
from deploy.control.fleet.state import State
from deploy.control.fleet.tasks import Tasks
from deploy.control.fleet.trust import Trust
from deploy.control.service.clusters import ClusterStore
from deploy.control.service.settings import ServiceSettings


def context_with(**parts: Any) -> HostContext:
    """Return a context with these parts, the default settings, and mocks for the rest."""
    mocks: dict[str, Any] = {field.name: MagicMock() for field in dataclasses.fields(HostContext)}
    return HostContext(**mocks | {"settings": ServiceSettings()} | parts)


class OneHost(NamedTuple):
    control: Control
    registry: Registry
    store: ClusterStore


@asynccontextmanager
async def one_host(settings: ServiceSettings) -> AsyncIterator[OneHost]:
    await ensure_fleet(settings)
    with closing(State(settings.directory, settings.read_fleet_key())) as state:
        [name], tasks, store = state.hosts, Tasks(), ClusterStore(settings)
        presence = Presence(name, ("", 0), "", state.version, applied_version=1 << 62)  # no node has to follow
        links = Links(presence, Trust(settings.directory, state).contexts, tasks)
        control = Control(state, links, tasks, settings.directory, store.accounts)
        context = context_with(settings=settings, state=state, control=control, links=links, store=store)
        tasks.start()
        try:
            yield OneHost(control, Registry(context, Mock()), store)
        finally:
            await tasks.close()
