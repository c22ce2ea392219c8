"""to_char and to_number for numbers (PostgreSQL manual, 9.8, tables 9.28 and 9.29).

    template ─▶ parse (cached) ─▶ Template: nodes and their summary (digits before and after the point, sign, …)
    number   ─▶ digits rounded to the template's scale and right-aligned ─▶ walk the nodes and write the output

The template's digit positions and the number's digits are aligned at the decimal point, so the writer keeps two
cursors: `place` counts template positions, and `at` is the index of the number's next digit. The sign is written
directly before the number unless the template positions it (S, MI, PL, SG, PR). The symbols are those of the C locale:
"." and ",", and a space for the currency symbol.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from decimal import Decimal
from functools import partial
from math import inf, isinf, isnan

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.large_values import text_cache
from frontend.sql.functions.numeric.numeric_division import EXACT, SIGNIFICANT_DIGITS_MIN

_EXPONENT_MAX = 308  # The largest decimal exponent of double precision.
INTEGER_DIGITS_MAX = 15  # The field width of Roman numerals.


def _conflict(message: str, detail: str | None = None) -> SqlError:
    return SqlError("42601", message, detail=detail)


@dataclass
class Template:
    """A parsed template. Each node is (pattern, literal text), with an empty pattern for literal text."""

    nodes: list[tuple[str, str]] = field(default_factory=list)
    before: int = 0  # Digit positions before the decimal point.
    after: int = 0
    shift: int = 0  # Digit positions after V.
    zero_start: int = -1  # First zero-padded position (0-based), or -1 if there is none.
    zero_end: int = 0
    has_point: bool = False
    fill_mode: bool = False
    blank: bool = False
    brackets: bool = False
    minus: bool = False
    plus: bool = False
    roman: bool = False
    shifted: bool = False
    scientific: bool = False
    sign_anchor: str = ""  # Position of S relative to the digits: "", "before" or "after".
    places_before_sign: int = 0


_KEYWORDS = ("EEEE", "FM", "MI", "PL", "PR", "RN", "SG", "SP", "TH", "B", "C", "D", "G", "L", "S", "V")
_TOKEN = re.compile(
    "(?P<key>"
    + "|".join(f"{word}|{word.lower()}" for word in _KEYWORDS)
    + r'|[,.09])|"(?P<quoted>(?:\\.|[^"\\])*)"?|\\(?P<escaped>")|(?P<other>.)',
    re.DOTALL,
)


@text_cache(512)
def parse_template(text: str) -> Template:
    """Parse a numeric template. Raises 42601 if its patterns conflict."""
    template = Template()
    for token in _TOKEN.finditer(text):
        key = token["key"]
        if key is None:
            if token["quoted"] is not None:
                literal = re.sub(r"\\(.)", r"\1", token["quoted"], flags=re.DOTALL)
            else:
                literal = token["escaped"] or token["other"]
            template.nodes.extend(("", character) for character in literal)
            continue
        if template.scientific:
            raise _conflict('"EEEE" must be the last pattern used')
        _apply(template, key.upper())
        template.nodes.append((key if key in ("rn", "th") else key.upper(), ""))
    if template.sign_anchor == "before" and template.before == template.places_before_sign:
        template.sign_anchor = "after"
    return template


def _apply(template: Template, key: str) -> None:
    """Record one pattern in the template. Raise an error if it conflicts with an earlier one."""
    signed = template.plus or template.minus or template.brackets

    # Digit positions count toward the part that has been reached: before the point, after it, or after V.
    if key == "9":
        if template.brackets:
            raise _conflict('"9" must be ahead of "PR"')
        if template.shifted:
            template.shift += 1
        elif template.has_point:
            template.after += 1
        else:
            template.before += 1
    elif key == "0":
        if template.brackets:
            raise _conflict('"0" must be ahead of "PR"')
        # Leading zeros are shown from the first 0 on.
        if template.zero_start < 0 and not template.has_point:
            template.zero_start = template.before
        if template.has_point:
            template.after += 1
        else:
            template.before += 1
        template.zero_end = template.before + template.after
    elif key in ("D", "."):
        if template.has_point:
            raise _conflict("multiple decimal points")
        if template.shifted:
            raise _conflict('cannot use "V" and decimal point together')
        template.has_point = True
    elif key == "FM":
        template.fill_mode = True
    elif key == "B":
        template.blank = True
    # The sign patterns. S is attached to the digits, MI, PL and SG have fixed places, and PR encloses the number.
    elif key == "S":
        if template.sign_anchor:
            raise _conflict('cannot use "S" twice')
        if signed:
            raise _conflict('cannot use "S" and "PL"/"MI"/"SG"/"PR" together')
        template.sign_anchor = "after" if template.has_point else "before"
        template.places_before_sign = template.before
    elif key in ("MI", "PL", "SG"):
        if template.sign_anchor:
            raise _conflict(f'cannot use "S" and "{key}" together')
        template.minus |= key != "PL"
        template.plus |= key != "MI"
    elif key == "PR":
        if template.sign_anchor or template.plus or template.minus:
            raise _conflict('cannot use "PR" and "S"/"PL"/"MI"/"SG" together')
        template.brackets = True
    elif key == "RN":
        template.roman = True
    # V multiplies by a power of ten instead of placing a point.
    elif key == "V":
        if template.has_point:
            raise _conflict('cannot use "V" and decimal point together')
        template.shifted = True
    elif key == "EEEE":
        if (
            template.blank or template.fill_mode or template.sign_anchor or signed or template.roman or template.shifted
        ):  # fmt: skip
            raise _conflict(
                '"EEEE" is incompatible with other formats',
                '"EEEE" may only be used together with digit and decimal point patterns.',
            )
        template.scientific = True


# ── writing ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def ordinal_suffix(digits: str) -> str:
    """Return the English ordinal suffix (st, nd, rd or th) for a string of digits."""
    if len(digits) > 1 and digits[-2] == "1":
        return "th"
    return {"1": "st", "2": "nd", "3": "rd"}.get(digits[-1], "th")


class _Writer:
    """Writes the digits of one number into the template's digit positions."""

    def __init__(self, template: Template, negative: bool, digits: str, blank_places: int) -> None:
        self.template = template
        self.negative = negative
        self.digits = digits
        self.blank_places = blank_places  # Positions before the number's first digit.
        self.place = 0
        self.at = 0
        self.in_number = False
        self.is_cut = False  # Set when the digits run out, where PostgreSQL's output ends.
        self.out: list[str] = []
        self.brackets = template.brackets and (negative or not template.fill_mode)
        self.sign_written = template.minus or (
            template.fill_mode and not (negative or template.plus or template.sign_anchor)
        )
        self.last_relevant = self._last_relevant()
        self.place_count = template.before + template.after - 1
        if not self.sign_written and blank_places == 0:
            self.place_count += 1

    def _last_relevant(self) -> int | None:
        """Return the index of the last digit shown under FM (the point if no decimals remain), or None."""
        template = self.template
        if not (template.fill_mode and template.has_point):
            return None
        point = self.digits.find(".")
        if point < 0:
            return None
        last = len(self.digits.rstrip("0")) - 1
        if template.zero_end > self.blank_places:
            last = max(last, min(len(self.digits) - 1, template.zero_end - self.blank_places))
        return last

    def _ends_at_point(self) -> bool:
        return self.last_relevant is not None and self.digits[self.last_relevant] == "."

    def _hides_leading_zero(self) -> bool:
        """Check whether a lone 0 before the point is suppressed because the template does not ask for it."""
        return self.template.zero_start < 0 and self.at == 0 and self.digits[:1] == "0" and self.template.after != 0

    def _write_sign(self) -> None:
        template = self.template
        begins = self.place >= self.blank_places or template.zero_start == self.place
        if self.sign_written or not begins:
            return
        if self._hides_leading_zero() and not self._ends_at_point():
            return
        if template.sign_anchor:
            if template.sign_anchor == "before":
                self.out.append("-" if self.negative else "+")
                self.sign_written = True
        elif self.brackets:
            self.out.append("<" if self.negative else " ")
            self.sign_written = True
        else:
            if self.negative:
                self.out.append("-")
            elif not template.fill_mode:
                self.out.append(" ")
            self.sign_written = True

    def digit(self, key: str) -> None:
        """Write one digit position or the decimal point."""
        template = self.template
        self.in_number = False
        self._write_sign()

        # The positions that the number does not fill are blank, or zeros from the template's first 0 on. FM omits
        # blanks.
        zeros = template.zero_start >= 0 and template.zero_start <= self.place
        if self.place < self.blank_places and not zeros:
            if not template.fill_mode:
                self.out.append(" ")
        elif self.place < self.blank_places:
            self.out.append("0")
            self.in_number = True
        else:
            self._number_character(key)
            if self.is_cut:
                return

        # A trailing sign or bracket follows the last position. With FM, that is the last one that is shown.
        end = self.place_count + (1 if self.blank_places else 0) + template.has_point
        if self.last_relevant is not None and self.last_relevant == self.at:
            end = self.place
        if self.place + 1 == end:
            if self.sign_written and self.brackets:
                self.out.append(">" if self.negative else " ")
            elif template.sign_anchor == "after":
                self.out.append("-" if self.negative else "+")
        self.place += 1

    def _number_character(self, key: str) -> None:
        character = self.digits[self.at : self.at + 1]
        if character == ".":
            if not self._ends_at_point() or self.template.fill_mode:
                self.out.append(".")
        elif self.last_relevant is not None and self.at > self.last_relevant and key != "0":
            pass
        elif self._hides_leading_zero():
            if not self.template.fill_mode:
                self.out.append(" ")
            elif self._ends_at_point():
                self.out.append("0")
        else:
            self.out.append(character)
            self.in_number = True
            self.is_cut = not character
        if character:
            self.at += 1

    def write(self) -> str:
        """Return the text for the number, writing each pattern of the template in turn."""
        template = self.template
        for key, literal in template.nodes:
            if self.is_cut:
                break
            if key == "":
                self.out.append(literal)
            elif key in "90.D":
                self.digit(key)
            elif key in ",G":  # A group separator shows only after a digit. Before, it is padding.
                if self.in_number:
                    self.out.append(",")
                elif not template.fill_mode:
                    self.out.append(" ")
            elif key == "L":  # The currency symbol of the C locale is a space.
                self.out.append(" ")
            elif key in ("th", "TH"):  # Only a whole number that is not negative gets an ordinal suffix.
                if not (template.roman or self.digits[:1] == "#" or self.negative or template.has_point):
                    suffix = ordinal_suffix(self.digits)
                    self.out.append(suffix.upper() if key == "TH" else suffix)
            elif key == "MI":  # MI and PL each show one sign. The other is a space, which FM omits.
                if self.negative or not template.fill_mode:
                    self.out.append("-" if self.negative else " ")
            elif key == "PL":
                if not self.negative or not template.fill_mode:
                    self.out.append(" " if self.negative else "+")
            elif key == "SG":
                self.out.append("-" if self.negative else "+")
        return "".join(self.out)


