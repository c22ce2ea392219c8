"""The file with the service's environment variables, such as the credentials of the backups' bucket.

systemd gives them to the service. This module gives them to the commands that run on the same host.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

VARIABLES_NAME = "service.env"
VARIABLES_FILE = f"/etc/boreal/{VARIABLES_NAME}"
_LINE = re.compile(
    r"""[ \t]*(?:[#;].*|(?P<name>[A-Za-z_]\w*)[ \t]*=[ \t]*
    (?:'(?P<single>[^']*)'|"(?P<double>(?:[^"\\]|\\[\s\S])*)"|(?P<plain>(?![ \t]*['"])(?:[^\\\n]|\\[\s\S])*?)))?
    [ \t\r]*(?:\n|\Z)""",
    re.VERBOSE | re.ASCII,
)


def parse_variables(text: str) -> dict[str, str]:
    """Parse a file as systemd's EnvironmentFile= does. Raise ValueError for a line that systemd would skip."""
    variables, start = {}, 0
    while start < len(text):
        if (line := _LINE.match(text, start)) is None:
            # The message omits the line, which may have a secret.
            raise ValueError(f"line {text.count('\n', 0, start) + 1} is not NAME=VALUE, without `export`")
        if line["single"] is not None:
            variables[line["name"]] = line["single"]
        elif line["double"] is not None:
            variables[line["name"]] = re.sub(r'\\(?:\n|(["\\`$]))', r"\1", line["double"])
        elif line["plain"] is not None:
            variables[line["name"]] = re.sub(r"\\(?:\n|(.))", r"\1", line["plain"])
        start = line.end()
    return variables


def use_service_variables(*, with_settings: bool = False) -> None:
    """Add the service's variables to this process's environment, if the user may read them.

    The user's own variables take precedence. The BOREAL_ variables are added only `with_settings`, because they are
    settings of the service, which other commands would refuse. Raises ConfigError if the file is invalid.
    """
    try:
        variables = parse_variables(Path(VARIABLES_FILE).read_text("utf-8"))
    except FileNotFoundError, PermissionError:
        return  # This is no host, or the user is not its operator.
    except ValueError as error:
        from deploy.server.config import ConfigError

        raise ConfigError(f"{VARIABLES_FILE}: {error}") from error

    # AWS's variables work only as a set. Those of a dsql.env have a key of Boreal, which no bucket knows.
    has_credentials = bool(os.environ.keys() & {"AWS_ACCESS_KEY_ID", "AWS_PROFILE"})
    keeps_aws = has_credentials and "AWS_ENDPOINT_URL_DSQL" not in os.environ
    for name, value in variables.items():
        if name.startswith("AWS_"):
            if not keeps_aws:
                os.environ[name] = value
        elif with_settings or not name.startswith("BOREAL_"):
            os.environ.setdefault(name, value)
