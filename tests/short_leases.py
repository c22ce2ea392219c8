"""A node whose leases expire within seconds. `python -m tests.short_leases start …` is `boreal start …`."""

from __future__ import annotations

from deploy.tools.cli.main import main
from tests.tiny_thresholds import replace_constants

if __name__ == "__main__":
    leases = {"RENEWAL_SECONDS": 2.0, "EXPIRY_SECONDS": 12.0, "GRACE_SECONDS": 4.0}
    replace_constants({"frontend.services.node_leases": leases})
    main()
