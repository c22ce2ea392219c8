"""String functions (PostgreSQL manual, 9.4).

Pattern matching is in `pattern_matching`, to_char templates are in `date_formatting` and `number_formatting`, and bytea
functions are in `binary_strings`.

A text value is a Python str, so positions count characters and no function needs to decode. The database is UTF-8, so
lengths, chr and ascii use Unicode code points. These are the functions for the C collation, in which only ASCII letters
have case; `collated` has those for other collations. Result sizes are limited as in PostgreSQL: a result above 1 GiB
raises 54000 before any memory is allocated.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from functools import partial
from typing import Any, AnyStr

from frontend.builtin.keywords import quote_identifier, quote_literal
from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import TEXT_BYTES_MAX, VALUE_BYTES_MAX, call_costly, check_value_size, joined
from frontend.sql.functions.text_output import cast_to_text, output_function, output_text, types_for
from frontend.types.arrays import flatten
from frontend.types.casts import element_type
from frontend.types.character_types import ASCII
from frontend.types.integers import parse_integer, saturating_int
from storage.encoding.ascii_case import lower_ascii, upper_ascii

# ── concatenation ───────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("textcat(text,text)")
def textcat(left: str, right: str) -> str:
    if len(left) + len(right) > VALUE_BYTES_MAX:  # A recursive query can double a text with every row.
        check_value_size(octet_length(left) + octet_length(right))
    return left + right


@scalar("anytextcat(anynonarray,text)", context=True, typed=True)
def anytextcat(context: Context, left: Any, right: str, *, argument_types: tuple[int, ...]) -> str:
    return textcat(cast_to_text(left, argument_types[0], context), right)


@scalar("textanycat(text,anynonarray)", context=True, typed=True)
def textanycat(context: Context, left: str, right: Any, *, argument_types: tuple[int, ...]) -> str:
    return textcat(left, cast_to_text(right, argument_types[1], context))


@scalar("concat(any)", context=True, typed=True)
def concat(context: Context, *arguments: Any, argument_types: tuple[int, ...]) -> str:
    return "".join(
        output_text(value, oid, context)
        for value, oid in zip(arguments, types_for(arguments, argument_types), strict=False)
        if value is not None
    )


@scalar("concat_ws(text,any)", context=True, typed=True)
def concat_ws(context: Context, separator: str | None, *arguments: Any, argument_types: tuple[int, ...]) -> str | None:
    if separator is None:
        return None
    types = types_for(arguments, argument_types[1:])
    given = zip(arguments, types, strict=False)
    return joined(separator, [output_text(value, oid, context) for value, oid in given if value is not None])


# ── measures ────────────────────────────────────────────────────────────────────────────────────────────────────────


scalar("length(text)", "char_length(text)", "character_length(text)", "textlen(text)", inline="len({0})")(len)
scalar("length(bytea)", "octet_length(bytea)", "length(bit)", "bit_length(bit)", inline="len({0})")(len)


@scalar("length(bpchar)", "char_length(bpchar)", "character_length(bpchar)")
def bpchar_length(text: str) -> int:
    return len(text.rstrip(" "))


@scalar("octet_length(text)", "octet_length(bpchar)")
def octet_length(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode())


@scalar("bit_length(text)")
def bit_length(text: str) -> int:
    return 8 * octet_length(text)


# ── case ────────────────────────────────────────────────────────────────────────────────────────────────────────────

scalar("lower(text)", "casefold(text)")(lower_ascii)
scalar("upper(text)")(upper_ascii)
scalar("initcap(text)")(ASCII.initcap)


# ── parts ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("substr(text,int4,int4)", "substr(bytea,int4,int4)")
@scalar("substring(text,int4,int4)", "substring(bytea,int4,int4)", "substring(bit,int4,int4)")
def substring[AnyStr: (bytes, str)](text: AnyStr, start: int, count: int) -> AnyStr:
    if count < 0:
        raise SqlError("22011", "negative substring length not allowed")
    return text[max(start - 1, 0) : max(start - 1 + count, 0)]


@scalar("substr(text,int4)", "substr(bytea,int4)")
@scalar("substring(text,int4)", "substring(bytea,int4)", "substring(bit,int4)")
def substring_from[AnyStr: (bytes, str)](text: AnyStr, start: int) -> AnyStr:
    return text[max(start - 1, 0) :]


@scalar("left(text,int4)")
def left(text: str, count: int) -> str:
    return text[:count]


@scalar("right(text,int4)")
def right(text: str, count: int) -> str:
    return text[-count:] if count else ""


@scalar(*[f"overlay({kind},{kind},int4{count})" for kind in ("text", "bytea", "bit") for count in ("", ",int4")])
def overlay[AnyStr: (bytes, str)](whole: AnyStr, replacement: AnyStr, start: int, count: int | None = None) -> AnyStr:
    """Implement SQL's overlay for text, bytea and bit: replace `count` units from the 1-based `start`."""
    count = len(replacement) if count is None else count
    if start <= 0:
        raise SqlError("22011", "negative substring length not allowed")
    if start + count > 2**31 - 1:
        raise SqlError("22003", "integer out of range")
    return whole[: start - 1] + replacement + whole[max(start + count - 1, 0) :]


