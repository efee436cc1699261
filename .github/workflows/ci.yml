name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        # The oldest supported Python, and the newest release.
        python: ["3.14", "3.15"]
        # The commands of .ci/run.
        command: [./test.sh, ./test.sh check, ./test.sh smoke]
    # As root on Debian, test.sh installs Chromium.
    container:
      image: python:${{ matrix.python }}-trixie
      # An init process reaps killed servers. The drills create network namespaces.
      options: --init --privileged --shm-size 4g
    env:
      # Not the distribution's own Python, which the image has too.
      PYTHON: /usr/local/bin/python3
    steps:
      - uses: actions/checkout@v5
      - run: apt-get update -qq && apt-get install -y -qq iproute2 procps systemd
      # The checkout belongs to another user, and tests ask git for its files.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: matrix.command == './test.sh smoke'
        uses: ./.github/actions/toolchains
      - run: ${{ matrix.command }}

  macos:
    runs-on: macos-latest
    timeout-minutes: 30
    # It blocks no change until it has passed on a real Mac.
    continue-on-error: true
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      # With CI=true, the tests that need Linux would fail instead of being skipped.
      - run: CI=false ./test.sh
      - if: ${{ !cancelled() }}
        run: |
          brew install toxiproxy
          for a in 127.0.0.2 127.0.1.1 127.0.1.2 127.0.1.3; do sudo ifconfig lo0 alias "$a" up; done
          ./fast-try.sh chaos
