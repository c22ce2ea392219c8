"""State that all sessions of a node share: plan caches, advisory locks, index builds and statistics."""
