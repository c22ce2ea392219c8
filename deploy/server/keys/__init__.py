"""Encryption at rest: the kernel encrypts the data directory, and a key management service (KMS) wraps its key."""