@scalar("strpos(text,text)", "position(text,text)", "position(bytea,bytea)")
def strpos[AnyStr: (bytes, str)](text: AnyStr, part: AnyStr) -> int:
    return text.find(part) + 1


@scalar("starts_with(text,text)")
def starts_with(text: str, prefix: str) -> bool:
    return text.startswith(prefix)


@scalar("split_part(text,text,int4)")
def split_part(text: str, delimiter: str, number: int) -> str:
    if number == 0:
        raise SqlError("22023", "field position must not be zero")
    if not text:
        return ""
    parts = text.split(delimiter) if delimiter else [text]
    place = number - 1 if number > 0 else len(parts) + number
    return parts[place] if 0 <= place < len(parts) else ""


# ── changes ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("btrim(text,text)", "btrim(bytea,bytea)")
def btrim[AnyStr: (bytes, str)](text: AnyStr, characters: AnyStr) -> AnyStr:
    return text.strip(characters) if characters else text


@scalar("ltrim(text,text)", "ltrim(bytea,bytea)")
def ltrim[AnyStr: (bytes, str)](text: AnyStr, characters: AnyStr) -> AnyStr:
    return text.lstrip(characters) if characters else text


@scalar("rtrim(text,text)", "rtrim(bytea,bytea)")
def rtrim[AnyStr: (bytes, str)](text: AnyStr, characters: AnyStr) -> AnyStr:
    return text.rstrip(characters) if characters else text


@scalar("btrim(text)")
def btrim_spaces(text: str) -> str:
    return text.strip(" ")


@scalar("ltrim(text)")
def ltrim_spaces(text: str) -> str:
    return text.lstrip(" ")


@scalar("rtrim(text)")
def rtrim_spaces(text: str) -> str:
    return text.rstrip(" ")


def _too_long() -> SqlError:
    return SqlError("54000", "requested length too large")


