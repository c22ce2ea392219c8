"""The lexer: converts SQL text to tokens by PostgreSQL's lexical rules.

sqlglot's compiled tokenizer splits the text into raw tokens, and this module combines them into PostgreSQL's tokens.
The sqlglot dialect is a subclass of its Postgres dialect with an empty keyword table and one token per punctuation
character. A raw token is therefore a run of word characters, a quoted string or identifier with its quotes, a
dollar-quoted string, a run of digits, or one punctuation character. Comments, including nested ones, are dropped.
sqlglot's other processing (canonical keywords, merged words, decoded escapes) is not used because it would lose the
original spelling. The raw tokens are then combined as in PostgreSQL's scan.l:

    raw      select   E'a\\n'   1 . 5e3    <  @  >   ::   "Int4"
    tokens   select   STRING   DECIMAL    OP        ::   IDENT

- Adjacent operator characters form the longest operator. A trailing + or - is split off unless the operator
  contains one of ~ ! @ # ^ & | ` ? %.
- Numbers include their point and exponent. Hexadecimal, octal, binary and underscores work; `1a` is an error.
- The prefixes b, x, n, e and u& belong to the adjacent string. Strings on consecutive lines are concatenated.
- Unquoted names are folded to lower case (ASCII only) and truncated to 63 bytes.

A token's type is a string: the keyword itself for an unquoted keyword, the punctuation itself, or one of IDENT, STRING,
INTEGER, DECIMAL, BIT, PARAMETER, OP and EOF. Lexing costs about 0.6 µs per token, two thirds of it in sqlglot.
"""

from __future__ import annotations

import re
from typing import NoReturn

from sqlglot import tokens as sqlglot_tokens
from sqlglot.dialects.postgres import Postgres
from sqlglot.errors import TokenError
from sqlglot.tokenizer_core import TokenType

from frontend.builtin.keywords import KEYWORDS
from frontend.errors import SqlError
from frontend.evaluation.large_values import VALUE_BYTES_MAX, call_costly

IDENTIFIER_BYTES_MAX = 63
DIGITS_MAX = 3000
"""Maximum length of a hexadecimal, octal or binary integer, or of a parameter number. Python limits the length of the
integers that it converts to and from text.
"""
CHUNK_CHARACTERS = 8192
"""Number of characters passed to sqlglot per call. A call takes a few milliseconds and blocks the whole process."""
_CHUNK_OVERLAP_TOKENS = 8
"""Number of raw tokens at the end of a chunk that may be wrong because the chunk ends in the middle of a token."""
LOOKAHEAD_MAX = 4
"""Number of EOF tokens appended to the token list, so that the parser can look this far ahead without bounds checks."""
OPERATOR_CHARACTERS = frozenset("~!@#^&|`?+-*/%<>=")
_KEEPS_TRAILING_SIGN = frozenset("~!@#^&|`?%")
_PUNCTUATION = "!\"#%&'()*+,-./:;<=>?@[\\]^`{|}~\x7f"
_OWN_TYPE = frozenset(("+", "-", "*", "/", "%", "^", "<", ">", "=", "<=", ">=", "<>", "=>"))


class _RawTokenizer(sqlglot_tokens.Tokenizer):
    """The sqlglot tokenizer configured without keywords. Dollar signs are word characters."""

    KEYWORDS = {}
    SINGLE_TOKENS = dict.fromkeys(_PUNCTUATION, TokenType.UNKNOWN)
    VAR_SINGLE_TOKENS = set()
    BIT_STRINGS = []
    HEX_STRINGS = []
    UNICODE_STRINGS = []
    HEREDOC_STRINGS = []
    BYTE_STRINGS = [("e'", "'"), ("E'", "'")]
    BYTE_STRING_ESCAPES = ["'", "\\"]
    NUMERIC_ESCAPES = {}
    DROP_UNKNOWN_ESCAPES = False
    COMMANDS = set()
    HINT_START = ""
    NUMBERS_CAN_HAVE_DECIMALS = False


