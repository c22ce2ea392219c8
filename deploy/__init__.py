"""Running and operating a node: configuration, composition root and command line."""

VERSION = "0.2.0"
COMMIT_FILE = "deploy/COMMIT"
"""The file in which a wheel, an sdist or a host package records its commit. A checkout has none."""


def commit() -> str:
    """Return the abbreviated commit of this build, or "unknown". Uncommitted changes do not affect the result."""
    import subprocess  # not at the top, because every process imports this module
    from pathlib import Path

    root = Path(__file__).parent.parent
    if (root / COMMIT_FILE).exists():
        return (root / COMMIT_FILE).read_text("ascii")
    # Without --git-dir, git would also search the parent directories, which may belong to another project.
    command = ["git", f"--git-dir={root / '.git'}", "rev-parse", "--verify", "HEAD"]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout[:8]
    except OSError, subprocess.CalledProcessError:
        return "unknown"
