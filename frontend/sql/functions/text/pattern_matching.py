r"""LIKE, SIMILAR TO and the regular expression functions (PostgreSQL manual, 9.7).

Where possible, a LIKE pattern is compiled to a plain Python test (equality, startswith, endswith, in). Otherwise it is
split at each `%` into segments that are searched for in order, which needs no backtracking. Compiled patterns are kept
in bounded caches, so patterns that vary by row do not leak memory. For a constant pattern, `precompile` in the registry
hands the matcher to the plan compiler: `text LIKE 'abc%'` becomes one `str.startswith` per row (0.1 µs instead of 0.3
µs).

Under the C collation, only ASCII letters have case. For other collations, `collated.py` passes the keyword arguments
`lower` and `base`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.large_values import joined, text_cache
from frontend.types.regex_engine import Expression, Match
from frontend.types.regular_expressions import DEFAULT_FLAGS, Flags, apply_options, compile_expression
from storage.encoding.ascii_case import lower_ascii

Matcher = Callable[[str], bool]
Case = Callable[[str], str]

_IGNORE_CASE = Flags(ignore_case=True)


# ── LIKE ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _split_like_pattern(pattern: str) -> tuple[list[list[str | None]], bool]:
    """Split a LIKE pattern at each `%` and return (segments, whether it ends with an unfinished escape).

    Each segment is a list of characters, with None for `_`.
    """
    segments: list[list[str | None]] = [[]]
    characters = iter(pattern)
    for character in characters:
        if character == "\\":
            escaped = next(characters, None)
            if escaped is None:
                return segments, True
            segments[-1].append(escaped)
        elif character == "%":
            segments.append([])
        elif character == "_":
            segments[-1].append(None)
        else:
            segments[-1].append(character)
    return segments, False


def _finder(segment: list[str | None]) -> Callable[[str, int, int], int]:
    """Build `find(text, start, end)`, which returns the offset of the segment in `text`, or -1."""
    if None not in segment:
        literal = "".join(character for character in segment if character is not None)
        return lambda text, start, end: text.find(literal, start, end)
    compiled = re.compile(
        "".join("." if character is None else re.escape(character) for character in segment), re.DOTALL
    )

    def find(text: str, start: int, end: int) -> int:
        found = compiled.search(text, start, end)
        return -1 if found is None else found.start()

    return find


def _wildcard_matcher(segments: list[list[str | None]]) -> Matcher:
    """Build a matcher for two or more segments, with the first anchored at the start and the last at the end."""
    head, *middle, tail = [(_finder(segment), len(segment)) for segment in segments]
    middle = [(find, length) for find, length in middle if length]
    shortest = head[1] + tail[1]

    def match(text: str) -> bool:
        length = len(text)
        if length < shortest:
            return False
        find, start = head
        if find(text, 0, start) != 0:
            return False
        end = length - tail[1]
        if tail[0](text, end, length) != end:
            return False
        for find, size in middle:
            place = find(text, start, end)
            if place < 0:
                return False
            start = place + size
        return True

    return match


def _literal(segment: list[str | None]) -> str | None:
    return None if None in segment else "".join(character for character in segment if character is not None)


@text_cache(4096)
def like_matcher(pattern: str) -> Matcher:
    """Build a function that evaluates `text LIKE pattern`, with backslash as the escape character.

    As in PostgreSQL, a pattern that ends with the escape character raises 22025 only when a text matches up to that
    point.
    """
    segments, broken = _split_like_pattern(pattern)
    if broken:
        segments[-1].append(None)  # The error is raised only if the text continues past this point.
        reaches = _wildcard_matcher([*segments, []])

        def refuse(text: str) -> bool:
            if reaches(text):
                raise SqlError("22025", "LIKE pattern must not end with escape character")
            return False

        return refuse
    literals = [_literal(segment) for segment in segments]
    match literals:
        case [str(whole)]:
            return whole.__eq__
        case [str(head), ""]:
            return lambda text: text.startswith(head)
        case ["", str(tail)]:
            return lambda text: text.endswith(tail)
        case ["", str(inside), ""]:
            return lambda text: inside in text
        case [_]:
            length, find = len(segments[0]), _finder(segments[0])
            return lambda text: len(text) == length and find(text, 0, length) == 0
    return _wildcard_matcher(segments)


@text_cache(1024)
def ilike_matcher(pattern: str, lower: Case = lower_ascii) -> Matcher:
    """Build a function that evaluates `text ILIKE pattern`."""
    match = like_matcher(lower(pattern))
    return lambda text: match(lower(text))


def _negated(matcher: Callable[..., Matcher]) -> Callable[..., Matcher]:
    def negate(pattern: str, **keywords: object) -> Matcher:
        match = matcher(pattern, **keywords)
        return lambda text: not match(text)

    return negate


@scalar(
    "like(text,text)", "like(name,text)", "textlike(text,text)", "namelike(name,text)", "bpcharlike(bpchar,text)",
    precompile=like_matcher,
)  # fmt: skip
def like(text: str, pattern: str) -> bool:
    return like_matcher(pattern)(text)


@scalar(
    "notlike(text,text)", "notlike(name,text)", "textnlike(text,text)", "namenlike(name,text)",
    "bpcharnlike(bpchar,text)", precompile=_negated(like_matcher),
)  # fmt: skip
def not_like(text: str, pattern: str) -> bool:
    return not like_matcher(pattern)(text)


@scalar("texticlike(text,text)", "nameiclike(name,text)", "bpchariclike(bpchar,text)", precompile=ilike_matcher)
def ilike(text: str, pattern: str, *, lower: Case = lower_ascii) -> bool:
    return ilike_matcher(pattern, lower)(text)


@scalar(
    "texticnlike(text,text)", "nameicnlike(name,text)", "bpcharicnlike(bpchar,text)", precompile=_negated(ilike_matcher)
)
def not_ilike(text: str, pattern: str, *, lower: Case = lower_ascii) -> bool:
    return not ilike_matcher(pattern, lower)(text)


@scalar("like(bytea,bytea)", "bytealike(bytea,bytea)")
def bytea_like(data: bytes, pattern: bytes) -> bool:
    return like_matcher(pattern.decode("latin-1"))(data.decode("latin-1"))


@scalar("notlike(bytea,bytea)", "byteanlike(bytea,bytea)")
def bytea_not_like(data: bytes, pattern: bytes) -> bool:
    return not bytea_like(data, pattern)


def _invalid_escape() -> SqlError:
    return SqlError("22025", "invalid escape string", hint="Escape string must be empty or one character.")


@scalar("like_escape(text,text)")
def like_escape(pattern: str, escape: str) -> str:
    """Rewrite a LIKE pattern so that it uses backslash instead of `escape` as its escape character."""
    if len(escape) > 1:
        raise _invalid_escape()
    if not escape:
        return pattern.replace("\\", "\\\\")
    if escape == "\\":
        return pattern
    result = []
    after_escape = False
    for character in pattern:
        if character == escape and not after_escape:
            result.append("\\")
            after_escape = True
        elif character == "\\":
            result.append("\\" if after_escape else "\\\\")
            after_escape = False
        else:
            result.append(character)
            after_escape = False
    return "".join(result)


@scalar("like_escape(bytea,bytea)")
def bytea_like_escape(pattern: bytes, escape: bytes) -> bytes:
    return like_escape(pattern.decode("latin-1"), escape.decode("latin-1")).encode("latin-1")


# ── SIMILAR TO ──────────────────────────────────────────────────────────────────────────────────────────────────────

_SEPARATORS = ("){1,1}?(", "){1,1}(?:")


@scalar("similar_to_escape(text)", "similar_to_escape(text,text)")
def _similar_expression(pattern: str, escape: str = "\\") -> str:
    """Translate a SIMILAR TO pattern into an advanced regular expression (ARE)."""
    if len(escape) > 1:
        raise _invalid_escape()

    # The pattern must match the whole string. Only the part between two escaped double quotes may be a capturing group,
    # because substring() returns the first group. So the pattern's own parentheses do not capture.
    result = ["^(?:"]
    after_escape = in_class = False
    separators = 0
    for character in pattern:
        if after_escape:
            after_escape = False
            if character == '"' and not in_class:
                if separators == 2:
                    raise SqlError(
                        "2200C",
                        "SQL regular expression may not contain more than two escape-double-quote separators",
                    )
                result.append(_SEPARATORS[separators])
                separators += 1
            else:
                result.append("\\" + character)
        elif character == escape:
            after_escape = True
        elif in_class:  # In brackets, only a backslash needs escaping.
            result.append("\\\\" if character == "\\" else character)
            in_class = character != "]"
        elif character == "[":
            result.append(character)
            in_class = True
        elif character in "\\.^$":  # These are special in a regular expression, but not in SIMILAR TO.
            result.append("\\" + character)
        else:
            result.append({"%": ".*", "_": ".", "(": "(?:"}.get(character, character))
    result.append(")$")
    return "".join(result)


@scalar("similar_escape(text,text)")
def similar_escape(pattern: str | None, escape: str | None) -> str | None:
    if pattern is None:
        return None
    return _similar_expression(pattern, "\\" if escape is None else escape)


@scalar("substring(text,text,text)")
def substring_similar(text: str, pattern: str, escape: str, *, base: Flags = DEFAULT_FLAGS) -> str | None:
    """Implement SUBSTRING(text SIMILAR pattern ESCAPE escape).

    Returns the text matched between the separators. The part before the first separator matches as little as possible.
    """
    return regexp_substring(text, _similar_expression(pattern, escape), base=base)


# ── regular expressions ─────────────────────────────────────────────────────────────────────────────────────────────


def _register_match_operators(infix: str, flags: Flags) -> None:
    """Register ~ and !~, or their variants that ignore case, for each string type."""

    def matcher(pattern: str, base: Flags = flags) -> Matcher:
        return compile_expression(pattern, base).matches

    def matches(text: str, pattern: str, *, base: Flags = flags) -> bool:
        return compile_expression(pattern, base).matches(text)

    def differs(text: str, pattern: str, *, base: Flags = flags) -> bool:
        return not compile_expression(pattern, base).matches(text)

    for kind in ("text", "name", "bpchar"):
        scalar(f"{kind}{infix}regexeq({kind},text)", precompile=matcher)(matches)
        scalar(f"{kind}{infix}regexne({kind},text)", precompile=_negated(matcher))(differs)


_register_match_operators("", DEFAULT_FLAGS)
_register_match_operators("ic", _IGNORE_CASE)


def _options(base: Flags, letters: str, function: str, hint: str | None = None) -> Flags:
    """Parse the flags of a function that does not accept "g". Raises 22023 if "g" is given."""
    flags = apply_options(base, letters.replace("g", ""))
    if "g" in letters:
        raise SqlError("22023", f'{function}() does not support the "global" option', hint=hint)
    return flags


def _positive(name: str, value: int) -> None:
    if value <= 0:
        raise _bad_parameter(name, value)


def _bad_parameter(name: str, value: int) -> SqlError:
    return SqlError("22023", f'invalid value for parameter "{name}": {value}')


@scalar("substring(text,text)")
def regexp_substring(text: str, pattern: str, *, base: Flags = DEFAULT_FLAGS) -> str | None:
    """Return the first match, or its first group if the pattern has groups. Return None if nothing matches."""
    expression = compile_expression(pattern, base)
    found = expression.search(text)
    if found is None:
        return None
    whole = found[1 if expression.groups else 0]
    return None if whole is None else str(whole)


_REPLACEMENT = re.compile(r"\\([1-9&\\])")


def _replacer(replacement: str, groups: int) -> Callable[[Match], str]:
    if "\\" not in replacement:
        return lambda found: replacement
    pieces = _REPLACEMENT.split(replacement)

    def expand(found: Match) -> str:
        result = [pieces[0]]
        for place in range(1, len(pieces), 2):
            reference = pieces[place]
            if reference == "\\":
                result.append("\\")
            elif reference == "&":
                result.append(found[0])
            elif int(reference) <= groups:
                result.append(found[int(reference)] or "")
            result.append(pieces[place + 1])
        return "".join(result)

    return expand


def _replace(text: str, expression: Expression, replacement: str, start: int, occurrence: int) -> str:
    """Replace match number `occurrence`, or all matches if it is 0, searching from the 1-based `start`."""
    expand = _replacer(replacement, expression.groups)
    result = []
    copied = 0
    for number, found in enumerate(expression.find_all(text, start - 1), 1):
        if occurrence in (0, number):
            result += [text[copied : found.start()], expand(found)]
            copied = found.end()
            if occurrence:
                break
    if not result:
        return text
    result.append(text[copied:])
    return joined("", result)


@scalar("regexp_replace(text,text,text)")
def regexp_replace(text: str, pattern: str, replacement: str, *, base: Flags = DEFAULT_FLAGS) -> str:
    return _replace(text, compile_expression(pattern, base), replacement, 1, 1)


@scalar("regexp_replace(text,text,text,text)")
def regexp_replace_flags(text: str, pattern: str, replacement: str, flags: str, *, base: Flags = DEFAULT_FLAGS) -> str:
    if flags[:1].isdigit():
        raise SqlError(
            "22023",
            f'invalid regular expression option: "{flags[0]}"',
            hint="If you meant to use regexp_replace() with a start parameter, cast the fourth argument to integer "
            "explicitly.",
        )
    options = apply_options(base, flags.replace("g", ""))
    return _replace(text, compile_expression(pattern, options), replacement, 1, 0 if "g" in flags else 1)


@scalar(
    "regexp_replace(text,text,text,int4,int4,text)",
    "regexp_replace(text,text,text,int4)",
    "regexp_replace(text,text,text,int4,int4)",
)
def regexp_replace_extended(
    text: str,
    pattern: str,
    replacement: str,
    start: int,
    occurrence: int = 1,
    flags: str = "",
    *,
    base: Flags = DEFAULT_FLAGS,
) -> str:
    _positive("start", start)
    if occurrence < 0:
        raise _bad_parameter("n", occurrence)
    options = apply_options(base, flags.replace("g", ""))
    return _replace(text, compile_expression(pattern, options), replacement, start, occurrence)


def _captures(found: Match) -> list[str | None]:
    return list(found.groups()) or [found[0]]


@scalar("regexp_match(text,text)", "regexp_match(text,text,text)")
def regexp_match(text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> list[str | None] | None:
    options = _options(base, flags, "regexp_match", "Use the regexp_matches function instead.")
    found = compile_expression(pattern, options).search(text)
    return None if found is None else _captures(found)


@set_returning("regexp_matches(text,text)", "regexp_matches(text,text,text)")
def regexp_matches(
    text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS
) -> Iterable[list[str | None]]:
    expression = compile_expression(pattern, apply_options(base, flags.replace("g", "")))
    for found in expression.find_all(text):
        yield _captures(found)
        if "g" not in flags:
            return


def _split(text: str, pattern: str, flags: Flags) -> Iterator[str]:
    """Yield the text between matches. Empty matches at either end or right after a match are ignored."""
    copied = previous_end = 0
    for found in compile_expression(pattern, flags).find_all(text):
        if found.start() < len(text) and found.end() > previous_end:
            yield text[copied : found.start()]
            copied = found.end()
        previous_end = found.end()
    yield text[copied:]


@scalar("regexp_split_to_array(text,text)", "regexp_split_to_array(text,text,text)")
def regexp_split_to_array(text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> list[str]:
    return list(_split(text, pattern, _options(base, flags, "regexp_split_to_array")))


@set_returning("regexp_split_to_table(text,text)", "regexp_split_to_table(text,text,text)")
def regexp_split_to_table(text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> Iterable[str]:
    return _split(text, pattern, _options(base, flags, "regexp_split_to_table"))


@scalar("regexp_count(text,text)", "regexp_count(text,text,int4)", "regexp_count(text,text,int4,text)")
def regexp_count(text: str, pattern: str, start: int = 1, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> int:
    _positive("start", start)
    expression = compile_expression(pattern, _options(base, flags, "regexp_count"))
    return sum(1 for _ in expression.find_all(text, start - 1))


def _nth(expression: Expression, text: str, start: int, occurrence: int, group: int) -> tuple[Match | None, int]:
    """Return (the n-th match, the group to report). The match is None if either does not exist."""
    if group > max(expression.groups, 1):
        return None, group
    found = next(islice(expression.find_all(text, start - 1), occurrence - 1, None), None)
    return found, min(group, expression.groups)  # Without groups, 1 means the whole match.


@scalar(
    "regexp_instr(text,text)",
    "regexp_instr(text,text,int4)",
    "regexp_instr(text,text,int4,int4)",
    "regexp_instr(text,text,int4,int4,int4)",
    "regexp_instr(text,text,int4,int4,int4,text)",
    "regexp_instr(text,text,int4,int4,int4,text,int4)",
)
def regexp_instr(
    text: str,
    pattern: str,
    start: int = 1,
    occurrence: int = 1,
    end_option: int = 0,
    flags: str = "",
    group: int = 0,
    *,
    base: Flags = DEFAULT_FLAGS,
) -> int:
    """Return the 1-based position of the n-th match or of a group in it, or 0 if there is none.

    With `end_option` 1, return the position of the following character instead.
    """
    _positive("start", start)
    _positive("n", occurrence)
    if end_option not in (0, 1):
        raise _bad_parameter("endoption", end_option)
    if group < 0:
        raise _bad_parameter("subexpr", group)
    expression = compile_expression(pattern, _options(base, flags, "regexp_instr"))
    found, group = _nth(expression, text, start, occurrence, group)
    if found is None:
        return 0
    return found.span(group)[end_option] + 1


@scalar(
    "regexp_substr(text,text)",
    "regexp_substr(text,text,int4)",
    "regexp_substr(text,text,int4,int4)",
    "regexp_substr(text,text,int4,int4,text)",
    "regexp_substr(text,text,int4,int4,text,int4)",
)
def regexp_substr(
    text: str,
    pattern: str,
    start: int = 1,
    occurrence: int = 1,
    flags: str = "",
    group: int = 0,
    *,
    base: Flags = DEFAULT_FLAGS,
) -> str | None:
    """Return the n-th match or a group in it, or None if there is none."""
    _positive("start", start)
    _positive("n", occurrence)
    if group < 0:
        raise _bad_parameter("subexpr", group)
    expression = compile_expression(pattern, _options(base, flags, "regexp_substr"))
    found, group = _nth(expression, text, start, occurrence, group)
    return None if found is None else found[group]


@scalar("regexp_like(text,text)", "regexp_like(text,text,text)")
def regexp_like(text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> bool:
    return compile_expression(pattern, _options(base, flags, "regexp_like")).matches(text)