class _RawTokenizerWithDollarQuotes(_RawTokenizer):
    """A raw tokenizer in which `$tag$` begins a string.

    It is a separate class because searching for a tag is slow in texts whose only dollar signs are parameters.
    """

    HEREDOC_STRINGS = ["$"]
    HEREDOC_TAG_IS_IDENTIFIER = True
    HEREDOC_STRING_ALTERNATIVE = TokenType.PARAMETER
    SINGLE_TOKENS = {**_RawTokenizer.SINGLE_TOKENS, "$": TokenType.UNKNOWN}
    VAR_SINGLE_TOKENS = {"$"}


for _tokenizer in (_RawTokenizer, _RawTokenizerWithDollarQuotes):
    _tokenizer._COMMENTS = {"--": None, "/*": "*/"}  # sqlglot adds Jinja's {# #} to every dialect


class Boreal(Postgres):
    """The sqlglot dialect: sqlglot's PostgreSQL dialect with the raw tokenizer."""

    IDENTIFIERS_CAN_START_WITH_DIGIT = True
    NUMBERS_CAN_BE_UNDERSCORE_SEPARATED = True
    UNESCAPED_SEQUENCES: dict[str, str] = {}

    class Tokenizer(_RawTokenizer):
        """The raw tokenizer, under the name that sqlglot's `Dialect` looks up."""


_IDLE_TOKENIZERS = {kind: kind(dialect=Boreal) for kind in (_RawTokenizer, _RawTokenizerWithDollarQuotes)}
"""A tokenizer has state, and its user may be preempted by another session. It is therefore removed while in use."""

_NUMBER = re.compile(
    r"0[xX](?:_?[0-9A-Fa-f])+|0[oO](?:_?[0-7])+|0[bB](?:_?[01])+"
    r"|(?:\d(?:_?\d)*(?:\.(?!\.)(?:\d(?:_?\d)*)?)?|\.\d(?:_?\d)*)(?:[eE][+-]?\d(?:_?\d)*)?",
    re.ASCII,
)
_WORD_CHARACTERS = re.compile(r"[\w$\x80-\U0010ffff]*")
_DOLLAR_QUOTE = re.compile(r"\$(?![0-9])(?>\w+|[^\0-\x7f])*+\$")
_NO_DOLLAR_QUOTE = re.compile(r"(?<![\w$])\$(?![A-Za-z_$])")
# Characters hidden from sqlglot, because Python, unlike PostgreSQL, treats them as white space, digits or controls.
_MASKED = re.compile(r"[^\x00-\x7f]|[\x00-\x08\x0b\x0e-\x1f]")
# An exponent after which sqlglot would mistake the next operator for the exponent's sign, as in 1e0+1.
_EXPONENT = re.compile(r"[0-9][eE](?=[0-9_]+[+-])")
CONTINUATION = re.compile(r"[ \t\f]*(?:--[^\n\r]*)?[\n\r](?:[ \t\n\r\f]+|--[^\n\r]*[\n\r])*")
_ESCAPE = re.compile(r"''|\\(?:([0-7]{1,3})|x([0-9A-Fa-f]{1,2})|u([0-9A-Fa-f]{4})|U([0-9A-Fa-f]{8})|(.))", re.DOTALL)
_STRING_PREFIX = re.compile(r"(?<![\w$\x80-\U0010ffff])(?:[bBxXeE]|[uU]&)\Z")
_ESCAPED_PART = r"'(?>(?:[^'\\]+|''|\\.)*)'?"
_QUOTED_OR_COMMENT = re.compile(
    r"""/\*|--[^\n\r]*|"[^"]*"?|'[^']*'?|(?<![\w$\x80-\U0010ffff])"""
    rf"(?:(?P<escaped>[eE]{_ESCAPED_PART})|(?P<tag>{_DOLLAR_QUOTE.pattern}))",
    re.DOTALL,
)
_NEXT_ESCAPED_PART = re.compile(rf"(?>{CONTINUATION.pattern})({_ESCAPED_PART})", re.DOTALL)
_QUOTE_AFTER_NEWLINE = re.compile(r"[\n\r][ \t\f]*+'")
_COMMENT_MARK = re.compile(r"/\*|\*/")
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
    masked = text
    if "*/*" in text or ("$" in text and not text.isascii()) or ("\\'" in text and _QUOTE_AFTER_NEWLINE.search(text)):
        masked = _without_misread_parts(text)
    if not text.isascii() or _MASKED.search(text):
        masked = _MASKED.sub(lambda match: "_" if match[0] > "\x7f" else "\x7f", masked)
    if _EXPONENT.search(masked):
        masked = _EXPONENT.sub("0f", masked)
    kind = _RawTokenizer
    if "$" in text and _DOLLAR_QUOTE.search(text):
        kind = _RawTokenizerWithDollarQuotes
        masked = _NO_DOLLAR_QUOTE.sub("_", masked)  # sqlglot would search for a tag after a parameter's $
    failure = None
    tokenizer = _IDLE_TOKENIZERS.pop(kind, None) or kind(dialect=Boreal)
    spans, is_whole = _raw_token_spans(tokenizer, masked)
    _IDLE_TOKENIZERS[kind] = tokenizer
    if not is_whole:
        failure = _unterminated(text, spans[-1][1] if spans else 0)
    else:
        # sqlglot silently ends an unterminated comment at the end of the text, so check after the last raw token.
        last = spans[-1][1] if spans else 0
        if text.find("/*", last) >= 0:
            failure = _unterminated_comment(text, last)
    if failure is not None:
        spans = [span for span in spans if span[0] + 1 < (failure.position or 0)]
    return _assemble(text, spans, failure)


