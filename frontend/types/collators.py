"""The order and equality of text under a locale, computed by ICU.

    catalog record `Locale` ──collator_of──▶ Collator ──order_key──▶ a function for sorting
                                                      ──encoder────▶ a function for index keys

None in place of a collator stands for the locale C, in which Python's own comparisons are right.

The key of a text is its ICU sort key, which ends with its only zero byte. A deterministic collation appends the text's
UTF-8 bytes and another zero byte, which breaks ties as PostgreSQL does and makes equal keys mean equal bytes.

An *exact* collator, like C, considers only identical texts equal, so hashing can ignore it. Nondeterministic
collations and citext are not exact: the binder compares and groups their keys instead of their values.

Hot path: the key of 20 characters takes 2 µs, and a comparison 0.5 µs.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable
from functools import cached_property, lru_cache, partial
from time import thread_time
from typing import Any

from msgspec.structs import astuple, replace

from frontend.builtin.registry import unchanged
from frontend.errors import SqlError, unsupported
from frontend.evaluation.large_values import VALUE_BYTES_MAX, call_costly, guarded_conversion
from frontend.types import oids
from frontend.types.arrays import array_key
from frontend.types.character_types import NAMED, SIMPLE_UNICODE, CharacterType, character_type, icu, is_c, is_c_utf8
from frontend.types.json_types import COMPARED_LENGTH_MAX, compare_jsonb, jsonb_key
from frontend.types.keyed_bounds import set_collated_encoder
from frontend.types.records import field_types
from frontend.types.registry import element_type, hash_key, sort_key
from storage.catalog.objects import C_LOCALE, Locale
from storage.catalog.type_oids import CASELESS_TEXT, form_of, holds_labels
from storage.encoding.keys import array_encoder, value_encoder

RULES_SECONDS_MAX = 0.5
"""The CPU time for compiling ICU rules, which is exponential in their length. A node does it without yielding."""

Key = Callable[[Any], Any]

_STRINGS = frozenset({oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, CASELESS_TEXT})

_SHORT = 1024
"""The length of a text that ICU handles quickly whatever its characters."""
_MARKS = re.compile(r"[^\w\s!-~]{8,}")
"""Matches at least the long runs of combining marks."""

CONTRACTING = re.compile(
    "[\u0418\u0438\u0627\u0648\u064a\u09c7\u0b47\u0b92\u0bc6\u0bc7\u0c46\u0cbf-\u0cca\u0d46\u0d47\u0dcf-\u0ddc"
    "\u0e40-\u0e44\u0e4d\u0ec0-\u0ec4\u0ecd\u0f71\u0fb2\u0fb3\u1025\u19b5-\u19ba\u1b05-\u1b11\u1b3a-\u1b42\uaab5-\uaabc"
    "\ufdd1\U00010000-\U0001efff]"
)
"""Matches at least the characters that can form one collation element with a following one in ICU's root collation.

PyICU cannot list them. tests/frontend/types/test_collators.py compares this with the library's data.
"""


def string_form(type_oid: int) -> int:
    """Return the built-in string type that represents a type or an array type's elements, or 0 if there is none."""
    member = element_type(type_oid) or type_oid
    form = form_of(member)
    form = CASELESS_TEXT if form == CASELESS_TEXT + 1 else element_type(form) or form
    return form if form in _STRINGS and not holds_labels(member) else 0


