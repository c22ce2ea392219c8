"""Analytical queries over columns, which DuckDB keeps in a process of its own. See DESIGN.md."""
