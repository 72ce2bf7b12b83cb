# Described in docs/internals/testing.md. Check changes with scripts/lint/check-workflows.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: node:26-bookworm # Debian 12 as root, with Node.js, g++ and Git
      # Tests create network namespaces and mounts, and kill processes whose children an init must reap.
      options: --privileged --init --shm-size=2g --sysctl net.ipv6.conf.all.disable_ipv6=0
    env:
      RELEASE: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # tests run the code of earlier releases
          persist-credentials: false
      - name: Prepare the container
        # The runner's account owns these directories, and Git and pip distrust those of another account.
        run: |
          chown -R root:root "$GITHUB_WORKSPACE" "$HOME"
          apt-get update -qq
          apt-get install -yqq --no-install-recommends python3-venv systemd
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Install Python
        # Debian's own is older, and the builds of setup-python need a newer glibc.
        run: |
          micromamba create -qy --prefix /opt/python --override-channels --channel conda-forge "python=$(cat .python-version)"
          echo /opt/python/bin >>"$GITHUB_PATH"
      - if: env.RELEASE == 'false'
        run: .ci/run
        timeout-minutes: 30
      - if: env.RELEASE == 'true'
        run: .ci/run --release

  smoke:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        id: python
        with:
          python-version-file: .python-version
      - if: runner.os == 'macOS'
        run: ./cs test tests/smoke tests/unit/system
        env:
          PYTHON: ${{ steps.python.outputs.python-path }}
      - if: runner.os == 'Windows'
        run: .\cs.cmd test tests/smoke tests/unit/system
        env:
          PYTHON: ${{ steps.python.outputs.python-path }}
