# Changes get `.ci/run`. The release gate runs nightly and for tags, and all remaining tests nightly.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests unpack Debian's packages, and start their own Docker engine. That engine needs the host's cgroup namespace:
    # the root of a private one has processes, so cgroup v2 passes no memory controller to the groups below it.
    container:
      image: python:3.15-bookworm
      options: --privileged --cgroupns host --init --shm-size 8g --volume /tmp
    steps:
      - uses: actions/checkout@v6
      # The checkout belongs to the runner's user, and the action trusts it only during its own step.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run

  # CI leaves no test out, and many need Linux. So this job installs as `make dev` does, and runs a job and a workflow.
  macos:
    runs-on: macos-15
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make dev ARGS=--help
      - run: .venv/bin/python ops/release/smoke.py

  # The other jobs build their images from Debian's packages. This one runs compose.yaml with the official ones.
  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make compose-test ARGS=--official
      - if: github.event_name != 'pull_request' && github.event_name != 'push'
        run: make cluster-test ARGS=--official

  release-check:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: python:3.15-bookworm
      options: --privileged --cgroupns host --init --shm-size 8g --volume /tmp
    strategy:
      fail-fast: false
      matrix:
        steps: [long-tests, long-chaos, split-workers, celery-5.6, matrix-oldest, matrix-newest]
    steps:
      - uses: actions/checkout@v6
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
      - run: make release-check ARGS="--only ${{ matrix.steps }}"
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: release-check-${{ matrix.steps }}
          path: build/release-check/*/*.log

  further-tests:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: python:3.15-bookworm
      options: --privileged --cgroupns host --init --shm-size 8g --volume /tmp
    strategy:
      fail-fast: false
      matrix:
        command:
          - make test-long PYTEST_ARGS="-n 4 -m 'long and not (gate or search)'"
          - .venv/bin/python ops/release/matrix.py oldest -m 'slow and not (gate or long)'
          - .venv/bin/python ops/release/matrix.py newest -m 'slow and not (gate or long)'
    steps:
      - uses: actions/checkout@v6
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
      - run: make services install
      - run: ${{ matrix.command }}

  search:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: python:3.15-bookworm
      options: --init --shm-size 8g --volume /tmp
    steps:
      - uses: actions/checkout@v6
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: make search MINUTES=120
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: search
          path: build/search
