"""DDL for types, collations and text search objects."""
