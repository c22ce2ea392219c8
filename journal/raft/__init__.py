"""Consensus on top of pysyncobj: transport, membership, replication and leadership transfer."""
