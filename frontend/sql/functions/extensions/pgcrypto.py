"""The pgcrypto extension (PostgreSQL manual, F.28): digests, random bytes and raw AES encryption.

crypt and gen_salt are in `password_hashes`, and password-protected PGP messages are in `openpgp`. The public-key
functions raise an error that names them as unsupported.
"""

from __future__ import annotations

import hashlib
import hmac as keyed
import os
from collections.abc import Callable
from typing import Any

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from frontend.builtin.registry import scalar
from frontend.errors import SqlError, unsupported
from storage.encoding.ascii_case import lower_ascii

RANDOM_BYTES_MAX = 1024
_BLOCK_BYTES = 16
_KEY_BYTES_MAX = 32


def _algorithm(name: str) -> str:
    """Return the hashlib name of a digest algorithm. Raises 22023 if it is unknown."""
    wanted = lower_ascii(name)
    try:
        if hashlib.new(wanted, usedforsecurity=False).digest_size:
            return wanted
    except ValueError:
        pass
    raise SqlError("22023", f'Cannot use "{wanted}": No such hash algorithm')


def _bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value


@scalar("pgcrypto.digest(text,text)", "pgcrypto.digest(bytea,text)")
def digest(data: str | bytes, algorithm: str) -> bytes:
    return hashlib.new(_algorithm(algorithm), _bytes(data), usedforsecurity=False).digest()


@scalar("pgcrypto.hmac(text,text,text)", "pgcrypto.hmac(bytea,bytea,text)")
def hmac(data: str | bytes, key: str | bytes, algorithm: str) -> bytes:
    return keyed.digest(_bytes(key), _bytes(data), _algorithm(algorithm))


@scalar("pgcrypto.gen_random_bytes(int4)")
def gen_random_bytes(count: int) -> bytes:
    if not 1 <= count <= RANDOM_BYTES_MAX:
        raise SqlError("22023", "Length not in range")
    return os.urandom(count)


# ── raw encryption ──────────────────────────────────────────────────────────────────────────────────────────────────


def _cipher(key: bytes, vector: bytes, description: str) -> tuple[Cipher[Any], bool]:
    """Return (cipher, whether to pad) for a description of the form `algorithm[-mode][/pad:padding]`."""
    text = lower_ascii(description)
    name, *options = text.split("/")
    algorithm, _, mode = name.partition("-")
    padded = True
    for option in options:
        if option not in ("pad:pkcs", "pad:none"):
            raise SqlError("22023", f'Cannot use "{description}": Unknown option')
        padded = option == "pad:pkcs"
    if algorithm in ("bf", "blowfish", "des", "3des", "des3", "cast5"):
        raise unsupported(f'the cipher "{algorithm}"', hint="Use aes.")
    if algorithm not in ("aes", "rijndael") or mode not in ("", "cbc", "ecb"):
        raise SqlError("22023", f'Cannot use "{description}": No such cipher algorithm')
    key = key[:_KEY_BYTES_MAX]
    size = next(size for size in (16, 24, _KEY_BYTES_MAX) if len(key) <= size)
    initial = vector[:_BLOCK_BYTES].ljust(_BLOCK_BYTES, b"\0")
    chosen = modes.ECB() if mode == "ecb" else modes.CBC(initial)  # The SQL caller chooses the mode.
    return Cipher(algorithms.AES(key.ljust(size, b"\0")), chosen), padded


@scalar("pgcrypto.encrypt(bytea,bytea,text)")
def encrypt(data: bytes, key: bytes, description: str) -> bytes:
    return encrypt_iv(data, key, b"", description)


@scalar("pgcrypto.encrypt_iv(bytea,bytea,bytea,text)")
def encrypt_iv(data: bytes, key: bytes, vector: bytes, description: str) -> bytes:
    cipher, padded = _cipher(key, vector, description)
    if padded:
        missing = _BLOCK_BYTES - len(data) % _BLOCK_BYTES
        data += bytes([missing]) * missing
    elif len(data) % _BLOCK_BYTES:
        raise SqlError("39000", "encrypt error: Encryption failed")
    return _run(cipher.encryptor, data)


@scalar("pgcrypto.decrypt(bytea,bytea,text)")
def decrypt(data: bytes, key: bytes, description: str) -> bytes:
    return decrypt_iv(data, key, b"", description)


@scalar("pgcrypto.decrypt_iv(bytea,bytea,bytea,text)")
def decrypt_iv(data: bytes, key: bytes, vector: bytes, description: str) -> bytes:
    cipher, padded = _cipher(key, vector, description)
    if len(data) % _BLOCK_BYTES:
        raise SqlError("39000", "decrypt error: Decryption failed")
    plain = _run(cipher.decryptor, data)
    if not padded or not plain:
        return plain
    count = plain[-1]
    if not 1 <= count <= _BLOCK_BYTES or plain[-count:] != bytes([count]) * count:
        raise SqlError("39000", "decrypt error: Decryption failed")
    return plain[:-count]


def _run(begin: Callable[[], Any], data: bytes) -> bytes:
    worker = begin()
    result: bytes = worker.update(data) + worker.finalize()
    return result
