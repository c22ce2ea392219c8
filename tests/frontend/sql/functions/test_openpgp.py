"""Goal: a truncated OpenPGP message raises 39000, whichever packet is cut short.

Method: messages are assembled from packets (RFC 4880), with valid encryption and checksums around the damaged part.
"""

from __future__ import annotations

import hashlib
import zlib

import pytest

from frontend.errors import SqlError
from frontend.sql.functions.extensions.openpgp import _enciphered, _key_of, _packet, pgp_sym_decrypt_bytea

SALT = b"saltsalt"
KEY_PACKET = bytes([4, 7, 3, 2]) + SALT + b"\0"  # AES-128, iterated SHA-1 over 1,024 bytes
LITERAL = _packet(11, b"b" + bytes(5) + b"secret")


def message(key_packet: bytes, content: bytes) -> bytes:
    text = bytes(18) + content + b"\xd3\x14"
    encrypted = _enciphered(_key_of("key", "sha1", SALT, 1024, 16), text + hashlib.sha1(text).digest())
    return _packet(3, key_packet) + _packet(18, b"\x01" + encrypted)


def test_complete_message() -> None:
    assert pgp_sym_decrypt_bytea(message(KEY_PACKET, LITERAL), "key") == b"secret"


@pytest.mark.parametrize("length", range(len(KEY_PACKET)))
def test_truncated_key_packet(length: int) -> None:
    with pytest.raises(SqlError, match="Wrong key or corrupt data"):
        pgp_sym_decrypt_bytea(message(KEY_PACKET[:length], LITERAL), "key")


@pytest.mark.parametrize(
    "content",
    [b"", _packet(8, b""), _packet(8, b"\x02" + zlib.compress(b"")), _packet(11, b"b"), _packet(11, b"b\x09name")],
)
def test_truncated_content(content: bytes) -> None:
    with pytest.raises(SqlError, match="Wrong key or corrupt data"):
        pgp_sym_decrypt_bytea(message(KEY_PACKET, content), "key")
