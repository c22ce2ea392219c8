"""Storage by key ranges: the range map, and the nodes that store and read ranges."""
