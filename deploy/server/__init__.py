"""One node: its configuration, composition root, data directory, keys, backups and monitoring."""
