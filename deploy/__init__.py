"""Running and operating a node: configuration, composition root and command line."""

VERSION = "0.3.0"
COMMIT_FILE = "deploy/COMMIT"
"""The file in which a wheel, an sdist or a host package records its commit. A checkout has none."""


def commit() -> str:
    """Return the abbreviated commit of this build, or "unknown". Uncommitted changes do not affect the result."""
    return commit_record().partition(" ")[0]


def committed_at() -> int:
    """Return the Unix time of this build's commit, or 0 if it is not known."""
    return int(commit_record().partition(" ")[2] or 0)


def commit_record() -> str:
    """Return the content of `COMMIT_FILE`: the abbreviated commit and its Unix time, or "unknown"."""
    import subprocess  # not at the top, because every process imports this module
    from pathlib import Path

    root = Path(__file__).parent.parent
    if (root / COMMIT_FILE).exists():
        return (root / COMMIT_FILE).read_text("ascii")
    # Without --git-dir, git would also search the parent directories, which may belong to another project.
    command = ["git", f"--git-dir={root / '.git'}", "rev-list", "--max-count=1", "--timestamp", "HEAD", "--"]
    try:
        seconds, name = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    except OSError, subprocess.CalledProcessError:
        return "unknown"
    return f"{name[:8]} {seconds}"
