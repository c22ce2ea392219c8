"""Functions of arrays, ranges, enums, bit strings, network addresses and UUIDs."""
