"""The relations and functions of pg_catalog, information_schema and sys."""
