"""DDL execution: each schema change is applied to a `CatalogDraft` and written as rows of the transaction."""
