"""The columns, sequences, indexes, constraints and rows of a table, which several statements build."""