def comment_end(text: str, start: int) -> int | None:
    """Return the offset after the block comment that begins at `start`, or None if it is unterminated."""
    depth = 0
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return None


def _without_misread_parts(text: str) -> str:
    """Return a text of the same length in which sqlglot finds the true end of each string and comment.

    It miscounts nested comments at `/*/*` and `*/*`, and knows no escapes on the continuation lines of an E'' string.
    Since it gets `_` for every non-ASCII character, it would also take `$é$` for the tag `$_$`.
    """
    pieces, done, offset = list[str](), 0, 0
    while found := _QUOTED_OR_COMMENT.search(text, offset):
        start, offset = found.span()
        if found[0] == "/*":
            offset = comment_end(text, start) or len(text)
            pieces += text[done:start], " " * (offset - start)
            done = offset
        elif tag := found["tag"]:
            if (end := text.find(tag, offset)) < 0:
                end = len(text)
            pieces += text[done:offset], " " * (end - offset)
            done, offset = end, end + len(tag)
        elif found["escaped"]:
            while part := _NEXT_ESCAPED_PART.match(text, offset):
                pieces += text[done : part.start(1)], part[1].replace("\\\\", "  ").replace("\\'", "  ")
                done = offset = part.end()
    return "".join([*pieces, text[done:]])


def _raw_token_spans(tokenizer: sqlglot_tokens.Tokenizer, text: str) -> tuple[list[tuple[int, int]], bool]:
    """Return the (start, end) offsets of the raw tokens, and whether the whole text was tokenized.

    Tokenizing stops at an unterminated quote or comment.
    """
    spans: list[tuple[int, int]] = []
    start, size = 0, CHUNK_CHARACTERS
    while True:
        is_whole = True
        try:
            pieces = tokenizer.tokenize(text if start == 0 and len(text) <= size else text[start : start + size])
        except TokenError:
            pieces = tokenizer.tokens
            is_whole = False
        if start + size >= len(text):
            if not start:
                return [(piece.start, piece.end + 1) for piece in pieces], is_whole
            spans.extend((start + piece.start, start + piece.end + 1) for piece in pieces)
            return spans, is_whole
        sure = len(pieces) - _CHUNK_OVERLAP_TOKENS
        if sure <= 0:  # the chunk ends inside a long string or comment
            size *= 2
            continue
        spans.extend((start + piece.start, start + piece.end + 1) for piece in pieces[:sure])
        start += pieces[sure].start
        size = CHUNK_CHARACTERS


def _skip_blank(text: str, offset: int) -> int:
    """Return the offset after white space and comments. Raise 42601 for an unterminated comment."""
    size = len(text)
    while offset < size:
        if text[offset] in " \t\n\r\f":
            offset += 1
        elif text.startswith("--", offset):
            while offset < size and text[offset] not in "\n\r":
                offset += 1
        elif text.startswith("/*", offset):
            if (end := comment_end(text, offset)) is None:
                raise error_at("unterminated /* comment", text[offset:], offset)
            offset = end
        else:
            break
    return offset


