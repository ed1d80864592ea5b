# Changes get `.ci/run` on the oldest Python and `make test` on the others. The checks before a release run nightly and for tags.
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
    # The tests install Debian's packages, and start their own Docker engine.
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged --init --shm-size 8g --volume /tmp
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
    steps:
      - uses: actions/checkout@v4
      - run: ${{ matrix.python == '3.11' && '.ci/run' || 'make test' }}

  release-check:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: python:3.11-bookworm
      options: --privileged --init --shm-size 8g --volume /tmp
    strategy:
      fail-fast: false
      matrix:
        steps: [matrix, long, mutant]
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: make release-check ARGS="--only ${{ matrix.steps }}"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: release-check-${{ matrix.steps }}
          path: build/release-check/*.log
