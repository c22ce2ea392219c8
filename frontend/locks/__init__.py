"""Row, relation and advisory locks, on one node and between the nodes of a cluster. DESIGN.md has the map."""
