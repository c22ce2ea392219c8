"""DDL for objects outside schemas: databases, roles, extensions, publications, and schemas themselves."""
