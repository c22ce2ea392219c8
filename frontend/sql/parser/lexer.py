"""The lexer: converts SQL text to tokens by PostgreSQL's lexical rules.

One regular expression skips white space and finds the next token. It matches words, simple quoted names and
punctuation completely, and only the start of other tokens, which each have a function. The rules are those of
PostgreSQL's scan.l:

    text     select   E'a\\n'   1.5e3     <@>   ::   "Int4"
    tokens   select   STRING   DECIMAL   OP    ::   IDENT

- Adjacent operator characters form the longest operator. A trailing + or - is split off unless the operator
  contains one of ~ ! @ # ^ & | ` ? %.
- Numbers include their point and exponent. Hexadecimal, octal, binary and underscores work; `1a` is an error.
- The prefixes b, x, n, e and u& belong to the adjacent string. Strings on consecutive lines are concatenated.
- Unquoted names are folded to lower case (ASCII only) and truncated to 63 bytes.

A token's type is a string: the keyword itself for an unquoted keyword, the punctuation itself, or one of IDENT, STRING,
INTEGER, DECIMAL, BIT, PARAMETER, OP and EOF.
"""

from __future__ import annotations

import re
from typing import NoReturn

from frontend.builtin.keywords import KEYWORDS
from frontend.errors import SqlError
from frontend.evaluation.large_values import VALUE_BYTES_MAX, call_costly

IDENTIFIER_BYTES_MAX = 63
DIGITS_MAX = 3000
"""Maximum length of a hexadecimal, octal or binary integer, or of a parameter number. Python limits the length of the
integers that it converts to and from text.
"""
LOOKAHEAD_MAX = 4
"""Number of EOF tokens appended to the token list, so that the parser can look this far ahead without bounds checks."""
_KEEPS_TRAILING_SIGN = frozenset("~!@#^&|`?%")
_OWN_TYPE = frozenset(("+", "-", "*", "/", "%", "^", "<", ">", "=", "<=", ">=", "<>", "=>"))

_LETTER = r"[^\x00-@\[-^`{-\x7f]"  # A to Z, a to z, the underscore and all characters outside ASCII
_BLANK = r"(?:[ \t\n\r\f]++|--[^\n\r]*+)*+"
_TOKEN = re.compile(
    rf"""{_BLANK}(?:
        (?P<name>"[^"]++"(?!"))
      | (?P<string>(?:[bBxXeEnN]|[uU]&)?')
      | (?P<quoted>(?:[uU]&)?")
      | (?P<word>{_LETTER}(?:{_LETTER}++|[0-9$]++)*+)
      | (?P<number>\.?[0-9])
      | (?P<comment>/\*)
      | (?P<operator>[-~!@\#^&|`?+*/%<>=]++)
      | (?P<dollar>\$)
      | (?P<punctuation>::|:=|\.\.|.)
    )""",
    re.VERBOSE | re.DOTALL,
)
_BLANKS = re.compile(_BLANK)
_COMMENT_MARK = re.compile(r"/\*|\*/")
_STRING = re.compile(r"'([^']*+(?:''[^']*+)*+)'")
_BIT_STRING = re.compile(r"'([^']*+)'")
_STRING_FORMS = {
    "e": (re.compile(r"'((?:[^'\\]++|''|\\.)*+)'", re.DOTALL), "quoted string"),
    "b": (_BIT_STRING, "bit string literal"),
    "x": (_BIT_STRING, "hexadecimal string literal"),
}
"""The pattern and the name in errors of the strings whose prefix changes where they end."""
_QUOTED_IDENTIFIER = re.compile(r'"([^"]*+(?:""[^"]*+)*+)"')
_NUMBER = re.compile(
    r"0[xX](?:_?[0-9A-Fa-f])+|0[oO](?:_?[0-7])+|0[bB](?:_?[01])+"
    r"|(?:\d(?:_?\d)*(?:\.(?!\.)(?:\d(?:_?\d)*)?)?|\.\d(?:_?\d)*)(?:[eE][+-]?\d(?:_?\d)*)?",
    re.ASCII,
)
_WORD_CHARACTERS = re.compile(r"[\w$\x80-\U0010ffff]*")
_DOLLAR_QUOTE = re.compile(rf"\$(?:{_LETTER}(?:{_LETTER}|[0-9])*+)?\$")
_DIGITS = re.compile(r"[0-9]*")
_CONTINUATION = re.compile(rf"[ \t\f]*+(?:--[^\n\r]*+)?[\n\r]{_BLANK}(?=')")
_ESCAPE = re.compile(r"''|\\(?:([0-7]{1,3})|x([0-9A-Fa-f]{1,2})|u([0-9A-Fa-f]{4})|U([0-9A-Fa-f]{8})|(.))", re.DOTALL)
_CONTROL_ESCAPES = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t"}
_UPPER_TO_LOWER = {upper: upper + 32 for upper in range(ord("A"), ord("Z") + 1)}


