"""The metamorphic test: random histories give PostgreSQL's results whichever optimizations are on.

queries.py     the grammar of expressions and queries
histories.py   the grammar of DML, DDL and transactions
steps.py       one statement, and its execution on a server
runs.py        nodes, comparison, and reduction of a history that differs
"""
