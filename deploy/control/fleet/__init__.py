"""Many hosts of `boreal serve` as one service, whose clusters are replicated. DESIGN.md explains how."""
