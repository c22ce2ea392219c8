"""Replays the shell commands in a documentation page, in order, as a reader with two terminals would.

An `sh` block shows commands without output. Of these, `boreal demo` and `boreal sandbox start` are started in the
background on free ports, and replace the previous server. A `console` block shows commands after `$ `, each followed by
its output. Values that vary between runs are masked before the comparison.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import shlex
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from loadtest.target import foreign_environment

ROOT = Path(__file__).parents[2]
HTTP_ADDRESS = "127.0.0.1:8433"
WAIT_SECONDS_MAX = 60

_BOREAL = [sys.executable, "-m", "deploy.cli"]
_ELECTION_ERROR = re.compile(r"ERROR:  (57P03|40003)")
_VARYING = {
    r"\d{4}-\d\d-\d\dT[\d:.]+Z": "TIME",
    r'(?<="complete_until":)[^}]+': "TIME",
    r"\b0/[0-9A-F]+": "LSN",
    r"(?<=ends in )[0-9a-f]+": "HASH",  # Before TXID, because a hash can have a long run of digits.
    r"\d{12,}": "TXID",
    r"(?<=the leader is )[^)]+": "NODE",
    r"(?<=process )\d+": "PID",
}


def code_blocks(page: str, language: str) -> list[str]:
    """Return the contents of the page's fenced code blocks in the given language."""
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.MULTILINE | re.DOTALL)


def masked(text: str) -> list[str]:
    """Return the non-empty lines of `text`, with placeholders for the values that vary between runs."""
    for pattern, placeholder in _VARYING.items():
        text = re.sub(pattern, placeholder, text)
    return [line.rstrip() for line in text.splitlines() if line.strip()]


def exchanges(block: str) -> Iterator[tuple[str, str]]:
    """Yield (command, output) for each `$ ` prompt. A command continues on lines that are inside its double quotes."""
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        match = re.match(r'((?:[^"\n]|"(?:\\.|[^"\\])*")*)\n', part)
        assert match is not None, part
        yield match[1], part[match.end() :]


def comparable(command: str, output: str) -> list[str]:
    """Return the masked output. For cluster commands, also mask which full node is the leader, and all numbers."""
    if not command.startswith(("boreal sandbox", "boreal status")):
        return masked(output)
    return sorted(" ".join(re.sub(r"[\d.]+|─+", "#", line).split()) for line in masked(output))


class Reader:
    """Runs documented commands in `directory`. Use it as a context manager, which stops the server at the end."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._environment = {**foreign_environment(), "PYTHONPATH": str(ROOT)}
        self._server = contextlib.ExitStack()
        self._data = ""
        self._http_address = ""

    def __enter__(self) -> Reader:
        return self

    def __exit__(self, *exception: object) -> None:
        self._server.close()

    def follow(self, page: str) -> int:
        """Run the page's commands and assert that they print what it shows. Return the number of commands compared."""
        compared = 0
        for language, block in re.findall(r"^```(sh|console)\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
            if language == "sh":
                for line in re.findall(r"^boreal .*", block, re.MULTILINE):
                    self.start(shlex.split(line, comments=True)[1:])
                continue
            for command, expected in exchanges(block):
                output = self.run(command, expected)
                assert comparable(command, output) == comparable(command, expected), f"$ {command}\n{output}"
                compared += 1
        return compared

    def start(self, arguments: list[str]) -> None:
        """Stop the previous server, run `boreal ARGUMENTS` in the background, and wait until it is ready."""
        self._server.close()
        if arguments[0] == "demo":
            self._data, ports = "boreal-data", ["--pg-port", "0", "--http-port", "0"]
        else:
            assert arguments[:2] == ["sandbox", "start"], arguments
            self._data, ports = "boreal-cluster", ["--base-port", "0"]
        command = [*_BOREAL, *arguments, *ports, "--data", self._data]
        process = self._server.enter_context(
            subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=self._directory, env=self._environment)
        )
        self._server.callback(process.communicate, timeout=WAIT_SECONDS_MAX)
        self._server.callback(process.send_signal, signal.SIGINT)
        assert process.stdout is not None
        printed = ""
        while "Ctrl-C" not in printed:
            line = process.stdout.readline()
            assert line, printed
            printed += line
        self._http_address = "".join(re.findall(r"HTTP on ([\d.:]+)", printed))

    def run(self, command: str, expected: str) -> str:
        """Run one command and return its output.

        A cluster needs time to react to a fault. If the output differs from `expected`, the command is therefore
        repeated, but only if it shows the status or if one of the two outputs is an error from an election.
        """
        words = shlex.split(command)
        if words[0] == "curl":
            url = words[-1].replace(HTTP_ADDRESS, self._http_address)
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(url, timeout=WAIT_SECONDS_MAX) as stream:
                return b"".join(itertools.islice(stream, len(expected.splitlines()))).decode()
        assert words[0] == "boreal", command
        # Without --data, `boreal sql` would prefer a node that is installed on this machine.
        arguments = [*words[1:], "--data", self._data]
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            output = subprocess.run(
                [*_BOREAL, *arguments],
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                cwd=self._directory,
                env=self._environment,
                timeout=WAIT_SECONDS_MAX,
            ).stdout
            may_change = "status" in words or any(_ELECTION_ERROR.match(each) for each in (output, expected))
            matches = comparable(command, output) == comparable(command, expected)
            if matches or not may_change or time.monotonic() > deadline:
                return output
            time.sleep(0.2)
