"""The character sets that PostgreSQL supports, each with its Python codec.

The server always works in UTF-8. If a client uses another character set (client_encoding), a `Recoder` converts its
messages. The conversion is from bytes to bytes, so the types, the parser and the encoders are unaware of it, and UTF-8
clients incur no cost.

Python converts some characters of the East Asian sets differently from PostgreSQL. `frontend/builtin/encodings.json`
lists those differences for the sets that are allowed as client encodings. The other sets are rejected as client
encodings (0A000), but are close enough for convert_from and similar functions. tests/frontend/types/test_encodings.py
compares every character with PostgreSQL.
"""

from __future__ import annotations

import codecs
from collections.abc import Callable
from functools import cache
from importlib.resources import files
from struct import Struct
from typing import Any, NamedTuple

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from storage.catalog import type_oids


class Encoding(NamedTuple):
    """A character set.

    Attributes:
        codec: The name of the Python codec, or None if there is none.
        bytes_max: The maximum length of a character in bytes.
        exact: Whether every character is converted exactly as in PostgreSQL.
    """

    name: str
    codec: str | None
    bytes_max: int = 1
    exact: bool = True


ENCODINGS = (
    Encoding("SQL_ASCII", "utf-8"), Encoding("EUC_JP", "euc_jp", 3), Encoding("EUC_CN", "gb2312", 3),
    Encoding("EUC_KR", "euc_kr", 3, False), Encoding("EUC_TW", None, 4),
    Encoding("EUC_JIS_2004", "euc_jis_2004", 3, False), Encoding("UTF8", "utf-8", 4),
    Encoding("MULE_INTERNAL", None, 4), Encoding("LATIN1", "latin-1"),
    Encoding("LATIN2", "iso8859-2"), Encoding("LATIN3", "iso8859-3"), Encoding("LATIN4", "iso8859-4"),
    Encoding("LATIN5", "iso8859-9"), Encoding("LATIN6", "iso8859-10"), Encoding("LATIN7", "iso8859-13"),
    Encoding("LATIN8", "iso8859-14"), Encoding("LATIN9", "iso8859-15"), Encoding("LATIN10", "iso8859-16"),
    Encoding("WIN1256", "cp1256"), Encoding("WIN1258", "cp1258"), Encoding("WIN866", "cp866"),
    Encoding("WIN874", "cp874"), Encoding("KOI8R", "koi8-r"), Encoding("WIN1251", "cp1251"),
    Encoding("WIN1252", "cp1252"), Encoding("ISO_8859_5", "iso8859-5"), Encoding("ISO_8859_6", "iso8859-6"),
    Encoding("ISO_8859_7", "iso8859-7"), Encoding("ISO_8859_8", "iso8859-8"), Encoding("WIN1250", "cp1250"),
    Encoding("WIN1253", "cp1253"), Encoding("WIN1254", "cp1254"), Encoding("WIN1255", "cp1255"),
    Encoding("WIN1257", "cp1257"), Encoding("KOI8U", "koi8-u"), Encoding("SJIS", "cp932", 2),
    Encoding("BIG5", "cp950", 2, False), Encoding("GBK", "cp936", 2), Encoding("UHC", "cp949", 2),
    Encoding("GB18030", "gb18030", 4), Encoding("JOHAB", "johab", 3, False),
    Encoding("SHIFT_JIS_2004", "shift_jis_2004", 2, False),
)  # fmt: skip
"""Indexed by PostgreSQL's encoding number."""

_ALIASES = {
    "abc": "WIN1258", "alt": "WIN866", "koi8": "KOI8R", "mskanji": "SJIS", "shiftjis": "SJIS", "tcvn": "WIN1258",
    "tcvn5712": "WIN1258", "unicode": "UTF8", "vscii": "WIN1258", "win": "WIN1251", "win932": "SJIS", "win936": "GBK",
    "win949": "UHC", "win950": "BIG5", "windows932": "SJIS", "windows936": "GBK", "windows949": "UHC",
    "windows950": "BIG5", "iso88591": "LATIN1", "iso88592": "LATIN2", "iso88593": "LATIN3", "iso88594": "LATIN4",
    "iso88599": "LATIN5", "iso885910": "LATIN6", "iso885913": "LATIN7", "iso885914": "LATIN8", "iso885915": "LATIN9",
    "iso885916": "LATIN10",
}  # fmt: skip


def _plain(name: str) -> str:
    """Normalize an encoding name to its lower-case letters and digits."""
    return "".join([character for character in name.lower() if character.isascii() and character.isalnum()])


@cache
def _by_name() -> dict[str, Encoding]:
    table = {_plain(encoding.name): encoding for encoding in ENCODINGS}
    table.update({f"windows{name[3:]}": table[name] for name in list(table) if name.startswith("win")})
    table.update({alias: table[_plain(name)] for alias, name in _ALIASES.items()})
    return table


def find_encoding(name: str) -> Encoding | None:
    """Look up a character set by any name that PostgreSQL accepts for it. Return None if it is unknown."""
    return _by_name().get(_plain(name))


