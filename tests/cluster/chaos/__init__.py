"""Chaos tests with real processes, drivers and faults, verified by `tests.checker`. See README.md."""
