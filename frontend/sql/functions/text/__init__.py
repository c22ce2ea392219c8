"""Functions of strings, patterns and text search."""
