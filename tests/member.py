"""Runs a `boreal` command with the settings that only a fleet may give its nodes, such as `members` and `roles`.

`python -m tests.member MODULE start …` is `python -m MODULE start …`, where MODULE is `deploy.cli` or one of the tests'
variants of it. Tests of consensus, locks and ranges use this to control each node of a cluster.
"""

from __future__ import annotations

import runpy
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

from deploy.server import config
from deploy.server.config import FLEET_SETTINGS, Config, FlatConfig, MemberSetting, load

MEMBER = "tests.member"


def sets_fleet_settings(variables: Iterable[str]) -> bool:
    """Check whether `boreal start` would refuse one of these environment variables."""
    return any(name.removeprefix("BOREAL_").lower() in FLEET_SETTINGS for name in variables if "BOREAL_" in name)


def load_member(file: Path | None, environment: Mapping[str, str], flags: Mapping[str, object]) -> Config:
    """Load a node's settings as `deploy.server.config.load` does, including those of a fleet.

    BOREAL_ROLES and BOREAL_MEMBERS are comma-separated. A member is `name=host:port` or `name=host:port/witness`.
    """
    environment, flags = dict(environment), dict(flags)
    if roles := environment.pop("BOREAL_ROLES", ""):
        flags["roles"] = tuple(role.strip() for role in roles.split(","))
    if members := environment.pop("BOREAL_MEMBERS", ""):
        flags["members"] = tuple(_parse_member(member.strip()) for member in members.split(","))
    return load(file, environment, flags, model=FlatConfig)


def _parse_member(text: str) -> MemberSetting:
    name, _, address = text.removesuffix("/witness").partition("=")
    host, _, port = address.rpartition(":")
    return MemberSetting(name, host.strip("[]"), int(port), text.endswith("/witness"))


if __name__ == "__main__":
    vars(config)["load"] = load_member
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
