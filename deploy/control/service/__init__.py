"""`boreal serve`: many single-node clusters behind one PostgreSQL port and Aurora DSQL's API."""