def decode(data: bytes, encoding: Encoding) -> str:
    """Decode bytes in the given character set.

    Raises:
        SqlError: 22021 for an invalid byte sequence, 22P05 for a character without a Unicode equivalent.
    """
    assert encoding.codec is not None
    differences = _differences(encoding.name)
    try:
        text = data.decode(encoding.codec, differences.errors)
    except UnicodeDecodeError as error:
        raise _undecodable(data, error.start, encoding) from None
    text = differences.read(text, encoding)
    if "\0" in text:
        raise SqlError("22021", f'invalid byte sequence for encoding "{encoding.name}": 0x00')
    return text


def _undecodable(data: bytes, start: int, encoding: Encoding) -> SqlError:
    if encoding.bytes_max == 1:
        return _no_equivalent(data[start : start + 1], encoding.name, "UTF8")
    shown = _hexadecimal(data[start : start + 2])
    return SqlError("22021", f'invalid byte sequence for encoding "{encoding.name}": {shown}')


def encode(text: str, encoding: Encoding) -> bytes:
    """Encode text in the given character set. Raises 22P05 for a character that the set lacks."""
    assert encoding.codec is not None
    differences = _differences(encoding.name)
    try:
        return text.translate(differences.refused).encode(encoding.codec, differences.errors)
    except UnicodeEncodeError as error:
        raise _no_equivalent(text[error.start].encode(), "UTF8", encoding.name) from None


class _Differences:
    """The characters that PostgreSQL converts differently from Python's codec, for one character set.

    Attributes:
        errors: The name of the codec error handler that converts the characters that only PostgreSQL supports.
        refused: A translation table applied before encoding. It replaces characters that only Python supports, or
            that PostgreSQL encodes differently, with placeholders that trigger the error handler.
        instead: A translation table applied after decoding, from Python's characters to PostgreSQL's.
        to_ascii: A translation table of the characters that are encoded as ASCII ones.
    """

    def __init__(self, name: str, codec: str | None) -> None:
        data = _difference_data().get(name)
        self.errors = "strict"
        self.refused: dict[int, int] = {}
        self.instead: dict[int, str] = {}
        self.to_ascii: dict[int, int] = {}
        if data is None or codec is None:
            return
        self.errors = f"boreal-{name}"

        # Python's codec decodes some bytes to another character than PostgreSQL does, or accepts bytes that it refuses.
        self.instead = {ord(character): text or _NOTHING for character, text in data["instead"].items()}

        # The codec calls the error handler only for a character that it cannot encode. Each character that needs other
        # bytes is therefore replaced with a placeholder from a private use area, which the handler looks up.
        written: dict[int, bytes] = {}
        for place, (character, octets) in enumerate(data["write"].items()):
            self.refused[ord(character)] = _PRIVATE + place
            written[_PRIVATE + place] = bytes.fromhex(octets)
            if octets and int(octets, 16) < 0x80:
                self.to_ascii[ord(character)] = int(octets, 16)

        # Python maps the private use area in some character sets where PostgreSQL does not.
        if not data["private"]:
            self.instead |= dict.fromkeys(range(0xE000, 0xF900), _NOTHING)
            self.refused |= dict.fromkeys(range(0xE000, 0xF900), ord(_NOTHING))

        # These byte sequences are unknown to the codec. They have up to three bytes, and the longest one wins.
        read = {bytes.fromhex(octets): character for octets, character in data["read"].items()}

        def handle(error: UnicodeError) -> tuple[str | bytes, int]:
            if isinstance(error, UnicodeEncodeError):
                octets = written.get(ord(error.object[error.start]))
                if octets:
                    return octets, error.start + 1
            elif isinstance(error, UnicodeDecodeError):
                for length in (3, 2, 1):
                    octets = error.object[error.start : error.start + length]
                    if octets in read:
                        return read[octets], error.start + len(octets)
            raise error

        codecs.register_error(self.errors, handle)

    def read(self, text: str, encoding: Encoding) -> str:
        """Adjust text decoded by Python to PostgreSQL's result. Raises 22021 for characters that it rejects."""
        if not self.instead or text.isascii():
            return text
        text = text.translate(self.instead)
        if _NOTHING in text:
            raise SqlError("22021", f'invalid byte sequence for encoding "{encoding.name}"')
        return text


_NOTHING = "\uffff"  # A noncharacter, which marks input to reject.
_PRIVATE = 0x10F000  # Private-use code points that none of these character sets maps.


@cache
def _difference_data() -> dict[str, Any]:
    data: dict[str, Any] = msgspec.json.decode(files("frontend.builtin").joinpath("encodings.json").read_bytes())
    return data


@cache
def _differences(name: str) -> _Differences:
    return _Differences(name, _by_name()[_plain(name)].codec)


def _no_equivalent(data: bytes, source: str, destination: str) -> SqlError:
    return SqlError(
        "22P05",
        f'character with byte sequence {_hexadecimal(data)} in encoding "{source}" has no equivalent in encoding '
        f'"{destination}"',
    )


def _hexadecimal(data: bytes) -> str:
    return " ".join([f"0x{octet:02x}" for octet in data])


