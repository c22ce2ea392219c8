"""The storage view: tables, indexes and the catalog in RocksDB, built by applying the journal."""
