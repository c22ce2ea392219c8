"""Strong reads: read barriers, closed timestamps and clock skew detection."""
