"""Encoding and decoding of protocol messages, rows and COPY data."""
