"""A lazy `dataclass(frozen=True, slots=True, kw_only=True)` for plan nodes, which reduces startup time.

The standard decorator compiles six methods per class, which takes about a millisecond. With about eighty plan node
classes, that would be a tenth of a cluster node's startup time, although most statements use only ten of them. This
decorator compiles a class's methods when its first instance is created.

Modules that use it import the standard decorator under TYPE_CHECKING, so type checkers see ordinary dataclasses.
`dataclasses.fields`, `replace` and `is_dataclass` work as usual. A field whose metadata has a `compared_by` function is
compared and hashed by that function's result.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

NODE_CLASSES: set[type] = set()
"""Every class that was defined with this decorator. `walk.py` enters the instances of all of them."""


def dataclass(*, frozen: bool, slots: bool, kw_only: bool) -> Callable[[type], type]:
    """Return a decorator that makes a frozen, slotted, keyword-only dataclass with lazily built methods."""
    assert frozen
    assert slots
    assert kw_only

    def make(plain: type) -> type:
        made: type = dataclasses.dataclass(init=False, repr=False, eq=False, slots=True, kw_only=True)(plain)
        for name, function in _SHARED.items():
            setattr(made, name, function)
        NODE_CLASSES.add(made)
        return made

    return make


def _init(self: Any, **values: object) -> None:
    """Generate the class's methods, then initialize its first instance."""
    kind = type(self)
    _generate_methods(kind)
    kind.__init__(self, **values)


def _generate_methods(kind: Any) -> None:
    """Generate `__init__`, `__eq__` and `__hash__` for a class, as the standard decorator would."""
    parameters, body = [], []
    names: dict[str, Any] = {"_set": object.__setattr__, "_missing": dataclasses.MISSING}
    for field in dataclasses.fields(kind):
        name = parameter = value = field.name
        if field.default is not dataclasses.MISSING:
            names[f"_default_{name}"] = field.default
            parameter = f"{name}=_default_{name}"
        elif field.default_factory is not dataclasses.MISSING:
            names[f"_make_{name}"] = field.default_factory
            parameter, value = f"{name}=_missing", f"_make_{name}() if {name} is _missing else {name}"
        parameters.append(parameter)
        body.append(f"    _set(self, {name!r}, {value})")
    compared = []
    for field in dataclasses.fields(kind):
        if "compared_by" in field.metadata:
            names[f"_key_{field.name}"] = field.metadata["compared_by"]
            compared.append(f"_key_{field.name}({{0}}.{field.name}), ")
        elif field.compare:
            compared.append(f"{{0}}.{field.name}, ")
    own, others = ("".join(compared).format(each) for each in ("self", "other"))
    lines = [
        f"def __init__(self, *, {', '.join(parameters)}):" if parameters else "def __init__(self):",
        *(body or ["    pass"]),
        "def __eq__(self, other):",
        "    if other.__class__ is not self.__class__:",
        "        return NotImplemented",
        f"    return ({own}) == ({others})",
        "def __hash__(self):",
        f"    return hash(({own}))",
    ]
    exec("\n".join(lines), names)
    for function in ("__init__", "__eq__", "__hash__"):
        names[function].__qualname__ = f"{kind.__qualname__}.{function}"
        setattr(kind, function, names[function])


def _repr(self: Any) -> str:
    values = [f"{field.name}={getattr(self, field.name)!r}" for field in dataclasses.fields(self) if field.repr]
    return f"{self.__class__.__qualname__}({', '.join(values)})"


def _refuse(self: object, name: str, value: object = None) -> None:
    raise dataclasses.FrozenInstanceError(f"cannot change field {name!r}")


def _getstate(self: Any) -> list[object]:
    return [getattr(self, field.name) for field in dataclasses.fields(self)]


def _setstate(self: Any, state: list[object]) -> None:
    """Restore a pickled instance. If it comes from another process, its class may not be initialized yet."""
    if type(self).__init__ is _init:
        _generate_methods(type(self))
    for field, value in zip(dataclasses.fields(self), state, strict=True):
        object.__setattr__(self, field.name, value)


_SHARED: dict[str, Callable[..., object]] = {
    "__init__": _init,
    "__repr__": _repr,
    "__setattr__": _refuse,
    "__delattr__": _refuse,
    "__getstate__": _getstate,
    "__setstate__": _setstate,
}
