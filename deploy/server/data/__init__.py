"""A node's data: feeding the storage view, checkpoints, journal retention and verification."""
