"""The pg_trgm extension (PostgreSQL manual, F.35): text similarity measured by shared trigrams."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.floats import round_to_float4
from frontend.types.trigrams import trigrams, words_of
from frontend.types.tsquery import legacy_crc32

# ── listing trigrams ────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pg_trgm.show_trgm(text)")
def show_trgm(text: str) -> list[str]:
    return [_shown(packed) for packed in sorted(map(_packed, trigrams(text)), key=_signed)]


def _packed(group: str) -> bytes:
    """Pack a trigram into three bytes: its UTF-8 encoding if that fits, otherwise part of its checksum."""
    data = group.encode()
    return data if len(data) == 3 else legacy_crc32(data).to_bytes(4, "little", signed=True)[:3]


def _signed(packed: bytes) -> list[int]:
    """Return the sort key of a packed trigram. PostgreSQL compares the bytes as signed chars."""
    return [octet - 256 if octet > 127 else octet for octet in packed]


def _shown(packed: bytes) -> str:
    text = packed.decode("latin-1")
    if all(character == " " or (character.isascii() and character.isalnum()) for character in text):
        return text
    return f"0x{packed.hex()}"


# ── similarity ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _ratio(common: int, first: int, second: int) -> float:
    return round_to_float4(common / (first + second - common))


@scalar("pg_trgm.similarity(text,text)")
def similarity(left: str, right: str) -> float:
    one, two = trigrams(left), trigrams(right)
    return _ratio(len(one & two), len(one), len(two)) if one and two else 0.0


@scalar("pg_trgm.word_similarity(text,text)")
def word_similarity(words: str, text: str) -> float:
    return _best_extent(trigrams(words), words_of(text), whole_words=False)


@scalar("pg_trgm.strict_word_similarity(text,text)")
def strict_word_similarity(words: str, text: str) -> float:
    return _best_extent(trigrams(words), words_of(text), whole_words=True)


def _best_extent(wanted: set[str], words: Iterable[list[str]], *, whole_words: bool) -> float:
    """Return the greatest similarity between `wanted` and any contiguous run of the trigrams in `words`.

    With `whole_words`, the run must start and end at word boundaries. Like PostgreSQL's iterate_word_similarity, this
    makes one pass: as the end of the run advances, its start only moves forward.
    """
    groups: list[str] = []
    begins: set[int] = set()
    ends: set[int] = set()
    for word in words:
        begins.add(len(groups))
        groups += word
        ends.add(len(groups) - 1)
    if not wanted or not groups:
        return 0.0
    last: dict[str, int] = {}
    lower = 0 if whole_words else -1
    distinct = common = 0
    best = 0.0
    for place, group in enumerate(groups):
        found = group in wanted
        if lower >= 0 or found:
            if group not in last:
                distinct += 1
                common += found
            last[group] = place
        if not (place in ends if whole_words else found):
            continue
        if lower < 0:
            lower, distinct = place, 1
        current = _ratio(common, len(wanted), distinct)
        rest, rest_common, before = distinct, common, lower
        for start in range(lower, place + 1):
            if not whole_words or start in begins:
                candidate = _ratio(rest_common, len(wanted), rest)
                if candidate > current:
                    current, distinct, lower, common = candidate, rest, start, rest_common
            if last.get(groups[start]) == start:
                rest -= 1
                rest_common -= groups[start] in wanted
        best = max(best, current)
        for start in range(before, lower):
            if last.get(groups[start]) == start:
                del last[groups[start]]
    return best


# ── operators and their thresholds ──────────────────────────────────────────────────────────────────────────────────

_THRESHOLDS = {
    "pg_trgm.similarity_threshold": 0.3,
    "pg_trgm.word_similarity_threshold": 0.6,
    "pg_trgm.strict_word_similarity_threshold": 0.5,
}


def threshold(context: Context, name: str) -> float:
    """Return the value of the threshold setting `name`. Raises 22023 unless it is a number from 0 to 1."""
    text = context.get_setting(name)
    if not text:
        return _THRESHOLDS[name]
    try:
        value = float(text)
    except ValueError:
        raise SqlError("22023", f'invalid value for parameter "{name}": "{text}"') from None
    if not 0 <= value <= 1:
        raise SqlError("22023", f'{value:g} is outside the valid range for parameter "{name}" (0 .. 1)')
    return value


@scalar("pg_trgm.show_limit()", context=True)
def show_limit(context: Context) -> float:
    return round_to_float4(threshold(context, "pg_trgm.similarity_threshold"))


@scalar("pg_trgm.set_limit(float4)", context=True)
def set_limit(context: Context, limit: float) -> float:
    if not 0 <= limit <= 1:
        raise SqlError(
            "22023", f'{limit:g} is outside the valid range for parameter "pg_trgm.similarity_threshold" (0 .. 1)'
        )
    context.set_setting("pg_trgm.similarity_threshold", f"{limit:g}", False)
    return show_limit(context)


@scalar("pg_trgm.similarity_op(text,text)", context=True)
def similarity_op(context: Context, left: str, right: str) -> bool:
    return similarity(left, right) >= show_limit(context)


@scalar("pg_trgm.similarity_dist(text,text)")
def similarity_dist(left: str, right: str) -> float:
    return round_to_float4(1 - similarity(left, right))


def _register_word_operators(name: str, measure: Callable[[str, str], float]) -> None:
    """Register the threshold test and the distance for a measure of word similarity, and their commutators."""

    def is_similar(context: Context, words: str, text: str) -> bool:
        return measure(words, text) >= threshold(context, f"{name}_threshold")

    scalar(f"{name}_op(text,text)", context=True, commuted=f"{name}_commutator_op(text,text)")(is_similar)

    @scalar(f"{name}_dist_op(text,text)", commuted=f"{name}_dist_commutator_op(text,text)")
    def distance(words: str, text: str) -> float:
        return round_to_float4(1 - measure(words, text))


_register_word_operators("pg_trgm.word_similarity", word_similarity)
_register_word_operators("pg_trgm.strict_word_similarity", strict_word_similarity)
