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

env:
  GOCACHE: /tmp/go/build
  GOMODCACHE: /tmp/go/modules
  STATICCHECK_CACHE: /tmp/go/staticcheck

jobs:
  default:
    strategy:
      fail-fast: false
      matrix:
        go: [oldstable, stable]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: ${{ matrix.go }}
          cache: false # this action would update its cache only when the dependencies change
      - uses: actions/cache@v5
        with:
          path: /tmp/go
          key: go-${{ matrix.go }}-${{ hashFiles('**/go.mod') }}-${{ github.sha }}
          restore-keys: go-${{ matrix.go }}-${{ hashFiles('**/go.mod') }}-
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo --preserve-env=GOCACHE,GOMODCACHE,STATICCHECK_CACHE env "PATH=$PATH" .ci/run
      - run: sudo chown -R "$USER" /tmp/go # so that the cache can be saved

  macos: # .ci/run needs Linux, so this job runs only the README's tests
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
      - run: go test ./...

  windows: # members do not run on Windows, so this job runs only commands that need no cluster
    runs-on: windows-2025
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
      - shell: bash # unlike PowerShell, bash stops at the first command that fails
        run: |
          go build -o pontoon.exe .
          ./pontoon.exe secret > cluster.secret
          ./pontoon.exe ca --secret-file cluster.secret | grep 'BEGIN CERTIFICATE'
          printf '{"key":"k","value":"v"}\n{"end":true,"items":1,"revision":1}\n' | ./pontoon.exe verify -

  helm: # follows the guides for Kubernetes in a real cluster
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04 # has Docker, kind, kubectl and Helm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - run: kind create cluster --wait 5m
      - run: docker build -t localhost/pontoon:test -f deploy/Dockerfile .
      - run: kind load docker-image localhost/pontoon:test
      - run: make helm CONTEXT=kind-kind IMAGE=localhost/pontoon:test

  docker: # follows docs/reference/docker.md in a real engine
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04 # has Docker and Compose
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - run: go build -C tests/etcd -o "$RUNNER_TEMP/bin/" go.etcd.io/etcd/etcdctl/v3
      - run: PATH="$RUNNER_TEMP/bin:$PATH" make docker

  long:
    name: ${{ matrix.step }}
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        step: [vulnerabilities, toolchain, repeat, long, deploy, stress, mutants, etcd, kubernetes, programs]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade tests build earlier commits
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: oldstable
          cache: false
      - uses: actions/cache/restore@v5
        with:
          path: /tmp/go
          key: go-oldstable-${{ hashFiles('**/go.mod') }}-${{ github.sha }}
          restore-keys: go-oldstable-${{ hashFiles('**/go.mod') }}-
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo --preserve-env=GOCACHE,GOMODCACHE,STATICCHECK_CACHE env "PATH=$PATH" .ci/run ${{ matrix.step }}
