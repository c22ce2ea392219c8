"""VACUUM, ANALYZE, REINDEX, CLUSTER and integrity checks."""
