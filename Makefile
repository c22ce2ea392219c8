# `make run` and `make test` do all their own set-up on a machine that has Python 3.11, make and git.
# The distribution's Python first: it is built with profile-guided optimization, which those of version managers often are not, and
# does up to 1.2 times as many transactions (docs/internals/experiments.md).
USABLE := import ensurepip, sys; sys.exit(sys.version_info < (3, 11))
PYTHON ?= $(or $(shell for each in /usr/bin/python3 python3; do $$each -c '$(USABLE)' 2>/dev/null && echo $$each && break; done),python3)
VENV := .venv
BIN := $(VENV)/bin

# Some environments keep Python from saving what it has compiled. The tests start some hundred processes, and each would compile all of it.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: run check test lint docs soak hosts clean

$(VENV)/.run-ready: pyproject.toml
	test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	$(BIN)/pip install -q -e .
	touch $@

# Without compiling all that is installed: the tests import a small part, which is compiled then.
$(VENV)/.test-ready: pyproject.toml
	test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	$(BIN)/pip install -q --no-compile -e '.[test]'
	touch $@

run: $(VENV)/.run-ready
	$(BIN)/boreal start

# Builds the documentation site into build/site. A broken link in any Markdown file of the repository fails the build.
docs: $(VENV)/.test-ready
	$(BIN)/mkdocs build --strict

lint: docs
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache --no-logo
	$(BIN)/mypy

# For after every change: all tests of these folders but those marked `long`. What is slowest is shown at the end: if that is more than a
# second, it wants the mark.
CHECKED := tests/journal tests/storage tests/frontend/types tests/frontend/sql tests/frontend/wire \
	tests/compat/test_sql.py tests/compat/test_newer_functions.py

check: lint
	$(BIN)/python -m pytest -n 2 --dist loadgroup -m 'not long' --durations=5 --durations-min=1 $(CHECKED)

# Tests of whole clusters of processes follow one another in one story, and want the machine for themselves.
CLUSTERS := tests/cluster/test_three_regions.py tests/cluster/test_lock_waits.py tests/cluster/test_local_cluster.py tests/cluster/chaos
APART := $(CLUSTERS:%=--ignore=%) --ignore=tests/hosts

# Three at once on two cores: a fifth of the time a test waits, for a disk or a node.
test: lint
	$(BIN)/python -m pytest -n 3 --dist loadgroup $(APART)
	$(BIN)/python -m pytest $(CLUSTERS)

soak: $(VENV)/.test-ready
	$(BIN)/pip install -q --no-compile -e '.[soak]'
	BOREAL_SOAK=1 $(BIN)/python -m pytest -n 2 --dist loadgroup $(APART)
	BOREAL_SOAK=1 $(BIN)/python -m pytest $(CLUSTERS)
	$(BIN)/python -m pytest tests/hosts

# Deploys, upgrades and replaces three hosts with systemd and sshd (docs/guides/deploy.md). Needs root, and the Debian
# packages mmdebstrap, systemd-container, iproute2 and openssh-client.
hosts: $(VENV)/.test-ready
	$(BIN)/pip install -q --no-compile -e '.[soak]'
	$(BIN)/python -m pytest tests/hosts

clean:
	rm -rf $(VENV) build dist *.egg-info
