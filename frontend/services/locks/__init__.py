"""Advisory locks, and the row locks of the region's other nodes."""
