"""Parser for type names: the SQL standard's multi-word names, and other names with modifiers and array bounds."""

from __future__ import annotations

from abc import ABC, abstractmethod

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Constant, Expression, TypeName
from frontend.sql.parser.token_stream import TokenStream

# Type keywords of the grammar → type name in the catalog.
SIMPLE_TYPES = {
    "int": "int4",
    "integer": "int4",
    "smallint": "int2",
    "bigint": "int8",
    "real": "float4",
    "boolean": "bool",
}
TYPE_KEYWORDS = frozenset(
    (*SIMPLE_TYPES, "float", "double", "decimal", "dec", "numeric", "bit", "character", "char", "varchar", "national")
) | {"nchar", "timestamp", "time", "interval"}
TYPE_CONTINUATIONS = {
    "double": ("precision",),
    "national": ("character", "char"),
    "bit": ("varying",),
    "character": ("varying",),
    "char": ("varying",),
    "nchar": ("varying",),
    "timestamp": ("with", "without"),
    "time": ("with", "without"),
}
INTERVAL_FIELDS: dict[str, tuple[str, ...]] = {
    "year": ("month",),
    "month": (),
    "day": ("hour", "minute", "second"),
    "hour": ("minute", "second"),
    "minute": ("second",),
    "second": (),
}


class TypeParser(TokenStream, ABC):
    """Productions for type names."""

    __slots__ = ()

    @abstractmethod
    def expressions(self) -> list[ast.Expression]:
        """Parse a comma-separated list of expressions."""

    def type_name(self) -> TypeName:
        """Parse a type name with optional SETOF and array bounds (`Typename` in gram.y)."""
        position = self.position
        setof = self.accept("setof")
        name = self.simple_type()
        name.setof = setof
        name.position = position
        if self.accept("array", "["):
            name.dimensions = [self.integer()]
            self.expect("]")
        elif self.accept("array"):
            name.dimensions = [-1]
        else:
            while self.accept("["):
                name.dimensions.append(-1 if self.type == "]" else self.integer())
                self.expect("]")
        return name

    def simple_type(self) -> TypeName:
        """Parse a type name without SETOF or array bounds (`SimpleTypename` in gram.y)."""
        kind = self.type
        position = self.position
        if kind not in TYPE_KEYWORDS:
            return self.generic_type(position)

        # The standard's names stand for types of pg_catalog, whatever the search path.
        self.advance()
        name = TypeName(["pg_catalog", kind], position=position)
        if kind in SIMPLE_TYPES:
            name.names[1] = SIMPLE_TYPES[kind]
        elif kind == "float":  # The precision is in bits, and only selects one of the two types.
            name.names[1] = "float8"
            if self.accept("("):
                bits_position = self.position
                bits = self.integer()
                self.expect(")")
                if not 1 <= bits <= 53:
                    limit = "precision for type float must be at least 1 bit"
                    if bits > 53:
                        limit = "precision for type float must be less than 54 bits"
                    raise SqlError("22023", limit, position=bits_position)
                if bits < 25:
                    name.names[1] = "float4"
        elif kind == "double":
            if self.type != "precision":  # DOUBLE alone is an ordinary name.
                self.move(self.index - 1)
                return self.generic_type(position)
            self.advance()
            name.names[1] = "float8"
        elif kind in ("decimal", "dec", "numeric"):
            name.names[1] = "numeric"
            name.modifiers = self.modifiers()
        elif kind == "bit":
            varying = self.accept("varying")
            name.names[1] = "varbit" if varying else "bit"
            name.modifiers = self.modifiers()
            # BIT and CHAR without a length have length 1. The varying types have no limit.
            if not name.modifiers and not varying:
                name.modifiers = [Constant("integer", "1")]
        elif kind in ("character", "char", "varchar", "national", "nchar"):
            if kind == "national":
                self.one_of("character", "char")
            varying = kind == "varchar" or self.accept("varying")
            name.names[1] = "varchar" if varying else "bpchar"
            name.modifiers = self._precision() or ([] if varying else [Constant("integer", "1")])
        elif kind == "interval":
            name.modifiers = self._precision()
            if not name.modifiers:  # Either INTERVAL(p), or fields such as DAY TO SECOND(p).
                name.interval_fields = self.interval_fields(name.modifiers)
        else:  # time, timestamp
            name.modifiers = self._precision()
            if self.type in ("with", "without") and self.ahead() == "time":
                if self.type == "with":
                    name.names[1] = kind + "tz"
                self.advance()
                self.expect("time", "zone")
        return name

    def _precision(self) -> list[Expression]:
        """Parse an optional `( integer )` into a list of type modifiers."""
        if self.type != "(":
            return []
        position = self.starts[self.index + 1] + 1
        return [Constant("integer", str(self.enclosed(self.integer)), position=position)]

    def generic_type(self, position: int) -> TypeName:
        names = [self.type_function_name()]
        while self.accept("."):
            names.append(self.label())
        return TypeName(names, self.modifiers(), position=position)

    def modifiers(self) -> list[Expression]:
        """Parse optional type modifiers in parentheses. Their literals are never replaced by parameters."""
        if self.type != "(":
            return []
        self.advance()
        lifting, self.lifting = self.lifting, False
        result = self.expressions()
        self.lifting = lifting
        self.expect(")")
        return result

    def interval_fields(self, modifiers: list[Expression]) -> str | None:
        """Parse an optional interval qualifier, such as YEAR or DAY TO SECOND(3).

        Return its words in lower case, or None if there is none. A precision is appended to `modifiers`.
        """
        first = self.type
        if first not in INTERVAL_FIELDS:
            return None
        self.advance()
        words = first
        last = first
        if self.type == "to" and INTERVAL_FIELDS[first]:
            self.advance()
            last = self.one_of(*INTERVAL_FIELDS[first])
            words = f"{first} to {last}"
        if last == "second":
            modifiers += self._precision()
        return words
