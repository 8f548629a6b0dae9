# The checks are defined in .ci/run, so that they are the same on every machine. The script runs as root, because it
# installs packages, and because some tests need network namespaces and loop devices. It also uses micromamba to install
# programs.
name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # This job also runs every night, to report vulnerabilities that were published after the last commit.
  default:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false # the action would save the runner user's caches, not root's
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo env "PATH=$PATH" .ci/run

  long:
    name: ${{ matrix.step }}
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        step: [long, deploy, stress, mutants, etcd, kubernetes, programs]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo env "PATH=$PATH" .ci/run ${{ matrix.step }}
