"""Multi-version reads and scans, and the maintenance of old and not yet committed versions."""