class Tokens:
    """The tokens of an SQL text as parallel lists, ending with `LOOKAHEAD_MAX` EOF tokens.

    `starts` and `ends` are 0-based character offsets.
    """

    __slots__ = ("ends", "failure", "starts", "text", "types", "values")

    def __init__(self, text: str) -> None:
        self.text = text
        self.types: list[str] = []
        self.values: list[str] = []
        self.starts: list[int] = []
        self.ends: list[int] = []
        self.failure: SqlError | None = None

    def add(self, kind: str, value: str, start: int, end: int) -> None:
        self.types.append(kind)
        self.values.append(value)
        self.starts.append(start)
        self.ends.append(end)


def error_at(message: str, near: str, start: int) -> SqlError:
    """Build a lexer error in PostgreSQL's format, `message at or near "near"`. `start` is 0-based."""
    where = f'at or near "{near}"' if near else "at end of input"
    return SqlError("42601", f"{message} {where}", position=start + 1)


def truncate(name: str) -> str:
    """Truncate an identifier to 63 bytes of UTF-8, at a character boundary."""
    if len(name) * 4 <= IDENTIFIER_BYTES_MAX or len(encoded := name.encode()) <= IDENTIFIER_BYTES_MAX:
        return name
    return encoded[:IDENTIFIER_BYTES_MAX].decode(errors="ignore")


def tokenize(text: str) -> Tokens:
    """Split `text` into PostgreSQL's tokens.

    Invalid text (an unterminated quote or comment, a malformed number or escape) does not raise. It becomes a last
    token of type ERROR, and the error is stored in the result's `failure`. This lets the parser report an earlier
    syntax error first, as PostgreSQL does, whose lexer reads only as far as its parser needs.

    A long text is split in a forked worker, because the scan of one long token cannot be preempted. That can raise the
    errors of `call_costly`.
    """
    return _tokenize(text) if len(text) <= VALUE_BYTES_MAX else call_costly(len(text), _tokenize, text)


def _tokenize(text: str) -> Tokens:
    result = Tokens(text)
    try:
        _add_tokens(text, result)
    except SqlError as error:
        result.failure = error
        result.add("ERROR", "", (error.position or len(text)) - 1, len(text))
    for _ in range(LOOKAHEAD_MAX):
        result.add("EOF", "", len(text), len(text))
    return result


def _add_tokens(text: str, result: Tokens) -> None:
    types, values, starts, ends = result.types, result.values, result.starts, result.ends
    end = 0
    while match := _TOKEN.match(text, end):
        group = match.lastgroup or ""
        start, end = match.span(group)
        kind = value = match[group]
        if group == "word":
            kind = value = value.lower() if value.isascii() else value.translate(_UPPER_TO_LOWER)
            if value not in KEYWORDS:
                kind, value = "IDENT", value if len(value) < 16 else truncate(value)
        elif group == "name":
            kind, value = "IDENT", truncate(value[1:-1])
        elif group == "comment":
            end = _comment_end(text, start)
            continue
        elif group != "punctuation":
            if value in ("n'", "N'"):  # The prefix is a token of its own.
                result.add("nchar", "nchar", start, start + 1)
                start += 1
            kind, value, end = _READERS[group](text, start, end)
        types.append(kind)
        values.append(value)
        starts.append(start)
        ends.append(end)


def _comment_end(text: str, start: int) -> int:
    """Return the offset after the comment at `start`, in which others may be nested. Raise 42601 if it does not end."""
    depth = 0
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    raise error_at("unterminated /* comment", text[start:], start)


def _end_of(pattern: re.Pattern[str], text: str, offset: int) -> int:
    match = pattern.match(text, offset)
    return offset if match is None else match.end()


def _skip_blank(text: str, offset: int) -> int:
    """Return the offset after white space and comments. Raise 42601 for an unterminated comment."""
    while text.startswith("/*", offset := _end_of(_BLANKS, text, offset)):
        offset = _comment_end(text, offset)
    return offset


# Each reader takes the offsets of what `_TOKEN` has matched, and returns the token's type, value and end.
_Read = tuple[str, str, int]


