"""A plain encoder of DataRow, which is the reference for the generated ones."""

from collections.abc import Sequence

from frontend.wire.codec.messages import message


def data_row(values: Sequence[bytes | None]) -> bytes:
    """Build a DataRow message from encoded values."""
    fields = [b"\xff" * 4 if value is None else len(value).to_bytes(4) + value for value in values]
    return message(b"D", len(values).to_bytes(2) + b"".join(fields))
