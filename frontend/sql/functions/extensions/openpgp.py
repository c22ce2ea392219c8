"""pgcrypto's pgp_sym_encrypt, pgp_sym_decrypt and armor: password-protected OpenPGP messages (RFC 4880).

    SKESK   how the key is derived from the password: iterated and salted hashing
    SEIPD   AES in CFB mode over: 16 random bytes, their last two repeated, one packet, and the SHA-1 of all of it
              └─ literal data, optionally compressed

AES messages written by pgcrypto and gpg can be decrypted. Public keys, other ciphers and less common options raise an
error that names the unsupported feature.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import os
import re
import zlib
from collections.abc import Sequence
from itertools import takewhile
from typing import Any, NamedTuple

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError, unsupported
from frontend.evaluation.large_values import call_costly
from storage.encoding.ascii_case import lower_ascii

_LITERAL, _COMPRESSED, _PROTECTED, _KEY, _CHECK = 11, 8, 18, 3, 19
_CIPHERS = {"aes": 7, "aes128": 7, "aes192": 8, "aes256": 9}
_KEY_BYTES = {7: 16, 8: 24, 9: 32}
_DIGESTS = {1: "md5", 2: "sha1", 8: "sha256", 9: "sha384", 10: "sha512"}
_KEY_PACKET_BYTES = {0: 4, 1: 12, 3: 13}  # By string-to-key type: simple, salted, iterated.
_BLOCK_BYTES = 16
_COUNT = 0x60  # Encoded iteration count: 65,536 bytes are hashed.
_UNPROTECTED = 9  # the tag of encrypted data without a modification detection code


class _Options(NamedTuple):
    cipher: int = 7
    compression: int = 0
    level: int = 6
    key_mode: int = 3


def _options(text: str) -> _Options:
    chosen = _Options()
    for item in text.split(","):
        name, _, value = [part.strip() for part in lower_ascii(item).partition("=")]
        if not name:
            continue
        if name == "cipher-algo" and value in _CIPHERS:
            chosen = chosen._replace(cipher=_CIPHERS[value])
        elif name == "compress-algo" and value in ("0", "1", "2"):
            chosen = chosen._replace(compression=int(value))
        elif name == "compress-level" and re.fullmatch("[0-9]", value):
            chosen = chosen._replace(level=int(value))
        elif name == "s2k-mode" and value in ("0", "1", "3"):
            chosen = chosen._replace(key_mode=int(value))
        else:
            raise unsupported(f'the option "{item.strip()}" of pgp_sym_encrypt and pgp_sym_decrypt')
    return chosen


def _corrupt() -> SqlError:
    return SqlError("39000", "Wrong key or corrupt data")


def _key_of(password: str, digest: str, salt: bytes, count: int, size: int) -> bytes:
    """Derive a key of `size` bytes (string-to-key) by hashing salt and password, repeated to `count` bytes."""
    salted = salt + password.encode()
    repeated = (salted * (count // max(len(salted), 1) + 1))[: max(count, len(salted))]
    key = b""
    while len(key) < size:
        zeros = bytes(len(key) // hashlib.new(digest, usedforsecurity=False).digest_size)
        key += hashlib.new(digest, zeros + repeated, usedforsecurity=False).digest()
    return key[:size]


def _enciphered(key: bytes, text: bytes) -> bytes:
    """Encrypt with AES in CFB mode and a zero IV.

    Each block is XORed with the encryption of the previous ciphertext block. The mode is implemented here because
    `cryptography` is about to remove it.
    """
    # ECB serves only as the single-block primitive for CFB.
    encrypt = Cipher(algorithms.AES(key), modes.ECB()).encryptor().update
    blocks = []
    last = bytes(_BLOCK_BYTES)
    for place in range(0, len(text), _BLOCK_BYTES):
        last = _xor(text[place : place + _BLOCK_BYTES], encrypt(last))
        blocks.append(last)
    return b"".join(blocks)


def _deciphered(key: bytes, data: bytes) -> bytes:
    whole = bytes(_BLOCK_BYTES) + data[: len(data) // _BLOCK_BYTES * _BLOCK_BYTES]
    # ECB generates the CFB key stream.
    return _xor(data, Cipher(algorithms.AES(key), modes.ECB()).encryptor().update(whole))


def _xor(data: bytes, stream: bytes) -> bytes:
    return (int.from_bytes(data) ^ int.from_bytes(stream[: len(data)])).to_bytes(len(data))


# ── writing ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _packet(tag: int, body: bytes) -> bytes:
    size = len(body)
    if size < 192:
        length = bytes([size])
    elif size < 8384:
        length = bytes([(size - 192 >> 8) + 192, size - 192 & 255])
    else:
        length = b"\xff" + size.to_bytes(4)
    return bytes([0xC0 | tag]) + length + body


def _encrypt(data: bytes, kind: bytes, password: str, options: str) -> bytes:
    cipher, compression, level, key_mode = _options(options)
    salt = os.urandom(8 if key_mode else 0)
    key = _key_of(password, "sha1", salt, _count(_COUNT) if key_mode == 3 else 0, _KEY_BYTES[cipher])
    head = bytes([4, cipher, key_mode, 2, *salt, _COUNT])[: _KEY_PACKET_BYTES[key_mode]]
    plain = _packet(_LITERAL, kind + bytes(5) + data)
    if compression:
        packed = zlib.compress(plain, level, wbits=-15 if compression == 1 else 15)
        plain = _packet(_COMPRESSED, bytes([compression]) + packed)
    start = os.urandom(_BLOCK_BYTES)
    text = start + start[-2:] + plain + bytes([0xC0 | _CHECK, 20])
    body = b"\x01" + _enciphered(key, text + hashlib.sha1(text, usedforsecurity=False).digest())
    return _packet(_KEY, head) + _packet(_PROTECTED, body)


def _count(octet: int) -> int:
    return (16 + (octet & 15)) << ((octet >> 4) + 6)


# ── reading ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _packets(data: bytes) -> list[tuple[int, bytes]]:
    """Return (tag, body) for each packet in the old or new format, with partial bodies joined."""
    found = []
    place = 0
    try:
        while place < len(data):
            header = data[place]
            place += 1
            if not header & 0x80:  # The top bit is set in every header (RFC 4880, 4.2).
                raise _corrupt()

            # The old format has the tag in bits 5 to 2. The two low bits give the width of the length, or say that the
            # packet extends to the end.
            if not header & 0x40:
                width = 1 << (header & 3)
                size = len(data) - place if width == 8 else int.from_bytes(data[place : place + width])
                place += 0 if width == 8 else width
                found.append((header >> 2 & 15, data[place : place + size]))
                place += size
                continue

            # In the new format, the length's first byte selects its form: one, two or five bytes, or from 224 to 254 a
            # partial length, after whose data another length follows.
            body = b""
            while True:
                first = data[place]
                size, width = first, 1
                if 192 <= first < 224:
                    size, width = (first - 192 << 8) + data[place + 1] + 192, 2
                elif first == 255:
                    size, width = int.from_bytes(data[place + 1 : place + 5]), 5
                elif first >= 224:
                    size = 1 << (first & 31)
                place += width
                body += data[place : place + size]
                place += size
                if not 224 <= first < 255:
                    break
            found.append((header & 63, body))
    except IndexError:
        raise _corrupt() from None
    return found


def _first_packet(data: bytes) -> tuple[int, bytes]:
    """Return (tag, body) of the first packet. Raises 39000 if there is none or its body is empty."""
    packets = _packets(data)
    if not packets or not packets[0][1]:
        raise _corrupt()
    return packets[0]


def _decrypt(message: bytes, password: str, options: str) -> tuple[bytes, bytes]:
    """Decrypt a message and return (format byte, data) of the literal data packet inside."""
    _options(options)

    # The key packet is: version, cipher, kind of key derivation, digest, and then perhaps a salt and an iteration
    # count.
    packets = dict(_packets(message))
    head, body = packets.get(_KEY, b""), packets.get(_PROTECTED, b"")
    if len(head) >= 4 and _UNPROTECTED in packets:
        raise unsupported("an OpenPGP message without integrity protection")
    if len(head) < 4 or not body:
        raise _corrupt()
    if head[1] not in _KEY_BYTES or head[3] not in _DIGESTS or head[2] not in _KEY_PACKET_BYTES or len(head) > 13:
        raise unsupported("this kind of OpenPGP message")
    if len(head) < _KEY_PACKET_BYTES[head[2]]:
        raise _corrupt()

    # The plain text is 16 random bytes, a repeat of their last two, the packets, and 22 bytes that end in a SHA-1
    # digest. A wrong password fails the same test as damaged data.
    salt, count = head[4:12] if head[2] else b"", _count(head[12]) if head[2] == 3 else 0
    text = _deciphered(_key_of(password, _DIGESTS[head[3]], salt, count, _KEY_BYTES[head[1]]), body[1:])
    digest = hashlib.sha1(text[:-20], usedforsecurity=False).digest()
    if len(text) < 40 or text[14:16] != text[16:18] or not hmac.compare_digest(digest, text[-20:]):
        raise _corrupt()

    tag, inner = _first_packet(text[18:-22])
    if tag == _COMPRESSED:
        if inner[0] not in (1, 2):  # ZIP (raw deflate) or ZLIB
            raise unsupported("this compression of an OpenPGP message")
        tag, inner = _first_packet(_unpacked(inner[1:], -15 if inner[0] == 1 else 15))
    # A literal packet is: format, length of the file name, that name, four bytes of date, and the data.
    if tag != _LITERAL or len(inner) < 6 or len(inner) < 6 + inner[1]:
        raise _corrupt()
    return inner[:1], inner[6 + inner[1] :]


_INFLATION_MAX = 1032  # of the deflate format


def _unpacked(data: bytes, window_bits: int) -> bytes:
    try:
        return call_costly(_INFLATION_MAX * len(data), zlib.decompress, data, window_bits)
    except zlib.error:
        raise _corrupt() from None


# ── functions ───────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pgcrypto.pgp_sym_encrypt(text,text)", "pgcrypto.pgp_sym_encrypt(text,text,text)")
def pgp_sym_encrypt(data: str, password: str, options: str = "") -> bytes:
    return _encrypt(data.encode(), b"t", password, options)


@scalar("pgcrypto.pgp_sym_encrypt_bytea(bytea,text)", "pgcrypto.pgp_sym_encrypt_bytea(bytea,text,text)")
def pgp_sym_encrypt_bytea(data: bytes, password: str, options: str = "") -> bytes:
    return _encrypt(data, b"b", password, options)


@scalar("pgcrypto.pgp_sym_decrypt(bytea,text)", "pgcrypto.pgp_sym_decrypt(bytea,text,text)")
def pgp_sym_decrypt(message: bytes, password: str, options: str = "") -> str:
    kind, data = _decrypt(message, password, options)
    if kind == b"b":
        raise SqlError("39000", "Not text data")
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise _corrupt() from None


@scalar("pgcrypto.pgp_sym_decrypt_bytea(bytea,text)", "pgcrypto.pgp_sym_decrypt_bytea(bytea,text,text)")
def pgp_sym_decrypt_bytea(message: bytes, password: str, options: str = "") -> bytes:
    return _decrypt(message, password, options)[1]


_BEGIN, _END = "-----BEGIN PGP MESSAGE-----", "-----END PGP MESSAGE-----"


@scalar("pgcrypto.armor(bytea)", "pgcrypto.armor(bytea,_text,_text)")
def armor(data: bytes, keys: Sequence[Any] = (), values: Sequence[Any] = ()) -> str:
    """Return the data in ASCII armor, with a header line for each key and value."""
    if any(isinstance(each, list) for each in (*keys[:1], *values[:1])) or bool(keys) != bool(values):
        raise SqlError("2202E", "wrong number of array subscripts")
    if len(keys) != len(values):
        raise SqlError("2202E", "mismatched array dimensions")
    if None in keys or None in values:
        raise SqlError("22004", "null value not allowed for header key or value")
    headers = [f"{key}: {value}" for key, value in zip(keys, values, strict=True)]
    if any(": " in key for key in keys) or any("\n" in each or not each.isascii() for each in headers):
        raise SqlError("22023", 'a header must be one line of ASCII characters, and its key must not contain ": "')
    text = base64.b64encode(data).decode()
    lines = [text[place : place + 76] for place in range(0, len(text), 76)]
    return "\n".join([_BEGIN, *headers, "", *lines, f"={base64.b64encode(_checksum(data)).decode()}", _END, ""])


def _checksum(data: bytes) -> bytes:
    """Return the CRC-24 of `data` as three bytes."""
    value = 0xB704CE
    for octet in data:
        value ^= octet << 16
        for _ in range(8):
            value = value << 1 ^ (0x1864CFB if value & 0x800000 else 0)
    return (value & 0xFFFFFF).to_bytes(3)


@scalar("pgcrypto.dearmor(text)")
def dearmor(text: str) -> bytes:
    lines = [line.strip() for line in text.splitlines()]
    try:
        begin = next(place for place, line in enumerate(text.splitlines()) if line.startswith("-----BEGIN PGP "))
        start = lines.index("", begin) + 1
        end = next(place for place, line in enumerate(lines) if place >= start and line.startswith("="))
        data = base64.b64decode("".join(lines[start:end]), validate=True)
        if not hmac.compare_digest(base64.b64decode(lines[end][1:]), _checksum(data)):
            raise ValueError(lines[end])
    except StopIteration, ValueError:
        raise SqlError("39000", "Corrupt ascii-armor") from None
    return data


@set_returning("pgcrypto.pgp_armor_headers(text)")
def armor_headers(text: str) -> list[tuple[str, str]]:
    """Return the key and value of each header line."""
    begin = re.search(r"(?m)^-----BEGIN[^\n]*\n", text)
    lines = takewhile(bool, text[begin.end() if begin else 0 :].replace("\r\n", "\n").split("\n"))
    headers = [line.partition(": ") for line in lines]
    if begin is None or "\n-----END" not in text or not all(separator for _, separator, _ in headers):
        raise SqlError("39000", "Corrupt ascii-armor")
    return [(key, value) for key, _, value in headers]
