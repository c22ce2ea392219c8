"""The administrative API through which commands control a running node."""
