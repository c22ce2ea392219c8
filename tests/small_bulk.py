"""A node of `tests.long_timeouts` for which a few thousand rows are a bulk transaction that has too many locks."""

from __future__ import annotations

import runpy
from dataclasses import replace

from deploy.server.node import member
from frontend.locks import cluster_table, table
from frontend.session.state import retry
from frontend.transaction import lock_requests

if __name__ == "__main__":
    for module in (retry, cluster_table, lock_requests, table):
        vars(module)["LOCKS_MAX"] = 500
    vars(table)["SPILLED_PER_STEP"] = 100
    usual = member.replica_settings
    vars(member)["replica_settings"] = lambda *arguments: replace(usual(*arguments), bulk_keys_max=1000)
    runpy.run_module("tests.long_timeouts", run_name="__main__")
