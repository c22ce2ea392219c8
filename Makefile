# `make run` and `make test` need only the Python of .python-version, make and git, and install everything else.
PYTHON_VERSION := $(shell cat .python-version)
PYTHON ?= python$(PYTHON_VERSION) python3
USABLE := import ensurepip, sys; sys.exit("%d.%d" % sys.version_info[:2] != "$(PYTHON_VERSION)")
NO_PYTHON := Boreal needs Python $(PYTHON_VERSION) with its venv module, so install that with your package manager or \
	with "uv python install $(PYTHON_VERSION)", and run make again
# The path is resolved, because the accounts of `boreal serve` cannot follow a link in a private home directory.
OWN_PATH := import os, sys; print(os.path.realpath(sys.executable))
first_usable = $(shell for each in $(1); do $$each -c '$(USABLE)' 2>/dev/null && $$each -c '$(OWN_PATH)' && break; done)
VENV := .venv
BIN := $(VENV)/bin

# Some environments disable the bytecode cache. The tests start hundreds of processes, and without the cache each one
# would compile every module again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: install lock audit run check test pytest test-rest release-check fuzz lint docs hosts benchmarks clean

# An environment is replaced if its interpreter is gone or unsupported.
CREATE_VENV = $(if $(call first_usable,$(BIN)/python),,\
	$(or $(call first_usable,$(PYTHON)),$(error $(NO_PYTHON))) -m venv $(if $(wildcard $(VENV)/pyvenv.cfg),--clear) $(VENV))

# Every download is checked against the hashes in the lock file, including the tools that build a dependency. The pip
# that comes with Python cannot take hashes from constraints, so it first installs the locked pip. A checkout has no
# hash, so Boreal is installed without its dependencies, which the next step adds to the installed `boreal-db`.
LOCK := deploy/constraints.txt
PIP_INSTALL := $(BIN)/pip install -q -c $(LOCK) --build-constraint $(LOCK)
INSTALL_BOREAL := $(PIP_INSTALL) --no-require-hashes --no-deps

$(VENV)/.pip-ready: pyproject.toml $(LOCK)
	$(CREATE_VENV)
	sed -n '/^pip==/,/[^\\]$$/p' $(LOCK) > $(VENV)/pip.txt
	$(BIN)/python -m pip install -q --require-hashes -r $(VENV)/pip.txt
	touch $@

$(VENV)/.run-ready: $(VENV)/.pip-ready
	$(INSTALL_BOREAL) -e .
	$(PIP_INSTALL) --require-hashes boreal-db
	touch $@

# `make install VENV=DIRECTORY EXTRAS=backup,mcp` creates an environment that does not need the checkout. Like a
# host package, it omits Locust and pgcli.
EXTRAS := all
install: $(VENV)/.pip-ready
	$(INSTALL_BOREAL) .
	$(PIP_INSTALL) --require-hashes --no-warn-conflicts packaging
	$(BIN)/python -B -m deploy.hosts.requirements $(EXTRAS) > $(VENV)/requirements.txt
	$(PIP_INSTALL) --require-hashes --no-warn-conflicts -r $(VENV)/requirements.txt

# uv is faster than pip, but does not read pip's configuration. To use an index other than PyPI, set
# UV_DEFAULT_INDEX, or run `make test UV=false`, which leaves the installation to pip.
UV := $(PIP_INSTALL) --require-hashes uv && $(BIN)/uv
$(VENV)/.test-ready $(VENV)/.release-ready $(VENV)/.load-ready: $(VENV)/.%-ready: $(VENV)/.pip-ready
	$(INSTALL_BOREAL) -e .
	$(UV) pip install -q --python $(VENV) --require-hashes -c $(LOCK) -b $(LOCK) -r pyproject.toml --extra $* \
		|| $(PIP_INSTALL) --require-hashes --no-compile 'boreal-db[$*]'
	touch $@

