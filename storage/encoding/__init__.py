"""The byte formats of keys, rows and versions in the storage view."""
