"""Benchmarks of a cluster with separate members, storage nodes and gateways."""
