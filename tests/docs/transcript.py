"""Replays the shell commands in a documentation page, in order, as a reader with several terminals would.

An `sh` block shows commands without output. Of these, `boreal demo` and `boreal serve` are started in the background on
free ports. `boreal load` runs until a `text` block shows its last lines, or the page ends, and must pass its check. A
`console` block shows commands after `$ `, each followed by its output. Values that vary between runs are masked.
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
from collections.abc import Iterator
from pathlib import Path

from loadtest.target import foreign_environment

ROOT = Path(__file__).parents[2]
WAIT_SECONDS_MAX = 60

_BOREAL = [sys.executable, "-m", "deploy.cli"]
_ELECTION_ERROR = re.compile(r"\b(57P03|40003)\b")
_SERVERS = {"demo": ("boreal-data", "--http-port"), "serve": ("boreal-service", "--api-port")}
_VARYING = {
    r"\d{4}-\d\d-\d\dT[\d:.]+Z": "TIME",
    r"\b0/[0-9A-F]+": "LSN",
    r"(?<=ends in )[0-9a-f]+": "HASH",  # Before TXID, because a hash can have a long run of digits.
    r"\d{12,}": "TXID",
    r"[\d,]+(?= acknowledged)": "COUNT",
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


def abbreviates(shown: str, output: str) -> bool:
    """Check whether `shown` is `output`, apart from blank lines and trailing spaces. `…` stands for any text."""
    shown, output = ("\n".join(each.rstrip() for each in text.splitlines() if each.strip()) for text in (shown, output))
    return re.fullmatch(".*".join(map(re.escape, shown.split("…"))), output, re.DOTALL) is not None


def exchanges(block: str) -> Iterator[tuple[str, str]]:
    """Yield (command, output) for each `$ ` prompt. A command continues on lines that are inside its double quotes."""
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        match = re.match(r'((?:[^"\n]|"(?:\\.|[^"\\])*")*)\n', part)
        assert match is not None, part
        yield match[1], part[match.end() :]


class Reader:
    """Runs documented commands in `directory`. Use it as a context manager, which stops them at the end."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._processes = contextlib.ExitStack()
        self._data = ""
        self._load: subprocess.Popen[str] | None = None

    def __enter__(self) -> Reader:
        return self

    def __exit__(self, *exception: object) -> None:
        self._processes.close()

    def follow(self, page: str) -> int:
        """Run the page's commands and assert that they print what it shows. Return the number of commands compared."""
        compared = 0
        for language, block in re.findall(r"^```(sh|console|text)\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
            if language == "sh":
                for command in re.findall(r"^boreal [^#\n]*", block, re.MULTILINE):
                    self._start(command)
            elif language == "text":
                assert self._end_load()[-len(masked(block)) :] == masked(block)
            for command, expected in exchanges(block):
                output = self._run(command, expected)
                assert masked(output) == masked(expected), f"$ {command}\n{output}"
                compared += 1
        if self._load:
            self._end_load()
        return compared

    def spawn(self, command: str) -> tuple[subprocess.Popen[str], Iterator[str]]:
        """Start a `boreal` command, and return its process and its lines of output. A server gets free ports."""
        program, *arguments = shlex.split(command)
        assert program == "boreal", command
        if is_server := arguments[0] in _SERVERS:
            self._data, port = _SERVERS[arguments[0]]
            arguments += ["--pg-port", "0", port, "0"]
        process = subprocess.Popen(
            [*_BOREAL, *arguments, "--data", self._data],  # never a database that is installed on this machine
            stdout=subprocess.PIPE,
            stderr=None if is_server else subprocess.STDOUT,
            text=True,
            cwd=self._directory,
            env={**foreign_environment(), "PYTHONPATH": str(ROOT)},
        )
        self._processes.enter_context(process)
        self._processes.callback(process.kill)
        self._processes.callback(process.wait, WAIT_SECONDS_MAX)
        self._processes.callback(process.terminate)
        assert process.stdout is not None
        return process, process.stdout

    def _start(self, command: str) -> None:
        name = command.split()[1]
        if name in _SERVERS:
            _, lines = self.spawn(command)
            assert any(("Ctrl-C" if name == "demo" else "is ready") in line for line in lines)
        elif name == "load":
            self._load, lines = self.spawn(f"{command} --seconds 0")
            assert any(line.count("tx/s") == 2 for line in lines)
        else:
            _output(self.spawn(command)[0])

    def _end_load(self) -> list[str]:
        load, self._load = self._load, None
        assert load is not None
        load.send_signal(signal.SIGINT)
        return masked(_output(load))

    def _run(self, command: str, expected: str) -> str:
        """Return a command's output. Repeat it after an error from an election, which follows a fault."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            process, lines = self.spawn(command)
            if command.startswith("boreal stream"):
                return "".join(itertools.islice(lines, len(expected.splitlines())))
            output, _ = process.communicate(timeout=WAIT_SECONDS_MAX)
            if not _ELECTION_ERROR.search(output) or time.monotonic() > deadline:
                return output
            time.sleep(0.2)


def _output(process: subprocess.Popen[str]) -> str:
    output, _ = process.communicate(timeout=WAIT_SECONDS_MAX)
    assert process.returncode == 0, output
    return output
