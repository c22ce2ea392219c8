"""Records the README's failover as docs/failover.svg. Run `python -m tests.docs.record_failover` on an idle machine.

Each line appears when the command printed it. Long lines are cut, the password is hidden, and the server shows only its
first line. A viewer without animation sees the final screen.
"""

from __future__ import annotations

import html
import re
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.docs.transcript import ROOT, Reader

COLUMNS = 100
LINE_PIXELS = 18
FINAL_PAUSE_SECONDS = 10
COLORS = {"$ boreal sandbox": "#ff7b72", "$": "#79c0ff", "Check in us-east-2": "#7ee787"}


def session(reader: Reader) -> Iterator[str]:
    """Run the quick start, and yield its commands and their output. Fail if a command does."""
    serve, kill = "boreal serve --regions us-east-1,us-east-2,us-west-2", "boreal sandbox kill us-east-1"
    yield f"$ {serve}"
    yield next(reader.spawn(serve)[1])
    processes = []
    for command in ("boreal cluster create shop --multi-region", "boreal load shop --seconds 10"):
        yield f"$ {command}"
        process, lines = reader.spawn(command)
        processes.append(process)
        for line in lines:
            yield re.sub(r":\w+@", ":PASSWORD@", line)
            if line.startswith("   4 s"):
                yield f"$ {kill}    # in another terminal"
                processes.append(reader.spawn(kill)[0])
    for process in processes:
        assert process.wait() == 0, (process.args, process.communicate())


def render(lines: list[tuple[float, str]]) -> str:
    """Return an SVG image that shows each line from its time in seconds, in a loop."""
    seconds = lines[-1][0] + FINAL_PAUSE_SECONDS
    styles, texts = "", ""
    for row, (at, line) in enumerate(lines):
        color = next((color for start, color in COLORS.items() if line.startswith(start)), "#e6edf3")
        shown = html.escape(line if len(line) <= COLUMNS else line[: COLUMNS - 1] + "…")
        styles += f"@keyframes r{row}{{0%{{opacity:0}}{at / seconds:.1%}{{opacity:1}}}}\n"
        place = f'x="16" y="{26 + row * LINE_PIXELS}"'
        texts += f'<text {place} fill="{color}" style="animation-name:r{row}">{shown}</text>\n'
    width, height = COLUMNS * 8 + 20, len(lines) * LINE_PIXELS + 26
    return f"""<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {height}">
<style>
text{{font:13px Menlo,Consolas,monospace;white-space:pre;animation:{seconds:.1f}s step-end infinite}}
@media (prefers-reduced-motion){{text{{animation-duration:0s}}}}
{styles}</style>
<rect width="100%" height="100%" rx="8" fill="#0d1117"/>
{texts}</svg>
"""


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, Reader(Path(directory)) as terminals:
        began, recorded = time.monotonic(), []
        for printed in map(str.rstrip, session(terminals)):
            print(printed)
            recorded.append((time.monotonic() - began, printed))
    (ROOT / "docs/failover.svg").write_text(render(recorded), "utf-8")