class Collator:
    """The comparisons of one locale. Get instances from `collator_of`.

    Attributes:
        order: Equal for collators that have the same order and equality. None means the order of the bytes.
        is_exact: Only identical texts are equal.
        fields: For a row value, the collators of its fields, if they are known. Other fields use this one.
    """

    def __init__(self, locale: Locale, fields: tuple[Collator | None, ...] = ()) -> None:
        self.locale, self.fields = locale, fields
        self._identity = astuple(replace(locale, version="")), fields
        is_bytewise = not locale.icu and (is_c(locale.collate) or is_c_utf8(locale.collate))
        self._name = "" if is_bytewise else locale.icu or re.split("[.@]", locale.collate)[0].replace("_", "-")
        self.is_exact: bool = (
            locale.is_deterministic and not locale.folding and all(field is None or field.is_exact for field in fields)
        )
        self.order: object = None
        if self._name or not self.is_exact or any(field is not None and field.order for field in fields):
            self.order = self._name, locale.rules, locale.is_deterministic, locale.folding, fields

    def __repr__(self) -> str:
        return f"Collator{self._identity!r}"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Collator) and self._identity == other._identity

    def __hash__(self) -> int:
        return hash(self._identity)

    def character_type(self, purpose: str) -> CharacterType:
        """Return the case mapping and classes. `purpose` names the caller in the error of `INDETERMINATE`."""
        return character_type(self.locale.icu, True) if self.locale.icu else character_type(self.locale.ctype)

    @property
    def has_tailored_case(self) -> bool:
        """Check whether the case mapping is neither that of C nor Unicode's default, as in Turkish."""
        name = self.locale.icu or self.locale.ctype
        return is_c_utf8(name) or name == SIMPLE_UNICODE or re.split("[-_]", name)[0] in ("tr", "az", "lt")

    def when_named(self) -> Collator:
        """Return the collator that regular expressions use if the collation is not "default"."""
        if self.locale.icu or not character_type(self.locale.ctype).has_dotless_i:
            return self
        return Collator(replace(self.locale, ctype=self.locale.ctype + NAMED))

    @cached_property
    def _icu(self) -> Any:
        library = icu()
        made = library.Collator.createInstance(library.Locale(self._name))
        return library.RuleBasedCollator(made.getRules() + self.locale.rules) if self.locale.rules else made

    def check(self, *, is_trusted: bool) -> None:
        """Raise 22023 if ICU cannot open the locale or its rules.

        Args:
            is_trusted: If not, raise 54000 for rules that take longer than `RULES_SECONDS_MAX` to compile.
        """
        seconds = call_costly(VALUE_BYTES_MAX + 1 if self.locale.rules else 0, self._open)
        if self.locale.rules and seconds > RULES_SECONDS_MAX and not is_trusted:
            raise SqlError("54000", "the collation rules are too complex", hint="A superuser can use such rules.")

    def _open(self) -> float:
        """Open the ICU collator, and return the CPU time that this took in seconds."""
        began = thread_time()
        try:
            self.key("")
        except icu().ICUError as error:
            rules = f' with rules "{self.locale.rules}"' if self.locale.rules else ""
            raise SqlError("22023", f'could not open collator for locale "{self._name}"{rules}: {error}') from None
        return thread_time() - began

    def _call(self, function: Callable[..., Any], *texts: str) -> Any:
        """Call a function of ICU, which takes quadratic time in the length of a run of combining marks."""
        cost_bytes = sum([len(text) if text.isascii() else 4 * len(text) for text in texts])
        for text in texts:
            if cost_bytes <= VALUE_BYTES_MAX and not text.isascii():
                cost_bytes += sum([len(run) ** 2 for run in _MARKS.findall(text)])
        return call_costly(cost_bytes * (1 + len(self.locale.rules) // 256), function, *texts)

    @cached_property
    def key(self) -> Callable[[str], bytes]:
        """Return the function from a text to its key. No key is a prefix of another."""
        key: Callable[[str], bytes] = value_encoder(oids.TEXT)
        if self._name:
            weights, is_deterministic = self._icu.getSortKey, self.locale.is_deterministic

            def key(text: str) -> bytes:
                found: bytes = weights(text) if len(text) <= _SHORT else self._call(weights, text)
                return found + text.encode() + b"\0" if is_deterministic else found

        if not self.locale.folding:
            return key
        lower = character_type(self.locale.folding).lower
        return lambda text: key(lower(text))

    def compare(self, type_oid: int) -> Callable[[Any, Any], int]:
        """Return a function that gives -1, 0 or 1 if one value of the type sorts before, like or after another."""
        if form_of(type_oid) in (oids.TEXT, oids.VARCHAR, oids.NAME) and self._name and self.is_exact:
            by_icu = self._icu.compare
            return lambda left, right: (
                (by_icu(left, right) if len(left) + len(right) <= _SHORT else self._call(by_icu, left, right))
                or (left > right) - (left < right)
            )
        key = self.order_key(type_oid)

        def by_key(left: Any, right: Any) -> int:
            one, other = key(left), key(right)
            return int(one > other) - int(one < other)

        if form_of(type_oid) == oids.JSONB:
            return lambda left, right: (
                compare_jsonb(left, right, self.key)
                if len(left) + len(right) <= COMPARED_LENGTH_MAX
                else by_key(left, right)
            )
        return by_key

    @cached_property
    def _repeated_key(self) -> Callable[[str], bytes]:
        """Return `key` with a cache, for the member names and short strings that recur in documents."""
        return _ShortKeys(self.key).__getitem__

    def order_key(self, type_oid: int) -> Key:
        """Return the sort key function of a type. For strings and their arrays, its results are bytes."""
        form, string = form_of(type_oid), string_form(type_oid)
        if string:
            key: Key = self.key
            if string == oids.BPCHAR:
                key = partial(_without_padding, key)
            elif string == CASELESS_TEXT and not self.locale.folding:  # a field of a row whose fields are unknown
                key = partial(_lowered, key, self.character_type("").lower)
            return key if form == string else guarded_conversion(array_encoder(key))
        if form == oids.JSONB:
            return guarded_conversion(partial(jsonb_key, string_key=self._repeated_key))
        if form in (oids.RECORD, oids.RECORDARRAY) or form >= oids.FIRST_USER_OID:
            # The OID of a table's row type does not tell it from its array type.
            rows = array_key(self._row_key)
            return guarded_conversion(lambda value: rows(value) if isinstance(value, list) else self._row_key(value))
        if element_type(form) == oids.JSONB:
            return guarded_conversion(array_key(self.order_key(oids.JSONB)))
        return sort_key(type_oid) or unchanged

    def _row_key(self, row: tuple[Any, ...]) -> tuple[Any, ...]:
        keys = _field_keys(self, field_types(row))
        return tuple(
            [(True, None) if item is None else (False, key(item)) for key, item in zip(keys, row, strict=True)]
        )

    def encoder(self, type_oid: int) -> Callable[[Any], bytes]:
        """Return the function that encodes a value for an index key. A bytea is taken to be a key from `order_key`.

        Raises:
            SqlError: 55000 if the index was built with another version of ICU, whose keys may differ.
        """
        if self.locale.version != icu_version():
            raise SqlError(
                "55000",
                "an index of this table has a collation version mismatch",
                detail=f"It was built with ICU {self.locale.version}, but this node has ICU {icu_version()}.",
                hint="Install the same version on all nodes. If that is the new one, run REINDEX DATABASE and then "
                "ALTER DATABASE … REFRESH COLLATION VERSION.",
            )
        as_bytes = value_encoder(oids.BYTEA)
        if type_oid == oids.BYTEA:
            return as_bytes
        key = self.order_key(type_oid)
        return key if self.is_exact else lambda value: as_bytes(key(value))

    def key_prefix(self, text: str) -> bytes:
        """Return bytes with which the key of every text that starts with `text` starts. They may be empty.

        These are the primary weights of `text` without any last characters whose weights a following character could
        change, such as c in Czech, where ch is one letter.
        """
        end = len(text)
        while end and self._may_contract(text[end - 1]):
            end -= 1
        weights: bytes = self._call(self._icu.getSortKey, text[:end])[:-1]
        return weights.partition(b"\x01")[0]

    def _may_contract(self, character: str) -> bool:
        parts = character + unicodedata.normalize("NFD", character)
        return (
            unicodedata.category(character) in ("Mn", "Mc", "Cn")
            or CONTRACTING.search(parts) is not None
            or not self._tailored.isdisjoint(parts)
            or (character.isdigit() and self._is_numeric)
        )

    @cached_property
    def _tailored(self) -> frozenset[str]:
        # PyICU's method requires an argument and ignores it.
        return frozenset([character for text in self._icu.getTailoredSet(None) for character in text[:-1]])

    @cached_property
    def _is_numeric(self) -> bool:
        return bool(self._icu.getAttribute(icu().UCollAttribute.NUMERIC_COLLATION) == icu().UCollAttributeValue.ON)


class _Indeterminate(Collator):
    def __init__(self) -> None:
        super().__init__(Locale(collate="?"))
        self.is_exact = False

    def character_type(self, purpose: str) -> CharacterType:
        raise _indeterminate(purpose)

    @cached_property
    def key(self) -> Callable[[str], bytes]:
        def refuse(text: str) -> bytes:
            raise _indeterminate("string comparison")

        return refuse


INDETERMINATE = _Indeterminate()
"""The collator of operands whose collations conflict. As in PostgreSQL, it raises 42P22 only when it is used."""


class RecordCollator(Collator):
    """The collator of records whose fields are known only at run time, from `Record.collations`.

    It has no catalog, so it raises 0A000 for a field whose collation is neither the default nor in `bytewise`.
    Values of named types carry no collations, so it also refuses the `shapes`, as (field names, field types), of those
    that need them.
    """

    def __init__(self, default: Locale, bytewise: tuple[int, ...], shapes: frozenset[object]) -> None:
        super().__init__(default)
        self._identity = ("record", self._identity, shapes), ()
        self._shapes = shapes
        self.order, self.is_exact = self._identity, False
        self._known: dict[int, Collator | None] = {**dict.fromkeys(bytewise), 0: self}

    def _row_key(self, row: tuple[Any, ...]) -> tuple[Any, ...]:
        collations = getattr(row, "collations", ())
        if not collations and (getattr(row, "names", ()), field_types(row)) not in self._shapes:
            return super()._row_key(row)
        if not collations or not self._known.keys() >= set(collations):
            raise unsupported("comparing records of unknown structure whose fields have their own collations")
        return _of_fields(tuple([self._known[oid] for oid in collations]))._row_key(row)


@lru_cache(maxsize=1024)
def _of_fields(fields: tuple[Collator | None, ...]) -> Collator:
    return Collator(C_LOCALE, fields)


def _indeterminate(purpose: str) -> SqlError:
    hint = "Use the COLLATE clause to set the collation explicitly."
    return SqlError("42P22", f"could not determine which collation to use for {purpose}", hint=hint)


def icu_version() -> str:
    """Return the version of this node's ICU library, such as "77.1"."""
    return str(icu().ICU_VERSION)


@lru_cache(maxsize=1024)
def collator_of(locale: Locale | None) -> Collator | None:
    """Return the collator of a locale, or None for C."""
    if locale is None or (is_c(locale.collate) and is_c(locale.ctype) and not locale.icu and not locale.folding):
        return None
    return Collator(locale)


def _bound_encoder(form: int, locale: Locale) -> Callable[[Any], bytes]:
    if locale.version != icu_version():
        raise SqlError(
            "55000",
            "a range type has a collation version mismatch",
            detail=f"It was created with ICU {locale.version}, but this node has ICU {icu_version()}.",
            hint="Create a new range type, and convert the columns to it through text.",
        )
    return Collator(locale).encoder(form)


set_collated_encoder(_bound_encoder)


def row_collator(default: Locale, fields: tuple[Collator | None, ...]) -> Collator | None:
    """Return the collator of a row value from those of its fields, or None if they all order by bytes."""
    if not fields:
        return collator_of(default)
    return Collator(C_LOCALE, fields) if any(fields) else None


def same_order(one: Collator | None, other: Collator | None) -> bool:
    """Check whether two collators sort alike."""
    return (one and one.order) == (other and other.order)


def order_key(type_oid: int, collator: Collator | None) -> Key | None:
    """Return the sort key function of a type under a collator, or None if Python's order of its values is right."""
    return sort_key(type_oid) if collator is None or collator.order is None else collator.order_key(type_oid)


def equality_key(type_oid: int, collator: Collator | None) -> Key | None:
    """Return the hash key function of a type under a collator, or None if its values can be hashed directly."""
    return hash_key(type_oid) if collator is None or collator.is_exact else collator.order_key(type_oid)


@lru_cache(maxsize=1024)
def _field_keys(collator: Collator, types: tuple[int, ...]) -> list[Key]:
    fields = collator.fields if len(collator.fields) == len(types) else (collator,) * len(types)
    return [order_key(type_oid, field) or unchanged for type_oid, field in zip(types, fields, strict=True)]


def _without_padding(key: Key, text: str) -> Any:
    return key(text.rstrip(" "))


def _lowered(key: Key, lower: Key, text: str) -> Any:
    return key(lower(text))


class _ShortKeys(dict[str, bytes]):
    """A cache of the collation keys of short strings, which is emptied when it is full."""

    LENGTH_MAX = 30
    ENTRIES_MAX = 512

    def __init__(self, key: Callable[[str], bytes]) -> None:
        self._key = key

    def __missing__(self, text: str) -> bytes:
        found = self._key(text)
        if len(text) <= self.LENGTH_MAX:
            if len(self) >= self.ENTRIES_MAX:
                self.clear()
            self[text] = found
        return found
