"""Differential fuzzing against PostgreSQL: random statements over wide tables with many NULLs.

See `__main__.py` for usage.
"""