_ROMAN = (
    (1000, "M"), (900, "CM"), (500, "D"), (400, "CD"), (100, "C"), (90, "XC"), (50, "L"), (40, "XL"), (10, "X"),
    (9, "IX"), (5, "V"), (4, "IV"), (1, "I"),
)  # fmt: skip


def roman_numeral(number: int) -> str:
    """Return the Roman numeral for a number from 1 to 3999."""
    result = ""
    for value, letters in _ROMAN:
        result += letters * (number // value)
        number %= value
    return result


def _write_roman(template: Template, number: int | None) -> str:
    text = "#" * INTEGER_DIGITS_MAX if number is None or not 1 <= number <= 3999 else roman_numeral(number)
    result = []
    for key, literal in template.nodes:
        if key == "":
            result.append(literal)
        elif key in ("RN", "rn"):
            shown = text.lower() if key == "rn" else text
            result.append(shown if template.fill_mode else shown.rjust(INTEGER_DIGITS_MAX))
        elif key in ",G" and not template.fill_mode:
            result.append(" ")
    return "".join(result)


def _write_digits(template: Template, negative: bool, digits: str) -> str:
    """Format unsigned `digits`, already rounded to the template's scale. On overflow, all digits become #."""
    whole = digits.partition(".")[0]
    places = template.before + template.shift
    if len(whole) > places:
        digits = "#" * places + ("." + "#" * template.after if template.has_point else "")
        whole = "#" * places
    widened = template
    if template.shift:
        widened = replace(template, before=places)
    return _Writer(widened, negative, digits, places - len(whole)).write()


def _write_scientific(text: str) -> str:
    """Prefix a positive number in exponent form (1.5e+01) with a space for the sign, as PostgreSQL does."""
    return text if text.startswith("-") else " " + text


def _not_a_number_scientific(template: Template) -> str:
    """Return the EEEE output for NaN and infinity: # characters in the shape of a number."""
    return " #." + "#" * (template.after + 4)


def _plain_digits(value: Decimal, decimals: int) -> str:
    rounded = EXACT.quantize(value, Decimal((0, (1,), -decimals)))
    return f"{rounded.copy_abs():f}"


def _format_decimal(value: Decimal, template: Template) -> str:
    if template.roman:
        if not value.is_finite():
            return _write_roman(template, None)
        return _write_roman(template, int(EXACT.to_integral_value(value)))
    if template.scientific:
        if not value.is_finite():
            return _not_a_number_scientific(template)
        return _write_scientific(_exponent_form(value, template.after))
    if not value.is_finite():
        return _write_special(
            template, "NaN" if value.is_nan() else "Infinity", value.is_signed() and value.is_infinite()
        )
    if template.shift:
        value = EXACT.scaleb(value, template.shift)
    digits = _plain_digits(value, template.after)
    return _write_digits(template, value < 0 and any(digit in digits for digit in "123456789"), digits)


def _exponent_form(value: Decimal, decimals: int) -> str:
    if not value:
        return f"{'0.' + '0' * decimals if decimals else '0'}e+00"
    exponent = value.adjusted()
    mantissa = EXACT.quantize(EXACT.scaleb(value, -exponent), Decimal((0, (1,), -decimals)))
    # PostgreSQL does not renormalize after rounding, so a mantissa can be rounded up to 10, as in 10.000e+02.
    return f"{mantissa:f}e{'-' if exponent < 0 else '+'}{abs(exponent):02d}"


def _write_special(template: Template, word: str, negative: bool) -> str:
    """Write NaN or Infinity into the digit positions as if it were the digits of a number."""
    places = template.before + template.shift
    if len(word) > places:
        word = "#" * places + ("." + "#" * template.after if template.has_point else "")
        return _Writer(template, negative, word, 0).write()
    return _Writer(template, negative, word, places - len(word)).write()


@scalar("to_char(numeric,text)", "to_char(int8,text)")
def numeric_to_char(value: Decimal | int, text: str) -> str | None:
    return _format_decimal(Decimal(value), parse_template(text)) if text else ""


@scalar("to_char(int4,text)")
def integer_to_char(value: int, text: str) -> str | None:
    if text and parse_template(text).scientific:  # Goes through double precision, whose rounding affects the output.
        return _format_float(float(value), text, 15)
    return numeric_to_char(value, text)


def _format_float(value: float, text: str, digits_max: int) -> str:
    if not text:
        return ""
    template = parse_template(text)
    if template.roman:
        return _write_roman(template, None if isnan(value) or isinf(value) else round(value))
    if template.scientific:
        if isnan(value) or isinf(value):
            return _not_a_number_scientific(template)
        return _write_scientific(f"{value:.{template.after}e}")
    if template.shift:
        value *= 10.0**template.shift if template.shift <= _EXPONENT_MAX else inf
    if isnan(value):
        word = "NaN"
    else:
        word = "Infinity" if isinf(value) else ""
    whole_digits = len(word or f"{abs(value):.0f}")
    decimals = min(template.after, max(0, digits_max - whole_digits))
    if decimals != template.after:  # Drop digit positions beyond the precision of the type.
        template = replace(template, after=decimals)
    if word:
        return _write_special(template, word, value < 0)
    shown = f"{abs(value):.{decimals}f}"
    return _write_digits(template, f"{value:.{decimals}f}"[0] == "-", shown)


scalar("to_char(float8,text)")(partial(_format_float, digits_max=15))
scalar("to_char(float4,text)")(partial(_format_float, digits_max=6))


# ── reading ─────────────────────────────────────────────────────────────────────────────────────────────────────────


class _Reader:
    """Extracts a number from text using a template. As in PostgreSQL, characters that do not fit are skipped."""

    def __init__(self, template: Template, text: str) -> None:
        self.template = template
        self.text = text
        self.at = 0
        self.sign = ""
        self.whole = ""
        self.decimals = ""
        self.in_decimals = False

    def peek(self) -> str:
        return self.text[self.at : self.at + 1]

    def place(self, key: str) -> None:
        """Read the input for one digit position or the decimal point, with any sign next to it."""
        template = self.template
        if self.peek() == " ":
            self.at += 1
        if self.at >= len(self.text):
            return

        # A sign may precede the first digit, unless the template has S at the end.
        nothing_read = not self.whole and not self.decimals
        if not self.sign and key in "09" and nothing_read and template.sign_anchor != "after":
            if self.peek() == "-" or (template.brackets and self.peek() == "<"):
                self.sign = "-"
                self.at += 1
            elif self.peek() == "+":
                self.sign = "+"
                self.at += 1
        if self.at >= len(self.text):
            return

        # The digit or point itself. Decimals beyond those of the template are dropped.
        is_read = False
        character = self.peek()
        if character.isdigit() and character.isascii():
            if self.in_decimals and len(self.decimals) == template.after:
                return
            if self.in_decimals:
                self.decimals += character
            else:
                self.whole += character
            is_read = True
        elif template.has_point and not self.in_decimals and character == ".":
            self.in_decimals = True
            is_read = True

        # A trailing sign: S expects it directly after a digit. Without S, it may stand where a digit was expected.
        if self.sign or not (self.whole or self.decimals):
            return
        if template.sign_anchor and is_read:
            following = self.text[self.at + 1 : self.at + 2]
            if following and following in "+-":
                self.sign = following
                self.at += 1
        elif not is_read and not template.sign_anchor and character in "+-":
            self.sign = character

    def skip_other(self, count: int) -> None:
        """Skip up to `count` characters that cannot be part of a number."""
        while count and self.at < len(self.text) and self.peek() not in "0123456789.,+-":
            self.at += 1
            count -= 1

    def read(self) -> str:
        for key, _ in self.template.nodes:
            if self.at >= len(self.text):
                break
            if key and key in "90.D":
                self.place(key)
                self.at += 1
            elif key and key in ",G":
                self.at += self.peek() == "," and not (self.template.fill_mode and not self.whole)
            elif key in ("TH", "th") and not self.template.has_point:
                self.skip_other(2)
            elif self.peek() in {"MI": "-", "PL": "+", "SG": "+-"}.get(key, ""):
                self.sign = self.peek()
                self.at += 1
            elif key in ("", "L", "MI", "PL", "SG"):
                self.skip_other(1)
        sign = "-" if self.sign == "-" else ""
        return f"{sign}{self.whole}{'.' + self.decimals if self.in_decimals else ''}"


@scalar("to_number(text,text)")
def to_number(text: str, template_text: str) -> Decimal | None:
    if not template_text:
        return None
    template = parse_template(template_text)
    if template.scientific:
        raise SqlError("0A000", '"EEEE" not supported for input')
    if template.roman:
        raise SqlError("0A000", '"RN" not supported for input')
    digits = _Reader(template, text).read()
    if not any(character.isdigit() for character in digits):
        raise SqlError(
            "22P02", f'invalid input syntax for type numeric: "{digits if len(digits) > 1 else digits or " "}"'
        )
    value = EXACT.create_decimal(digits)
    if template.shift:
        value = EXACT.scaleb(value, -template.shift)
        value = EXACT.quantize(value, Decimal((0, (1,), -(SIGNIFICANT_DIGITS_MIN + template.shift))))
    return value