def _unterminated_comment(text: str, offset: int) -> SqlError | None:
    try:
        _skip_blank(text, offset)
    except SqlError as error:
        return error
    return None


def _unterminated(text: str, offset: int) -> SqlError:
    """Build the error for the unterminated string, identifier or comment that begins after `offset`."""
    comment = _unterminated_comment(text, offset)
    if comment is not None:
        return comment
    start = _skip_blank(text, offset)
    if text[start : start + 2] in ("n'", "N'"):
        start += 1  # the N prefix is a separate NCHAR token
    quote = text[start : start + 1]
    prefix = _STRING_PREFIX.search(text, 0, start)
    if prefix is not None and (quote == "'" or (quote == '"' and prefix[0][-1] == "&")):
        start = prefix.start()  # the prefix was a separate raw token
    near = text[start:]
    if quote == '"':
        kind = "zero-length delimited identifier" if near.startswith('""') else "unterminated quoted identifier"
    elif quote == "$":
        kind = "unterminated dollar-quoted string"
    else:
        kind = {"b": "unterminated bit string literal", "x": "unterminated hexadecimal string literal"}.get(
            near[:1].lower(), "unterminated quoted string"
        )
    return error_at(kind, near, start)


def _assemble(text: str, spans: list[tuple[int, int]], failure: SqlError | None) -> Tokens:
    result = Tokens(text)
    try:
        _add_tokens(text, spans, result)
    except SqlError as error:
        failure = error
    if failure is not None:
        start = (failure.position or len(text)) - 1
        result.failure = failure
        result.add("ERROR", "", start, len(text))
    for _ in range(LOOKAHEAD_MAX):
        result.add("EOF", "", len(text), len(text))
    return result


def _add_tokens(text: str, spans: list[tuple[int, int]], result: Tokens) -> None:
    """Convert the raw tokens at `spans` to PostgreSQL's tokens. The first character of each decides its kind.

    Several raw tokens may form one token. The helpers return the index of the first raw token that they did not use.
    """
    types, values, starts, ends = result.types, result.values, result.starts, result.ends
    count = len(spans)
    index = 0
    while index < count:
        start, end = spans[index]
        first = text[start]
        index += 1
        if first.isalpha() or first == "_" or first > "\x7f":
            # A word that touches a quote may be a prefix, as in E'…' or U&"…". Otherwise only its ASCII letters are
            # folded to lower case.
            if text[end - 1] == "'" or (text[end : end + 1] in "'\"&" and index < count and spans[index][0] == end):
                taken = _prefixed(text, spans, index - 1, result)
                if taken:
                    index = taken
                    continue
            word = text[start:end]
            word = word.lower() if word.isascii() else word.translate(_UPPER_TO_LOWER)
            if word in KEYWORDS:
                types.append(word)
                values.append(word)
            else:
                types.append("IDENT")
                # 15 characters cannot exceed the limit of 63 bytes.
                values.append(word if len(word) < 16 else truncate(word))
            starts.append(start)
            ends.append(end)
        elif first in OPERATOR_CHARACTERS:
            # An operator is the longest run of operator characters. As in scan.l, it may end in + or - only if it has a
            # character that no standard operator has, so that `a*-b` is a product.
            last = index
            while last < count and spans[last][0] == end and text[end] in OPERATOR_CHARACTERS:
                end += 1
                last += 1
            name = text[start:end]
            if len(name) > 1 and name[-1] in "+-" and _KEEPS_TRAILING_SIGN.isdisjoint(name):
                while len(name) > 1 and name[-1] in "+-":
                    name = name[:-1]
            end = start + len(name)
            index += len(name) - 1
            if name == "!=":
                name = "<>"
            types.append(name if name in _OWN_TYPE else "OP")
            values.append(name)
            starts.append(start)
            ends.append(end)
        elif first.isdigit() or (first == "." and end < len(text) and text[end].isdigit() and text[end].isascii()):
            index = _number(text, spans, index - 1, result)
        elif first == "'":
            index, value = _continued(text, spans, index - 1, escapes=False)
            result.add("STRING", value, start, spans[index - 1][1])
        elif first == '"':
            index = _quoted_identifier(text, spans, index - 1, result)
        elif first == "$":
            index = _dollar(text, spans, index - 1, result)
        else:
            # Punctuation is one character, except for `::`, `:=` and `..`.
            if end < len(text) and ((first == ":" and text[end] in ":=") or (first == "." and text[end] == ".")):
                end += 1
                index += 1
            result.add(symbol := text[start:end], symbol, start, end)


