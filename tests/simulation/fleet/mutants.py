"""Defects that the simulation must find."""


def install(name: str) -> None:
    """Put a defect into the code."""
    raise KeyError(name)
