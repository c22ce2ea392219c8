"""Change data capture (CDC): decoding events, replication slots, publications and output formats."""