# Locks the newest versions that pyproject.toml allows. `make lock UPGRADE=` changes only those that it must.
UPGRADE := --upgrade
RESOLVE := pip compile -q pyproject.toml --universal --python-version $(PYTHON_VERSION) --no-annotate
lock: $(VENV)/.pip-ready
	$(UV) $(RESOLVE) --all-extras --group build --group audit --generate-hashes --custom-compile-command 'make lock' \
		$(UPGRADE) -o $(LOCK)

# Looks up the advisories for the locked versions, and for the oldest ones that pyproject.toml allows a user.
audit: $(VENV)/.pip-ready
	$(PIP_INSTALL) --require-hashes --group audit
	$(UV) $(RESOLVE) --extra all --resolution lowest-direct > $(VENV)/oldest.txt
	$(BIN)/pip-audit --strict --disable-pip -r $(LOCK)
	$(BIN)/pip-audit --strict --disable-pip --no-deps -r $(VENV)/oldest.txt

# Settings come from the environment, as in `BOREAL_PG_PORT=5434 make run`.
run: $(VENV)/.run-ready
	$(BIN)/boreal start

# Builds the documentation site into build/site. A broken link in any Markdown file of the repository fails the build.
# So does a changelog fragment of an unknown kind.
docs: $(VENV)/.test-ready
	$(BIN)/mkdocs build --strict
	$(BIN)/towncrier build --draft --version next > /dev/null

lint: docs
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/python -m tests.docs.vocabulary
	$(BIN)/python -m tests.docs.readability
	$(BIN)/lint-imports --no-cache --no-logo
	$(BIN)/mypy

# Run `make check` after every change. It runs the tests in these paths that are not marked `long`, and lists the
# slowest ones at the end. Mark a test `long` if it takes more than a second.
CHECKED := tests/journal tests/storage tests/frontend/types tests/frontend/sql tests/frontend/wire \
	tests/compat/test_sql.py tests/compat/test_newer_functions.py

check: $(VENV)/.test-ready
	$(MAKE) -j2 lint pytest TESTS="-n 2 -m 'not (long or slow or release)' --durations=5 --durations-min=1 \
		$(or $(TESTS),$(CHECKED))"

# `TESTS=tests/journal` limits `make check`, `make test` or `make test-rest` to that folder.
# Use four workers on two cores, because tests often wait for a disk, a timer or a node.
test: $(VENV)/.test-ready
	$(MAKE) -j2 lint pytest TESTS="-n 4 -m 'not (slow or release)' $(TESTS)"

# CI runs this after `make test`.
test-rest: $(VENV)/.test-ready
	$(MAKE) pytest TESTS="-n 4 -m 'slow and not release' $(TESTS)"

# The first command compiles the modules once. Otherwise every worker would. The second one reports any errors.
pytest: $(VENV)/.test-ready
	-$(BIN)/python -m pytest $(TESTS) --collect-only -qq > /dev/null
	$(BIN)/python -m pytest $(TESTS) --cpu-times=10

# `make release-check PARTS="scenarios products"` runs only those parts of tests/release_check.py, without the lint.
release-check: $(VENV)/.release-ready $(if $(PARTS),,lint)
	$(BIN)/python -m tests.release_check $(PARTS)

# `make fuzz MINUTES=5 TESTS=tests/simulation` runs only the generators in that folder.
MINUTES := 30
fuzz: $(VENV)/.release-ready
	$(BIN)/python -m tests.fuzz --minutes $(MINUTES) $(TESTS)

# Test installation, upgrade and replacement on hosts with systemd and sshd (docs/reference/hosts.md). This needs
# root and the Debian packages mmdebstrap, systemd-container, iproute2, nftables and openssh-client.
hosts: $(VENV)/.release-ready
	$(BIN)/python -m pytest -m release tests/hosts

# Measure Boreal and PostgreSQL, and rewrite docs/reference/benchmarks.md. Needs an idle machine and a clean tree.
benchmarks: $(VENV)/.load-ready
	$(BIN)/python -m loadtest.report

clean:
	rm -rf $(VENV) build dist *.egg-info
