"""The stored form of expressions, queries and routine bodies."""