def _number(text: str, spans: list[tuple[int, int]], index: int, result: Tokens) -> int:
    start = spans[index][0]
    match = _NUMBER.match(text, start)
    if match is None:  # unreachable: non-ASCII digits, which PostgreSQL treats as letters, are masked as letters
        raise error_at("syntax error", text[start : spans[index][1]], start)
    end = match.end()
    rest = _WORD_CHARACTERS.match(text, end)
    if rest is not None and rest.end() > end:
        _trailing_junk(text, start, end)
    index = _span_after(spans, index, end)
    written = match[0].replace("_", "")
    if written[:1] == "0" and written[1:2] in ("x", "X", "o", "O", "b", "B"):
        if len(written) > DIGITS_MAX:
            raise SqlError("54000", "numeric literal is too long", position=start + 1)
        result.add("INTEGER", str(int(written, 0)), start, end)
    elif written.isdigit():
        result.add("INTEGER", written, start, end)
    else:
        result.add("DECIMAL", written, start, end)
    return index


def _trailing_junk(text: str, start: int, end: int) -> NoReturn:
    """Raise the error for a number directly followed by a word, such as `123abc`, quoting both."""
    rest = _WORD_CHARACTERS.match(text, end)
    stop = end if rest is None else rest.end()
    word = text[end:stop].lower()
    if text[start:end] == "0" and word in ("x", "o", "b", "x_", "o_", "b_"):
        kind = {"x": "hexadecimal", "o": "octal", "b": "binary"}[word[0]]
        raise error_at(f"invalid {kind} integer", text[start:stop], start)
    if word == "e" and text[stop : stop + 1] in ("+", "-"):
        stop += 1  # an exponent without digits
    raise error_at("trailing junk after numeric literal", text[start:stop], start)


def _span_after(spans: list[tuple[int, int]], index: int, end: int) -> int:
    while index < len(spans) and spans[index][0] < end:
        index += 1
    return index


def _continued(text: str, spans: list[tuple[int, int]], index: int, *, escapes: bool) -> tuple[int, str]:
    """Return (next raw token index, value) for the string at `index` and its continuation lines.

    The string may have a one-letter prefix.
    """
    parts = []
    start, end = spans[index]
    while True:
        body = text[text.index("'", start) + 1 : end - 1]
        if escapes:
            parts.append(unescape(body, start))
        else:
            parts.append(body.replace("''", "'") if "''" in body else body)
        index += 1
        if index >= len(spans) or text[spans[index][0]] != "'":
            break
        gap = CONTINUATION.match(text, end)
        if gap is None or gap.end() != spans[index][0]:
            break
        start, end = spans[index]
    return index, "".join(parts)


