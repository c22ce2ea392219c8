"""The aclitem type: one ACL entry, written `grantee=privilege codes/grantor`. An empty grantee means PUBLIC.

A value is the text as PostgreSQL prints it, with the privilege codes in canonical order and names quoted where
necessary.
"""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.characters import NAME_LENGTH_MAX
from frontend.types.interface import skip_space
from storage.catalog.objects import BOOTSTRAP_ROLE_OID, Role

_PRIVILEGE_CODES = "arwdDxtXUCTcsAm"
_WHITESPACE = " \t\n\v\f\r"


def parse_access_item(text: str, typmod: int, context: Context) -> str:
    """Parse an aclitem in any accepted spelling and return its canonical text.

    Raises 22P02 for invalid syntax and 42704 for a role that does not exist.
    """
    grantee, place = _name(text, 0)
    if text[place : place + 1] != "=":
        if grantee not in ("group", "user"):
            raise _invalid(f'unrecognized key word: "{grantee}"', 'ACL key word must be "group" or "user".')
        grantee, place = _name(text, place)
        if not grantee:
            raise _invalid("missing name", 'A name must follow the "group" or "user" key word.')
    if text[place : place + 1] != "=":
        raise _invalid('missing "=" sign')
    place += 1
    granted: dict[str, str] = {}
    letter = ""
    while (character := text[place : place + 1]) == "*" or (character.isalpha() and character.isascii()):
        if character != "*":
            if character not in _PRIVILEGE_CODES:
                # The message is that of PostgreSQL 16, which does not have MAINTAIN.
                raise _invalid(f'invalid mode character: must be one of "{_PRIVILEGE_CODES.removesuffix("m")}"')
            letter = character
            granted.setdefault(letter, "")
        elif letter:
            granted[letter] = "*"
        place += 1
    grantee = _known(grantee, context) if grantee else ""
    if text[place : place + 1] == "/":
        grantor, place = _name(text, place + 1)
        if not grantor:
            raise _invalid('a name must follow the "/" sign')
        grantor = _known(grantor, context)
    else:
        owner = context.catalog.objects.get(BOOTSTRAP_ROLE_OID)
        grantor = owner.name if isinstance(owner, Role) else str(BOOTSTRAP_ROLE_OID)
        context.notice("0L000", f"defaulting grantor to user ID {BOOTSTRAP_ROLE_OID}", severity="WARNING")
    if text[place:].strip(_WHITESPACE):
        raise _invalid("extra garbage at the end of the ACL specification")
    letters = "".join(letter + granted[letter] for letter in _PRIVILEGE_CODES if letter in granted)
    return f"{_quoted(grantee)}={letters}/{_quoted(grantor)}"


def _invalid(message: str, hint: str | None = None) -> SqlError:
    return SqlError("22P02", message, hint=hint)


def _name(text: str, place: int) -> tuple[str, int]:
    """Parse a name, which may be partly or fully quoted. Return (name, offset after trailing whitespace)."""
    place = skip_space(text, place)
    name: list[str] = []
    is_quoted = False
    while place < len(text) and (is_quoted or text[place] in '_"' or text[place].isalnum()):
        if text[place] != '"':
            name.append(text[place])
        elif text[place + 1 : place + 2] == '"' and is_quoted:
            name.append('"')
            place += 1
        else:
            is_quoted = not is_quoted
        place += 1
        if len(name) > NAME_LENGTH_MAX:
            raise SqlError(
                "42622", "identifier too long", detail=f"Identifier must be less than {NAME_LENGTH_MAX + 1} characters."
            )
    return "".join(name), skip_space(text, place)


def _known(name: str, context: Context) -> str:
    if context.catalog.role(name) is None:
        raise SqlError("42704", f'role "{name}" does not exist')
    return name


def _quoted(name: str) -> str:
    is_plain = all(character == "_" or character.isalnum() for character in name)
    return name if is_plain else '"' + name.replace('"', '""') + '"'
