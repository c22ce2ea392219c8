"""In-memory caches in front of RocksDB. Each has a switch in `storage.optimizations`."""
