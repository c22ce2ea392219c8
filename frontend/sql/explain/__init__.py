"""The output of EXPLAIN."""
