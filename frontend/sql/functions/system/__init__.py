"""Functions that report on the server or administer it."""
