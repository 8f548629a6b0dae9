# Shortcuts for contributors. To use Pontoon, `go build` and `go test ./...` are enough.

PKG      ?= ./...
FUZZTIME ?= 30s
COUNT    ?= 50
BENCH    ?= .
DURATION ?= 10m
SEED     ?= 0
MEMORY   ?= 512
SUITE    ?=
DIR      ?= build/soak-$(shell git describe --always --dirty)
SIM      ?= -sim.duration=1h -sim.seed=1000000
GO_IMAGE   ?= $(shell sed -n 's/^ARG GO_IMAGE=//p' deploy/Dockerfile)
ETCD_IMAGE ?= $(shell sed -n 's/^FROM //p' docs/reference/docker.md)
VERSION   = $(shell sed -n 's/^const version = "\(.*\)"/\1/p' main.go)

# The name and email address of the packages' maintainer, for example: Jane Doe <jane@example.org>
MAINTAINER ?=
export MAINTAINER

.PHONY: help test etcd race lint fuzz stress sweep chaos soak in-use attack bench ci clean sim overload mutants
.PHONY: prepare-release release release-data generate pictures module-path compare compare-pauses compare-features clients helm docker

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-16s %s\n", $$1, $$2 }' Makefile

test: ## run the tests, as the README does
	go test ./...

race: ## run the same tests with the race detector
	go test -race ./...

lint: ## gofmt, vet, staticcheck, Biome, tidy modules, and the rules of internal/testing/lint
	./.ci/run format modules vet staticcheck javascript
	go test -run TestLint ./internal/testing/lint

mutants: ## add each bug listed in internal/testing/lint, and show which test catches it: about ten minutes; MUTANT selects some
	go test -v -count=1 -timeout 0 -tags mutants -run '^TestMutants$$/($(MUTANT))' ./internal/testing/lint

fuzz: ## run every fuzz target for FUZZTIME (30s), in PKG (./...)
	@set -e; for pkg in $$(go list $(PKG)); do \
		for target in $$(go test -list '^Fuzz' $$pkg); do \
			case $$target in Fuzz*) ;; *) continue ;; esac; \
			echo "== $$pkg $$target"; \
			go test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) $$pkg; \
		done; \
	done

stress: ## run the tests RUN (a pattern) COUNT (50) times under the race detector
	@test -n '$(RUN)' || { echo 'say which: make stress RUN=TestName' >&2; exit 2; }
	go test -race -count=$(COUNT) -run '$(RUN)' $(PKG)

chaos: ## break the network and the processes of a cluster for DURATION (10m), as root; SEED repeats a run
	go test -v -timeout 0 -tags long -run '^TestProcess(Chaos|Transactions|DiskCompletelyFull)$$' ./tests/stress -chaos.duration $(DURATION) -chaos.seed $(SEED)

soak: ## combine all kinds of faults for DURATION (10m) in total, as root; resumes the run in DIR
	go test -v -count=1 -timeout 0 -tags long -run '^TestSoak$$' ./tests/stress -soak.dir '$(abspath $(DIR))' -soak.duration $(DURATION) -chaos.seed $(SEED)

in-use: ## run applications and maintenance on a full cluster for DURATION (10m), as root; MEMORY (512) MiB per member
	go test -v -count=1 -timeout 0 -tags long -run '^TestClusterInUse$$' ./tests/stress -inuse.duration $(DURATION) -inuse.memory $(MEMORY)

helm: ## test the Kubernetes guides in the kubectl CONTEXT, with IMAGE (REPOSITORY:TAG): about 15 minutes
	@test -n '$(CONTEXT)' -a -n '$(IMAGE)' || { echo 'set CONTEXT and IMAGE, as in: make helm CONTEXT=kind-kind IMAGE=localhost/pontoon:test' >&2; exit 2; }
	go test -v -count=1 -timeout 0 -tags long -run '^TestHelm$$' ./tests/docs -helm.context '$(CONTEXT)' -helm.image '$(IMAGE)'

docker: ## test docs/reference/docker.md in your Docker engine, with the base images GO_IMAGE and ETCD_IMAGE: about 5 minutes
	go test -v -count=1 -timeout 0 -tags long -run '^TestDocker$$' ./tests/docs -docker.go '$(GO_IMAGE)' -docker.etcd '$(ETCD_IMAGE)'