def _prefixed(text: str, spans: list[tuple[int, int]], index: int, result: Tokens) -> int | None:
    """Add the token for a string with a prefix letter, `U&'...'` or `U&"..."`.

    Return the index of the next raw token, or None if the raw token at `index` is an ordinary word.
    """
    start, end = spans[index]
    prefix = text[start].lower()
    if text[end - 1] == "'":  # e'...' and n'...' are a single raw token
        after, value = _continued(text, spans, index, escapes=prefix == "e")
        if prefix == "n":
            result.add("nchar", "nchar", start, start + 1)
            start += 1
        result.add("STRING", value, start, spans[after - 1][1])
        return after
    if end - start != 1:
        return None
    if prefix in "bx" and text[end] == "'":
        after, value = _continued(text, spans, index + 1, escapes=False)
        if "'" in value:  # a doubled quote, which ends one string and begins another
            second = text.index("''", end) + 1
            raise error_at("syntax error", text[second : spans[after - 1][1]], second)
        result.add("BIT", prefix + value, start, spans[after - 1][1])
        return after
    quoted = index + 2
    if (
        prefix != "u"
        or text[end] != "&"
        or quoted >= len(spans)
        or spans[quoted][0] != end + 1
        or text[end + 1] not in "'\""
    ):
        return None
    if text[end + 1] == "'":
        after, value = _continued(text, spans, quoted, escapes=False)
        kind = "STRING"
    else:
        after, value = quoted + 1, text[spans[quoted][0] + 1 : spans[quoted][1] - 1].replace('""', '"')
        kind = "IDENT"
    stop = spans[after - 1][1]
    escape = "\\"
    if after < len(spans) and text[spans[after][0] : spans[after][1]].lower() == "uescape":
        following = text[spans[after + 1][0] : spans[after + 1][1]] if after + 1 < len(spans) else ""
        if following[:1] != "'":
            where = spans[after + 1][0] if following else len(text)
            raise error_at("UESCAPE must be followed by a simple string literal", following, where)
        if len(following) != 3 or following[1] in "0123456789abcdefABCDEF+'\" \t\n\r\f":
            raise error_at("invalid Unicode escape character", following, spans[after + 1][0])
        escape = following[1]
        stop = spans[after + 1][1]
        after += 2
    value = _unicode_unescape(value, escape, spans[quoted][0] + 1)
    result.add(kind, truncate(value) if kind == "IDENT" else value, start, stop)
    return after


def _quoted_identifier(text: str, spans: list[tuple[int, int]], index: int, result: Tokens) -> int:
    start, end = spans[index]
    name = text[start + 1 : end - 1]
    if not name:
        raise error_at("zero-length delimited identifier", '""', start)
    result.add("IDENT", truncate(name.replace('""', '"')), start, end)
    return index + 1


def _dollar(text: str, spans: list[tuple[int, int]], index: int, result: Tokens) -> int:
    """Add the token for a parameter or dollar-quoted string and return the next raw token index."""
    start, end = spans[index]
    opening = _DOLLAR_QUOTE.match(text, start)
    if opening is not None and opening.end() <= end:
        width = len(opening[0])
        result.add("STRING", text[start + width : end - width], start, end)
        return index + 1
    stop = start + 1
    while stop < len(text) and text[stop] in "0123456789":
        stop += 1
    if stop == start + 1:
        raise error_at("syntax error", "$", start)
    rest = _WORD_CHARACTERS.match(text, stop)
    if rest is not None and rest.end() > stop:
        raise error_at("trailing junk after parameter", text[start : rest.end()], start)
    if stop - start > DIGITS_MAX:
        raise error_at("parameter number too large", text[start:stop], start)
    result.add("PARAMETER", str(int(text[start + 1 : stop])), start, stop)
    return _span_after(spans, index, stop)


def unescape(body: str, start: int) -> str:
    """Decode the body of an E'' string. Octal and hexadecimal byte escapes are interpreted as UTF-8."""
    if "\\" not in body:
        return body.replace("''", "'")

    # The parts are bytes, because several byte escapes can form one character.
    parts: list[bytes] = []
    last = 0
    surrogate = 0  # The first half of a surrogate pair, which the second must follow directly.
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
        elif other is None:  # A doubled quote.
            parts.append(b"'")
        elif other in "uU":  # Too few digits follow.
            raise SqlError(
                "22025",
                "invalid Unicode escape",
                hint="Unicode escapes must be \\uXXXX or \\UXXXXXXXX.",
                position=start + 3 + match.start(),
            )
        else:  # \n and the like. Any other character stands for itself.
            parts.append(_CONTROL_ESCAPES.get(other, other).encode())
    if surrogate:
        raise error_at("invalid Unicode surrogate pair", "'", start + 2 + len(body))

    # Byte escapes can produce invalid UTF-8 or a zero byte, neither of which a text may contain.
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

    # The escape character is followed by four digits, by + and six digits, or by itself. The empty case is an error.
    form = re.compile(re.escape(escape) + r"(?:([0-9A-Fa-f]{4})|\+([0-9A-Fa-f]{6})|(" + re.escape(escape) + r")|)")
    parts: list[str] = []
    last = 0
    surrogate = 0  # The first half of a surrogate pair, which the second must follow directly.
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

        # D800 to DBFF begin a pair, and DC00 to DFFF end one.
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
