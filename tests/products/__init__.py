"""Unmodified third-party products that store their data in PostgreSQL, tested against a Boreal node.

Run `python -m tests.products` for a table of results.
"""
