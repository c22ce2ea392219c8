"""Tests of the portable operating system layer. A Python process uses it if its environment includes `PORTABLE`."""

from pathlib import Path

_HERE = Path(__file__).parent
PORTABLE = {"PYTHONPATH": f"{_HERE / 'site'}:{_HERE.parents[1]}:{_HERE.parents[1] / 'deploy/tools/launcher'}"}
