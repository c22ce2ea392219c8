"""Network, clock and disk faults that can be injected into a fleet on one machine."""