def _operator(text: str, start: int, end: int) -> _Read:
    name = text[start:end].partition("--")[0].partition("/*")[0]
    if name[-1] in "+-" and _KEEPS_TRAILING_SIGN.isdisjoint(name):
        name = name.rstrip("+-") or name[0]
    end = start + len(name)
    if name == "!=":
        name = "<>"
    return name if name in _OWN_TYPE else "OP", name, end


def _number(text: str, start: int, end: int) -> _Read:
    end = _end_of(_NUMBER, text, start)
    if _end_of(_WORD_CHARACTERS, text, end) > end:
        _trailing_junk(text, start, end)
    written = text[start:end].replace("_", "")
    if written[:1] == "0" and written[1:2] in ("x", "X", "o", "O", "b", "B"):
        if len(written) > DIGITS_MAX:
            raise SqlError("54000", "numeric literal is too long", position=start + 1)
        return "INTEGER", str(int(written, 0)), end
    return "INTEGER" if written.isdigit() else "DECIMAL", written, end


def _trailing_junk(text: str, start: int, end: int) -> NoReturn:
    """Raise the error for a number directly followed by a word, such as `123abc`, quoting both."""
    stop = _end_of(_WORD_CHARACTERS, text, end)
    word = text[end:stop].lower()
    if text[start:end] == "0" and word in ("x", "o", "b", "x_", "o_", "b_"):
        kind = {"x": "hexadecimal", "o": "octal", "b": "binary"}[word[0]]
        raise error_at(f"invalid {kind} integer", text[start:stop], start)
    if word == "e" and text[stop : stop + 1] in ("+", "-"):
        stop += 1  # an exponent without digits
    raise error_at("trailing junk after numeric literal", text[start:stop], start)


def _string(text: str, start: int, end: int) -> _Read:
    """Read a string with its prefix and its continuation lines."""
    first = quote = end - 1
    prefix = text[start:quote].lower()
    pattern, name = _STRING_FORMS.get(prefix, (_STRING, "quoted string"))
    parts = []
    while True:
        match = pattern.match(text, quote)
        if match is None:
            raise error_at(f"unterminated {name}", text[start:], start)
        parts.append(_unescape(match[1], quote - 1) if prefix == "e" else match[1].replace("''", "'"))
        end = match.end()
        if (quote := _end_of(_CONTINUATION, text, end)) == end:
            break
    value = "".join(parts)
    if prefix == "u&":
        escape, end = _escape_character(text, end)
        value = _unicode_unescape(value, escape, first + 1)
    return ("BIT", prefix + value, end) if pattern is _BIT_STRING else ("STRING", value, end)


def _quoted_identifier(text: str, start: int, end: int) -> _Read:
    quote = end - 1
    match = _QUOTED_IDENTIFIER.match(text, quote)
    if match is None:
        raise error_at("unterminated quoted identifier", text[start:], start)
    name, end = match[1].replace('""', '"'), match.end()
    if not name:
        raise error_at("zero-length delimited identifier", text[start:end], start)
    if quote > start:
        escape, end = _escape_character(text, end)
        name = _unicode_unescape(name, escape, quote + 1)
    return "IDENT", truncate(name), end


def _escape_character(text: str, end: int) -> tuple[str, int]:
    """Return the escape character of the U& token that ends at `end`, and the token's end with any UESCAPE clause."""
    start = _skip_blank(text, end)
    stop = _end_of(_WORD_CHARACTERS, text, start)
    if text[start:stop].translate(_UPPER_TO_LOWER) != "uescape":
        return "\\", end
    start = _skip_blank(text, stop)
    if not text.startswith("'", start):
        near = text[start : max(_end_of(_WORD_CHARACTERS, text, start), start + 1)]
        raise error_at("UESCAPE must be followed by a simple string literal", near, start)
    _, escape, end = _string(text, start, start + 1)
    if len(escape) != 1 or escape in "0123456789abcdefABCDEF+'\" \t\n\r\f":
        raise error_at("invalid Unicode escape character", text[start:end], start)
    return escape, end


def _dollar(text: str, start: int, end: int) -> _Read:
    """Read a parameter or a dollar-quoted string."""
    if opening := _DOLLAR_QUOTE.match(text, start):
        end = text.find(opening[0], opening.end())
        if end < 0:
            raise error_at("unterminated dollar-quoted string", text[start:], start)
        return "STRING", text[opening.end() : end], end + len(opening[0])
    end = _end_of(_DIGITS, text, end)
    if end == start + 1:
        raise error_at("syntax error", "$", start)
    if (stop := _end_of(_WORD_CHARACTERS, text, end)) > end:
        raise error_at("trailing junk after parameter", text[start:stop], start)
    if end - start > DIGITS_MAX:
        raise error_at("parameter number too large", text[start:end], start)
    return "PARAMETER", str(int(text[start + 1 : end])), end