sweep: ## damage every bit of a member's files, and start from what a power loss leaves after each system call
	go test -v -timeout 60m -tags long -run '^(TestDamageIsDetected|TestCrashImages)$$' ./internal/replication/storage -sweep.all -crash.all
	go test -tags long -run '^TestSnapshotDamage$$' ./internal/data/kv

sim: ## run the large recovery searches, then simulate clusters: SIM='-sim.duration=1h -sim.seed=1000000'
	go test -v -tags long -timeout 0 -run '^TestLarge' ./internal/replication/handshake
	go test -run 'TestSim$$' -timeout 0 . $(SIM)

overload: ## attack a process with thousands of connections, for minutes, and print what it cost
	go test -v -timeout 20m -tags long -run '^(TestOverload|TestDescriptors)$$' ./tests/stress -overload.full

attack: ## attack a member with little memory for DURATION (10m), as root; SEED repeats a run
	go test -v -timeout 0 -tags long -run '^TestAttack$$' ./tests/stress -attack.duration $(DURATION) -attack.seed $(SEED)

clients: ## run random mixes of prompt, slow and frozen clients for DURATION (10m); SEED is the first seed
	go test -v -count=1 -timeout 0 -tags long -run '^TestRandomClients$$' ./internal/frontend/etcdapi -clients.duration $(DURATION) -clients.seed $(SEED)

bench: ## run the benchmarks BENCH (all) in PKG
	go test -run '^$$' -bench '$(BENCH)' -benchmem $(PKG)

prepare-release: generate pictures release-data ## update all generated files that a release must contain

release: ## build the last commit into dist/: archives, packages and checksums; COSIGN_KEY signs them
	VERSION=$(VERSION) tools/release.sh

release-data: ## save a data directory of the last commit, which all later versions must read
	go test -count=1 -run '^TestReleasedData$$' ./tests/process -release.keep $$(git rev-parse --short=8 HEAD)

generate: ## update docs/reference/*.gen.md, docs/reference/performance.svg, and deploy/kubernetes.yaml, which needs helm
	go test -count=1 -tags long -run '^TestGenerated' ./tests/docs ./tests/deploy ./internal/frontend/httpapi -update
	@command -v helm >/dev/null || { echo 'could not update deploy/kubernetes.yaml: install helm' >&2; exit 2; }

pictures: ## update the screenshots in docs from a running demo; needs Chromium
	go test -count=1 -tags long -run '^TestPictures$$' ./tests/console -console.pictures '$(CURDIR)/docs'

module-path: ## change the module path everywhere: MODULE=example.org/pontoon
	tools/set-module-path.sh '$(MODULE)'

etcd: ## run the tests that were written for etcd: SUITE=differences, for example; docs/contributing/testing.md lists the suites
	go run -C tests/etcd . $(SUITE)

compare: ## measure etcd and Pontoon, and print the figures of docs/reference/performance.md: about 40 minutes; RUN selects tests
	go test -C tests/etcd/compare -v -timeout 0 -run '$(RUN)'
	$(if $(RUN),,$(MAKE) compare-pauses compare-features)

compare-pauses: ## a part of compare: time the pauses of a swap from etcd, and of an upgrade from format 12
	go test -C tests/etcd/swap -tags long -v -count=1 -run '^TestPause$$'
	$(MAKE) bench BENCH=LeaveFormat12 PKG=./internal/data/kv

compare-features: ## the last part of compare: time each feature beside etcd; FEATURES='-only leases' selects some
	go build -C tests/etcd -o '$(CURDIR)/build/compare/etcd' go.etcd.io/etcd/server/v3
	go build -C tests/etcd -o '$(CURDIR)/build/compare/' go.etcd.io/etcd/etcdctl/v3 go.etcd.io/etcd/etcdutl/v3 ./sweep
	go build -o build/compare/ .
	build/compare/sweep -etcd build/compare/etcd -pontoon build/compare/pontoon $(FEATURES)

ci: ## everything a commit has to pass
	./.ci/run

clean: ## remove what builds leave behind; the data in pontoon-*/ stays
	rm -f pontoon .build.lock *.test *.prof
