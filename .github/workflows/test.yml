# Runs all checks on Linux, and what can run without servers on Windows and macOS. The release calls it too.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 20
          package-manager-cache: false
      - name: Install Java. The last version is the default, and the other has virtual threads
        uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: |
            25
            17
      - uses: actions/setup-go@v7
        with:
          go-version-file: clients/go/dev/go.mod
          cache: false
      - name: Allow user namespaces, in which some tests hide a part of the system
        run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      - name: Install micromamba, which brings actionlint and the servers for object storage and Kubernetes
        uses: mamba-org/setup-micromamba@v3
      - name: Let the other users of some tests reach the checkout
        run: chmod o+x "$HOME"
      - name: Run all checks as root, since some tests act as other users
        run: sudo --preserve-env env "PATH=$PATH" .ci/run

  # These runners have no Redis, so the store is SQLite.
  native:
    strategy:
      fail-fast: false
      matrix:
        system: [windows-2025, macos-15]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    env:
      LEASEHOLD_PROGRAM: ${{ github.workspace }}/target/debug/leasehold${{ startsWith(matrix.system, 'windows') && '.exe' || '' }}
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.12"
      - name: Run the unit tests
        run: cargo test --locked -p leasehold-core -p leasehold -p leasehold-cli --lib --bins --test windows
      - run: cargo build --locked --package leasehold-cli
      - name: Test `run` for its exit code, mutual exclusion, and the end of its command
        run: |
          exits() { local code=0; "$LEASEHOLD_PROGRAM" "${@:2}" || code=$?; test "$code" = "$1"; }
          exits 3 run a -- python -c 'raise SystemExit(3)'
          exits 0 acquire b --ttl 5m
          exits 75 run b --wait 0s -- python -c pass
          exits 70 run c --ttl 3s --no-renew -- python -c 'import time; time.sleep(6); open("late", "w")'
          sleep 6
          test ! -e late
      - name: Run the client conformance suite
        env:
          PYTHONPATH: clients/python/src
        run: python clients/check.py --driver --store sqlite -- python clients/python/tests/driver.py
      - name: Run the end-to-end tests for Windows
        if: runner.os == 'Windows'
        env:
          LEASEHOLD_WINDOWS_PROGRAM: ${{ env.LEASEHOLD_PROGRAM }}
        working-directory: clients/windows
        run: python -m pip install --constraint ../python/requirements.in pytest pytest-timeout hatchling && python -m pytest