def _pad(is_left: bool, text: str, width: int, fill: str = " ") -> str:
    if 4 * width > TEXT_BYTES_MAX:  # A character takes up to four bytes.
        raise _too_long()
    missing = width - len(text)
    if missing <= 0 or not fill:
        return text[: max(width, 0)]
    check_value_size(missing)
    padding = (fill * (missing // len(fill) + 1))[:missing]
    return padding + text if is_left else text + padding


scalar("lpad(text,int4)", "lpad(text,int4,text)")(partial(_pad, True))
scalar("rpad(text,int4)", "rpad(text,int4,text)")(partial(_pad, False))


@scalar("repeat(text,int4)")
def repeat(text: str, count: int) -> str:
    size_bytes = octet_length(text) * count
    if size_bytes > TEXT_BYTES_MAX - 4:
        raise _too_long()
    check_value_size(size_bytes)
    return text * count


@scalar("reverse(text)", "reverse(bytea)")
def reverse[AnyStr: (bytes, str)](text: AnyStr) -> AnyStr:
    return text[::-1]


@scalar("replace(text,text,text)")
def replace(text: str, old: str, new: str) -> str:
    if not old:
        return text
    growth = len(new) - len(old)
    # Count the occurrences only if the result could exceed the limit.
    if growth > 0 and len(text) * len(new) > VALUE_BYTES_MAX:
        check_value_size(len(text) + growth * text.count(old))
    return text.replace(old, new)


@scalar("translate(text,text,text)")
def translate(text: str, characters: str, replacements: str) -> str:
    table: dict[int, str | None] = {}
    for place, character in enumerate(characters):
        if ord(character) not in table:
            table[ord(character)] = replacements[place] if place < len(replacements) else None
    return text.translate(table)


# ── characters and numbers ──────────────────────────────────────────────────────────────────────────────────────────


@scalar("ascii(text)")
def ascii_code(text: str) -> int:
    return ord(text[0]) if text else 0


@scalar("chr(int4)")
def chr_of(code: int) -> str:
    if code < 0:
        raise SqlError("22023", "character number must be positive")
    if code == 0:
        raise SqlError("54000", "null character not permitted")
    if code > 0x10FFFF:
        raise SqlError("54000", f"requested character too large for encoding: {code}")
    if 0xD800 <= code <= 0xDFFF:
        raise SqlError("54000", f"requested character not valid for encoding: {code}")
    return chr(code)


def _unsigned_digits(base: str, modulus: int, number: int) -> str:
    return format(number % modulus, base)


for _name, _base in (("to_hex", "x"), ("to_oct", "o"), ("to_bin", "b")):
    scalar(f"{_name}(int4)")(partial(_unsigned_digits, _base, 2**32))
    scalar(f"{_name}(int8)")(partial(_unsigned_digits, _base, 2**64))


# ── arrays of strings ───────────────────────────────────────────────────────────────────────────────────────────────


@scalar("string_to_array(text,text)", "string_to_array(text,text,text)")
def string_to_array(text: str | None, delimiter: str | None, null_text: str | None = None) -> list[str | None] | None:
    """Split `text` at `delimiter`, replacing fields that equal `null_text` with NULL.

    A NULL delimiter splits the text into characters, and an empty delimiter does not split it.
    """
    if text is None:
        return None
    if not text:
        return []
    fields: list[str]
    if delimiter is None:
        fields = list(text)
    else:
        fields = text.split(delimiter) if delimiter else [text]
    if null_text is None:
        return list(fields)
    return [None if field == null_text else field for field in fields]


@set_returning("string_to_table(text,text)", "string_to_table(text,text,text)")
def string_to_table(text: str | None, delimiter: str | None, null_text: str | None = None) -> Iterable[str | None]:
    return string_to_array(text, delimiter, null_text) or ()


@scalar("array_to_string(anyarray,text)", "array_to_string(anyarray,text,text)", context=True, typed=True)
def array_to_string(
    context: Context,
    array: list[Any] | None,
    delimiter: str | None,
    null_text: str | None = None,
    *,
    argument_types: tuple[int, ...],
) -> str | None:
    """Join the elements with `delimiter`. NULL elements are replaced by `null_text`, or omitted if it is None."""
    if array is None or delimiter is None:
        return None
    output = output_function(element_type(argument_types[0]), context)
    texts = (null_text if element is None else output(element) for element in flatten(array))
    return joined(delimiter, [text for text in texts if text is not None])


# ── quoting ─────────────────────────────────────────────────────────────────────────────────────────────────────────

scalar("quote_ident(text)")(quote_identifier)
scalar("quote_literal(text)")(quote_literal)


@scalar("quote_literal(anyelement)", context=True, typed=True)
def quote_any_literal(context: Context, value: Any, *, argument_types: tuple[int, ...]) -> str:
    return quote_literal(cast_to_text(value, argument_types[0], context))


@scalar("quote_nullable(text)")
def quote_nullable(text: str | None) -> str:
    return "NULL" if text is None else quote_literal(text)


@scalar("quote_nullable(anyelement)", context=True, typed=True)
def quote_any_nullable(context: Context, value: Any, *, argument_types: tuple[int, ...]) -> str:
    return "NULL" if value is None else quote_literal(cast_to_text(value, argument_types[0], context))


_QUOTED_IDENTIFIER = re.compile(r'"((?>[^"]++|"")*+)"')
_PLAIN_IDENTIFIER = re.compile(r"[a-zA-Z_\u0080-\U0010ffff][a-zA-Z0-9_$\u0080-\U0010ffff]*")


@scalar("parse_ident(text,bool)")
def parse_ident(text: str, strict: bool) -> list[str]:
    """Split a qualified name into its identifiers, removing quotes and lower-casing unquoted ones."""

    def invalid(detail: str | None = None) -> SqlError:
        return SqlError("22023", f'string is not a valid identifier: "{text}"', detail=detail)

    parts: list[str] = []
    place, size = 0, len(text)

    def skip_space(place: int) -> int:
        while place < size and text[place] in " \t\n\r\f\v":
            place += 1
        return place

    place = skip_space(place)
    while True:
        # Each round reads one identifier. A quoted one keeps its case, and `""` in it is a quote.
        if place < size and text[place] == '"':
            if (quoted := _QUOTED_IDENTIFIER.match(text, place)) is None:
                raise invalid("String has unclosed double quotes.")
            if not quoted[1]:
                raise invalid("Quoted identifier must not be empty.")
            parts.append(quoted[1].replace('""', '"'))
            place = quoted.end()
        elif plain := _PLAIN_IDENTIFIER.match(text, place):
            parts.append(lower_ascii(plain[0]))
            place = plain.end()
        elif place < size and text[place] == ".":
            raise invalid('No valid identifier before ".".')
        else:
            raise invalid('No valid identifier after ".".' if parts else None)

        # A dot continues the name. Other text, such as an argument list, is an error only in strict mode.
        place = skip_space(place)
        if place < size and text[place] == ".":
            place = skip_space(place + 1)
        elif strict and place < size:
            raise invalid()
        else:
            return parts


# ── format ──────────────────────────────────────────────────────────────────────────────────────────────────────────

_SPECIFIER = re.compile(r"(?:(\d+)\$)?(-+)?(?:(\d+)|(\*)(?:(\d+)\$)?)?(.)?", re.DOTALL | re.ASCII)


def _integer_argument(value: Any, oid: int, context: Context) -> int:
    if value is None:
        return 0
    return parse_integer(output_text(value, oid, context), "integer", -(2**31), 2**31 - 1)


@scalar("format(text)", "format(text,any)", context=True, typed=True)
def format_text(context: Context, template: str | None, *arguments: Any, argument_types: tuple[int, ...]) -> str | None:
    """Implement format(): %s, %I and %L with optional positions and widths, and %% for a percent sign."""
    if template is None:
        return None
    types = types_for(arguments, argument_types[1:])
    result: list[str] = []
    place = 0
    next_argument = 1

    def take(number: int) -> tuple[Any, int]:
        if number > len(arguments):
            raise SqlError("22023", "too few arguments for format()")
        return arguments[number - 1], types[number - 1]

    def numbered(digits: str) -> int:
        number = saturating_int(digits)
        if number > 2**31 - 1:
            raise SqlError("22003", "number is out of range")
        return number

    def positioned(digits: str) -> int:
        number = numbered(digits)
        if number == 0:
            raise SqlError("22023", "format specifies argument 0, but arguments are numbered from 1")
        return number

    while True:
        # Copy the text up to the next specifier.
        percent = template.find("%", place)
        if percent < 0:
            result.append(template[place:])
            return joined("", result)
        result.append(template[place:percent])
        place = percent + 1
        if template[place : place + 1] == "%":
            result.append("%")
            place += 1
            continue

        # A specifier is `%[position$][-][width]type`. The width may be `*` or `*n$`, which takes it from an argument.
        found = _SPECIFIER.match(template, place)
        assert found is not None
        position, minus, width_digits, star, star_position, conversion = found.groups()
        number = positioned(position) if position is not None else 0
        width = 0
        align_left = minus is not None
        if width_digits is not None:
            width = numbered(width_digits)
        elif star is not None:
            if star_position is not None:
                next_argument = positioned(star_position)
            value, oid = take(next_argument)
            next_argument += 1
            width = _integer_argument(value, oid, context)
            if width < 0:  # A negative width means the same as the flag `-`.
                align_left = True
                width = -width

        if conversion is None:
            raise SqlError("22023", "unterminated format() type specifier", hint='For a single "%" use "%%".')
        if conversion not in "sIL":
            raise SqlError(
                "22023",
                f'unrecognized format() type specifier "{conversion}"',
                hint='For a single "%" use "%%".',
            )

        # Without a position, the argument is the one after the last that was used, for a value or for a width.
        if number == 0:
            number = next_argument
        value, oid = take(number)
        next_argument = number + 1

        if value is None:
            if conversion == "I":
                raise SqlError("22004", "null values cannot be formatted as an SQL identifier")
            text = "NULL" if conversion == "L" else ""
        else:
            text = output_text(value, oid, context)
            if conversion == "I":
                text = quote_identifier(text)
            elif conversion == "L":
                text = quote_literal(text)
        check_value_size(width)
        result.append(text.ljust(width) if align_left else text.rjust(width))
        place = found.end()


# ── Unicode ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _normalization_form(form: str) -> Any:
    name = lower_ascii(form)
    if name not in ("nfc", "nfd", "nfkc", "nfkd"):
        raise SqlError("22023", f"invalid normalization form: {form}")
    return name.upper()


def _reordering_cost(text: str) -> int:
    """Return the cost of sorting the runs of combining marks in a text, which takes quadratic time."""
    return 0 if text.isascii() else sum([len(run) ** 2 for run in re.findall(r"[^\0-\u02ff]{64,}", text)]) // 16


@scalar("normalize(text,text)")
def normalize(text: str, form: str) -> str:
    return call_costly(_reordering_cost(text), unicodedata.normalize, _normalization_form(form), text)


@scalar("is_normalized(text,text)")
def is_normalized(text: str, form: str) -> bool:
    return call_costly(_reordering_cost(text), unicodedata.is_normalized, _normalization_form(form), text)


_UNICODE_ESCAPE = re.compile(r"\\(?:(\\)|u?([0-9a-fA-F]{4})|\+([0-9a-fA-F]{6})|U([0-9a-fA-F]{8})|)")


@scalar("unistr(text)")
def unistr(text: str) -> str:
    """Decode the Unicode escapes \\XXXX, \\uXXXX, \\+XXXXXX and \\UXXXXXXXX, combining surrogate pairs."""
    result: list[str] = []
    high: int | None = None  # The first half of a surrogate pair. The very next thing must be the second half.
    place = 0

    def bad_pair() -> SqlError:
        return SqlError("42601", "invalid Unicode surrogate pair")

    while place < len(text):
        if text[place] != "\\":  # Plain text, up to the next backslash.
            if high is not None:
                raise bad_pair()
            end = text.find("\\", place)
            end = len(text) if end < 0 else end
            result.append(text[place:end])
            place = end
            continue

        found = _UNICODE_ESCAPE.match(text, place)
        assert found is not None
        if found.end() == place + 1:
            raise SqlError(
                "42601",
                "invalid Unicode escape",
                hint="Unicode escapes must be \\XXXX, \\+XXXXXX, \\uXXXX, or \\UXXXXXXXX.",
            )
        place = found.end()
        if found[1]:  # A doubled backslash.
            if high is not None:
                raise bad_pair()
            result.append("\\")
            continue

        # A code point is a character by itself, or half of a pair: D800 to DBFF the first, DC00 to DFFF the second.
        code = int(found[2] or found[3] or found[4], 16)
        if code == 0 or code > 0x10FFFF:
            raise SqlError("22023", f"invalid Unicode code point: {code:04X}")
        if high is not None:
            if not 0xDC00 <= code <= 0xDFFF:
                raise bad_pair()
            result.append(chr(0x10000 + ((high - 0xD800) << 10) + (code - 0xDC00)))
            high = None
        elif 0xD800 <= code <= 0xDBFF:
            high = code
        elif 0xDC00 <= code <= 0xDFFF:
            raise bad_pair()
        else:
            result.append(chr(code))
    if high is not None:
        raise bad_pair()
    return "".join(result)
