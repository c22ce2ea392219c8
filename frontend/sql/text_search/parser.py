"""The default text search parser, which splits a document into tokens of PostgreSQL's 23 types.

The patterns work on the document's *shape*: a string of the same length in which one character stands for each class of
non-ASCII characters. In the locale C, all of those are letters. Where several types of token begin at the same place,
the first pattern that matches wins, not the longest.

Hot path: `words` finds a whole run of ordinary words with two calls of `re`, and no Python code per word.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator

from frontend.sql.text_search.objects import TokenType
from frontend.types.character_types import icu

_LETTER, _MARK, _SPACE, _OTHER = "\x80\x81\x82\x83"
_SPACING_MARKS = "\u0f3e\u0f3f\u1b44\u1baa\ua953"  # These continue a word, though not alphabetic.
_CLASSES = {
    "letter": "A-Za-z\x80", "word": "A-Za-z\x80\x81", "alnum": "A-Za-z0-9\x80", "part": "A-Za-z0-9\x80\x81",
    "space": " \t-\r\x82", "pause": " \t-\r,;!?()\"'",
}  # fmt: skip


def _pattern(text: str) -> re.Pattern[str]:
    """Compile a pattern in which [%name] is one of `_CLASSES`."""
    return re.compile(re.sub(r"%([a-z]+)", lambda name: _CLASSES[name[1]], text), re.ASCII | re.DOTALL)


def _first_of(**alternatives: str) -> re.Pattern[str]:
    """Compile alternatives, each in a group that is named after its token type."""
    return _pattern("|".join([f"(?P<{name}>{text})" for name, text in alternatives.items()]))


_NAME = r"\w[\w-]*+(?>(?:\.\w[\w-]*+)*)"
_STEPS = r"/(?:\.\.?/|~/)*"
_PARENT = r"\.\.(?=[/%space]|\Z)"
_PATH = rf"(?:(?>(?:{_STEPS}[.~]?{_NAME})+)(?:{_STEPS}{_PARENT})?|{_STEPS}{_PARENT})"
_NUMBERED = r"(?:[%letter][%word]*+\d|\d++[%word])[%part]*+"
_PART = r"(?:[%letter]|\d++[%word])[%part]*+"
_ATTRIBUTES = r"""(?>(?:[\w=#/:.&?%~%space-]|"(?>(?:[^"\\]|\\.)*)"|'(?>(?:[^'\\]|\\.)*)')*)>"""

_TOKEN = _first_of(
    tag=rf"<(?:(?:/[A-Za-z]|[A-Za-z:_])[%alnum:_.-]*+(?:/?>|[%space]{_ATTRIBUTES})|(?:\?x|![dD]){_ATTRIBUTES}|!--.*?-->)",
    entity=r"&(?:[A-Za-z:_][%alnum:_.-]*+|#\d++|#[xX][0-9A-Fa-f]++);",
    version=r"\d++(?>(?:\.\d++){2,})",
    sfloat=r"[+-]?\d++(?:\.\d++)?[eE][+-]?\d++",
    float=r"[+-]?\d++\.\d++(?!\.\d)",
    int=r"[+-]\d++(?!\.\d)",
    protocol=r"[A-Za-z]++://",
    file=rf"(?:(?:[A-Za-z]++|{_NUMBERED})\.|~){_NAME}{_PATH}?|(?:[A-Za-z]++|{_NUMBERED}|\d++|\.\.?|~)?{_PATH}|{_PARENT}",
    compound=rf"{_PART}(?>(?:-{_PART})+)",
    numword=_NUMBERED,
    word=r"[%letter][%word]*+",
    uint=r"\d++",
    blank=r".[^%alnum<&/+-]*+",
)
_TYPES = {kind.name.lower(): kind for kind in TokenType}
_LABELS = _pattern(r"(?!\d++[eE][+-]?\d)[A-Za-z0-9]++(?>(?:[._-][A-Za-z0-9]++)*)")
_BEFORE_ADDRESS = _pattern(r"[%part]++[._@-][A-Za-z0-9]")
_HOST = _pattern(r".*\.[A-Za-z]{2,}+(?![0-9])")
_PORT = _pattern(r"(?::\d++)?")
_URL_PATH = _pattern(r"/[!#-;=?-\[\]_a-z~]++")
_MAILBOX = _pattern(rf"{_LABELS.pattern}@|(?!\d++[eE][+-]?\d){_NUMBERED}@")
_COMPOUND_PART = _pattern(rf"{_PART}|-(?=[%part])")
_SCRIPT = _pattern(r"(?i)<(/?)(?:script|style)[>%space]")
_IGNORED = _pattern(r".[^<]*+")
_RUN = _pattern(r"(?>(?:[%letter][%word]{0,99}+(?:[%pause]|[.:][ \n])[%pause.:]{0,99}+(?=[%letter])){1,1000})")
_RUN_PAIR = _pattern(r"([^%pause.:]++)([%pause.:]++)")
_RUN_WORD = _pattern(r"[^%pause.:]++")

_WORDS = (TokenType.ASCIIWORD, TokenType.WORD, TokenType.NUMWORD)
_COMPOUNDS = (TokenType.ASCIIHWORD, TokenType.HWORD, TokenType.NUMHWORD)
_PARTS = (TokenType.HWORD_ASCIIPART, TokenType.HWORD_PART, TokenType.HWORD_NUMPART)


class _Shapes(dict[int, str]):
    """Maps a code point to its class, as the C library's Unicode locales define the classes."""

    def __missing__(self, code: int) -> str:
        character = chr(code)
        category = unicodedata.category(character)
        if code < 128:
            shape = character
        elif category[0] == "L" or category in ("Nd", "Nl") or character.isupper() or character.islower():
            shape = _LETTER
        elif category[0] == "M" or category == "Cf":
            if icu().Char.isUAlphabetic(code):
                shape = _LETTER
            else:
                shape = _MARK if category != "Mc" or character in _SPACING_MARKS else _OTHER
        else:
            shape = _SPACE if character.isspace() and character not in "\x85\xa0\u2007\u202f" else _OTHER
        if code < 0x10000:
            self[code] = shape
        return shape


_SHAPES = _Shapes()


def _shape_of(text: str, is_unicode: bool) -> str:
    if text.isascii():
        return text
    return text.translate(_SHAPES) if is_unicode else re.sub(r"[^\x00-\x7f]", _LETTER, text)


def _by_content(kinds: tuple[TokenType, ...], shape: str) -> TokenType:
    """Choose the first of `kinds` for ASCII letters, the second for any letters, and the third if there are digits."""
    if re.search("[0-9]", shape):
        return kinds[2]
    return kinds[0] if shape.isascii() else kinds[1]


def _host_end(shape: str, start: int) -> int | None:
    labels = _LABELS.match(shape, start)
    host = labels and _HOST.match(shape, start, labels.end())
    port = host and _PORT.match(shape, host.end())
    return port.end() if port else None


def _address(shape: str, start: int) -> tuple[TokenType, int] | None:
    """Return the type and end of the e-mail address or host name at `start`, or None if there is neither."""
    mailbox = _MAILBOX.match(shape, start)
    if mailbox is not None and (end := _host_end(shape, mailbox.end())):
        return TokenType.EMAIL, end
    return (TokenType.HOST, end) if (end := _host_end(shape, start)) else None


def _scan(text: str, is_unicode: bool) -> Iterator[tuple[TokenType | None, str]]:
    """Yield (type, text) for each token. A run of words and blanks is one token of type None."""
    # The patterns match `shape`, which has a stand-in for each non-ASCII character, at the same places as `text`.
    shape = _shape_of(text, is_unicode)
    place, is_script = 0, False
    while place < len(shape):
        start = place
        if shape[start] == "<" and (script := _SCRIPT.match(shape, start)):
            is_script = not script[1]
        if is_script:  # Inside a script or style element, everything but tags is blank.
            found = _TOKEN.match(shape, start) if shape[start] == "<" else None
            is_tag = found is not None and found.lastgroup == "tag"
            found = found if is_tag else _IGNORED.match(shape, start)
            assert found is not None
            place = found.end()
            yield TokenType.TAG if is_tag else TokenType.BLANK, text[start:place]
        elif found := _RUN.match(shape, start):
            place = found.end()
            yield None, text[start:place]
        elif _BEFORE_ADDRESS.match(shape, start) and (address := _address(shape, start)):
            # A host with a path gives three tokens: the whole URL, the host and the path.
            kind, place = address
            path = _URL_PATH.match(shape, place) if kind is TokenType.HOST else None
            if path is not None:
                yield TokenType.URL, text[start : path.end()]
            yield kind, text[start:place]
            if path is not None:
                place = path.end()
                yield TokenType.URL_PATH, path[0]
        else:
            found = _TOKEN.match(shape, start)
            assert found is not None
            if found.lastgroup == "compound":  # A hyphenated word is followed by each of its parts.
                yield _by_content(_COMPOUNDS, found[0]), text[start : found.end()]
                while part := _COMPOUND_PART.match(shape, place):
                    place = part.end()
                    yield (
                        TokenType.BLANK if part[0] == "-" else _by_content(_PARTS, part[0]),
                        text[part.start() : place],
                    )
            else:
                place = found.end()
                name = found.lastgroup or ""
                yield _WORDS[not found[0].isascii()] if name == "word" else _TYPES[name], text[start:place]


def tokens(text: str, is_unicode: bool) -> list[tuple[TokenType, str]]:
    """Return (type, text) for each token. A URL or a hyphenated word is followed by its parts."""
    found: list[tuple[TokenType, str]] = []
    for kind, token in _scan(text, is_unicode):
        if kind is not None:
            found.append((kind, token))
        else:
            for word, blank in _RUN_PAIR.findall(token):
                found += (_WORDS[not word.isascii()], word), (TokenType.BLANK, blank)
    return found


def words(text: str, is_unicode: bool) -> Iterator[tuple[TokenType | None, list[str]]]:
    """Yield (type, texts) for the tokens in order, possibly without some blanks.

    The type None stands for ASCIIWORD or WORD, according to each text.
    """
    for kind, token in _scan(text, is_unicode):
        yield kind, _RUN_WORD.findall(token) if kind is None else [token]
