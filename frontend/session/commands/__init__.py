"""Utility statements (transaction control, COPY, cursors, DO, EXPLAIN) and their dispatch."""
