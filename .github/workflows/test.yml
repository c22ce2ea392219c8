# This workflow passes actionlint, but has not run yet. Boreal itself has never run on macOS or in a container engine.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        target: [test, test-rest]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # the upgrade tests run earlier commits
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make ${{ matrix.target }}

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make audit

  macos:
    runs-on: macos-15
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make .venv/.run-ready
      - name: Start a node, write and read
        timeout-minutes: 3
        run: |
          make run &
          until .venv/bin/boreal sql -c "SELECT 1"; do sleep 1; done
          .venv/bin/boreal sql -c "CREATE TABLE t AS SELECT generate_series(1, 100000) AS n"
          .venv/bin/boreal sql -c "SELECT sum(n) FROM t" | grep 5000050000

  container:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - run: |
          docker compose up --build --detach --wait h1
          export BOREAL_JOIN_TOKEN=$(docker compose exec -T h1 boreal fleet token --reusable)
          docker compose up --build --detach --wait
      - name: Write on one host, and read on another
        run: |
          docker compose exec -T h1 boreal --version | grep "${GITHUB_SHA:0:8}"
          docker compose exec -T h1 boreal cluster create shop
          docker compose exec -T h1 boreal sql shop -c "CREATE TABLE t AS SELECT 'replicated' AS note"
          docker compose exec -T h2 boreal sql shop -c "TABLE t" | grep replicated
      - if: failure()
        run: docker compose logs

  fuzz:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make pytest TESTS="-m release tests/cluster/test_upgrades.py"
      - run: make fuzz MINUTES=60
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: fuzz
          path: |
            build/fuzz/
            tests/failed_seeds.txt