# ── client encodings other than UTF-8 ───────────────────────────────────────────────────────────────────────────────

Convert = Callable[[bytes], bytes]

_INT32 = Struct("!i")
_OID = Struct("!I")


class Recoder:
    """Converts between a client's character set and UTF-8. ASCII passes through, since it is the same in every set.

    Attributes:
        to_ascii: A translation table of the characters that reach the client as ASCII ones, such as the yen sign in
            SJIS, which becomes a backslash. Apply it to text before that is escaped.
    """

    def __init__(self, encoding: Encoding) -> None:
        if encoding.codec is None or not encoding.exact:
            raise unsupported(f"the character set {encoding.name}")
        self.encoding = encoding
        self.to_ascii = _differences(encoding.name).to_ascii

    def to_server(self, data: bytes) -> bytes:
        """Convert text received from the client to UTF-8."""
        return data if data.isascii() and b"\0" not in data else decode(data, self.encoding).encode()

    def to_client(self, data: bytes) -> bytes:
        """Convert UTF-8 to the client's character set. Raises 22P05 for a character that the set lacks."""
        return data if data.isascii() else encode(data.decode(), self.encoding)

    def to_client_lossy(self, data: bytes) -> bytes:
        """Convert a message for the client, replacing unsupported characters with "?" instead of failing."""
        assert self.encoding.codec is not None
        if data.isascii():
            return data
        try:
            return encode(data.decode(), self.encoding)
        except SqlError:
            return data.decode().encode(self.encoding.codec, "replace")


class IncrementalRecoder:
    """Incrementally converts client text that arrives in chunks, which may be split inside a character.

    Attributes:
        failure: The error for an invalid byte sequence at which conversion stopped, or None.
    """

    def __init__(self, encoding: Encoding) -> None:
        assert encoding.codec is not None
        self._encoding = encoding
        self._codec = encoding.codec
        self._differences = _differences(encoding.name)
        self._decoder = codecs.getincrementaldecoder(encoding.codec)(self._differences.errors)
        self.failure: SqlError | None = None

    def to_server(self, data: bytes) -> bytes:
        """Convert the next chunk to UTF-8. At an invalid sequence, set `failure` and return the text before it."""
        try:
            text = self._decoder.decode(data)
        except UnicodeDecodeError as error:
            self.failure = _undecodable(error.object, error.start, self._encoding)
            text = error.object[: error.start].decode(self._codec, self._differences.errors)
        return self._differences.read(text, self._encoding).encode()


def recoder_for(name: str | None) -> Recoder | None:
    """Return the `Recoder` for a client_encoding value, or None if no conversion is needed."""
    encoding = find_encoding(name or "UTF8")
    return None if encoding is None or encoding.codec == "utf-8" else Recoder(encoding)


_PLAIN_TEXT = frozenset({oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.JSON, oids.UNKNOWN, oids.CSTRING})


def binary_recoder(oid: int, convert: Convert) -> Convert | None:
    """Build a function that applies `convert` to the text in a type's binary format, or None if it has no text."""
    if oid in _PLAIN_TEXT:
        return convert
    if oid == oids.JSONB:
        return lambda data: data[:1] + convert(data[1:])
    element = type_oids.element_of(oid)
    if type_oids.is_user_type(oid) and not element:
        return convert if type_oids.holds_labels(oid) else binary_recoder(type_oids.form_of(oid), convert)
    fact = pg_type_rows().get(oid)
    if (fact is None and not element) or oid == oids.RECORD:
        return lambda data: _recode_record(data, convert)
    element = element or (0 if fact is None else fact.element)
    if element and binary_recoder(element, convert) is not None:
        return lambda data: _recode_array(data, convert)
    return None


def _recode_array(data: bytes, convert: Convert) -> bytes:
    """Recode a binary array: dimension count, flags, element type and bounds, then length-prefixed elements."""
    dimensions, element = _INT32.unpack_from(data, 0)[0], _OID.unpack_from(data, 8)[0]
    start = 12 + 8 * dimensions
    parts = [data[:start]]
    recode = binary_recoder(element, convert)
    while start < len(data):
        start = _recode_value(data, start, recode, parts)
    return b"".join(parts)


def _recode_record(data: bytes, convert: Convert) -> bytes:
    """Recode a binary record: the field count, then each field with its type and length."""
    start, parts = 4, [data[:4]]
    while start < len(data):
        parts.append(data[start : start + 4])
        recode = binary_recoder(_OID.unpack_from(data, start)[0], convert)
        start = _recode_value(data, start + 4, recode, parts)
    return b"".join(parts)


def _recode_value(data: bytes, start: int, recode: Convert | None, parts: list[bytes]) -> int:
    """Append the recoded value whose length word is at `start` to `parts`, and return the next offset."""
    (length,) = _INT32.unpack_from(data, start)
    start += 4
    if length < 0:
        parts.append(b"\xff\xff\xff\xff")
        return start
    value = data[start : start + length]
    if recode is not None:
        value = recode(value)
    parts.append(_INT32.pack(len(value)) + value)
    end: int = start + length
    return end
