"""The drivers' own test suites, run against Boreal. `python -m tests.suites` runs one of them."""
