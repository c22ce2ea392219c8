"""A local cluster of real processes, with injected network and disk faults."""
