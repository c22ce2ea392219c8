"""Query optimization: rewrites, cost estimates, access paths and join order."""