_READERS = {
    "string": _string,
    "quoted": _quoted_identifier,
    "number": _number,
    "operator": _operator,
    "dollar": _dollar,
}


def _unescape(body: str, start: int) -> str:
    """Decode the body of an E'' string. Octal and hexadecimal byte escapes are interpreted as UTF-8."""
    if "\\" not in body:
        return body.replace("''", "'")
    parts: list[bytes] = []
    last = 0
    surrogate = 0
    for match in _ESCAPE.finditer(body):
        if surrogate and (match.start() != last or not (match[3] or match[4])):
            raise error_at("invalid Unicode surrogate pair", body[last : last + 1] or "'", start + 2 + last)
        parts.append(body[last : match.start()].encode())
        last = match.end()
        octal, hexadecimal, short, long, other = match.groups()
        if octal:
            parts.append(bytes([int(octal, 8) & 0xFF]))
        elif hexadecimal:
            parts.append(bytes([int(hexadecimal, 16)]))
        elif short or long:
            code = int(short or long, 16)
            if surrogate:
                if not 0xDC00 <= code <= 0xDFFF:
                    raise error_at("invalid Unicode surrogate pair", match[0], start + 2 + match.start())
                code, surrogate = 0x10000 + ((surrogate - 0xD800) << 10) + code - 0xDC00, 0
            elif 0xD800 <= code <= 0xDBFF:
                surrogate = code
                continue
            elif 0xDC00 <= code <= 0xDFFF:
                raise error_at("invalid Unicode surrogate pair", match[0], start + 2 + match.start())
            if code == 0 or code > 0x10FFFF:
                raise error_at("invalid Unicode escape value", match[0], start + 2 + match.start())
            parts.append(chr(code).encode())
        elif other is None:
            parts.append(b"'")
        elif other in "uU":
            raise SqlError(
                "22025",
                "invalid Unicode escape",
                hint="Unicode escapes must be \\uXXXX or \\UXXXXXXXX.",
                position=start + 3 + match.start(),
            )
        else:
            parts.append(_CONTROL_ESCAPES.get(other, other).encode())
    if surrogate:
        raise error_at("invalid Unicode surrogate pair", "'", start + 2 + len(body))
    parts.append(body[last:].encode())
    whole = b"".join(parts)
    try:
        value = whole.decode()
    except UnicodeDecodeError as error:
        wrong = " ".join(f"0x{byte:02x}" for byte in whole[error.start : max(error.end, error.start + 1)])
        raise SqlError("22021", f'invalid byte sequence for encoding "UTF8": {wrong}') from error
    if "\0" in value:
        raise SqlError("22021", 'invalid byte sequence for encoding "UTF8": 0x00')
    return value


def _unicode_unescape(body: str, escape: str, start: int) -> str:
    """Decode the Unicode escapes in the body of a U& string or identifier."""
    if escape not in body:
        return body
    form = re.compile(re.escape(escape) + r"(?:([0-9A-Fa-f]{4})|\+([0-9A-Fa-f]{6})|(" + re.escape(escape) + r")|)")
    parts: list[str] = []
    last = 0
    surrogate = 0
    for match in form.finditer(body):
        short, long, itself = match.groups()
        where = start + match.start() + 1
        if surrogate and (match.start() != last or itself):
            raise SqlError("42601", "invalid Unicode surrogate pair", position=where)
        parts.append(body[last : match.start()])
        last = match.end()
        if itself:
            parts.append(escape)
            continue
        if not (short or long):
            raise SqlError(
                "42601",
                "invalid Unicode escape",
                hint="Unicode escapes must be \\XXXX or \\+XXXXXX.",
                position=where,
            )
        code = int(short or long, 16)
        if surrogate:
            if not 0xDC00 <= code <= 0xDFFF:
                raise SqlError("42601", "invalid Unicode surrogate pair", position=where)
            code, surrogate = 0x10000 + ((surrogate - 0xD800) << 10) + code - 0xDC00, 0
        elif 0xD800 <= code <= 0xDBFF:
            surrogate = code
            continue
        elif 0xDC00 <= code <= 0xDFFF:
            raise SqlError("42601", "invalid Unicode surrogate pair", position=where)
        if code == 0 or code > 0x10FFFF:
            raise SqlError("42601", "invalid Unicode escape value", position=where)
        parts.append(chr(code))
    if surrogate:
        raise SqlError("42601", "invalid Unicode surrogate pair", position=start + len(body) + 1)
    parts.append(body[last:])
    return "".join(parts)
