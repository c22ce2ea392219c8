"""Compilation of user-defined functions, procedures and aggregates into Python functions."""
