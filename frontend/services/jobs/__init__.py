"""Background jobs: index builds and automatic ANALYZE."""
