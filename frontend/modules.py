"""Discovery of the modules that register functions, statements or object kinds when they are imported."""

from importlib import import_module
from pkgutil import iter_modules


def import_all(package: str) -> None:
    """Import every module of a package and its subpackages, so that a new one need not be listed anywhere."""
    for module in iter_modules(import_module(package).__path__):
        (import_all if module.ispkg else import_module)(f"{package}.{module.name}")
