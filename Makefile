# holdfast: `make help` lists the targets.
SHELL       := /bin/bash
.DEFAULT_GOAL := help

VERSION     := $(shell scripts/version)
BIN         := bin/holdfast
LINT_VERSION := v2.16.0
NFPM_VERSION := v2.49.1
# internal/testutil/s3test names this version too.
VERSITYGW_VERSION := v1.12.0
# The peer in the tests and the lab. internal/testutil/testenv and go.mod name this version too.
LITESTREAM_VERSION := v0.5.18
export CGO_ENABLED := 0
# Builds, lint and tests share compiled packages only if all of them trim paths.
export GOFLAGS := $(shell go env GOFLAGS) -trimpath

.PHONY: dist release cross docs docs-check
.PHONY: help build deps deps-test demo test test-all unit lint fuzz bench history majors sim soak-sim soak clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-16s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## build bin/holdfast, one static binary
	go build -ldflags "-s -w -X main.version=$(VERSION)" -o $(BIN) ./cmd/holdfast

ARCH := amd64 arm64
dist: build .tools/nfpm-$(NFPM_VERSION) ## build tarballs, .deb and .rpm in dist/; ARCH=amd64 for one architecture
	@VERSION=$(VERSION) scripts/dist .tools/nfpm-$(NFPM_VERSION) $(ARCH)

release: ## dist, the Helm chart and the images (needs buildah and helm); IMAGE=REPOSITORY for the chart
	@scripts/release --check
	@$(MAKE) --no-print-directory dist
	@VERSION=$(VERSION) scripts/release $(ARCH)

.tools/nfpm-$(NFPM_VERSION):
	GOBIN=$(CURDIR)/.tools go install github.com/goreleaser/nfpm/v2/cmd/nfpm@$(NFPM_VERSION)
	@mv .tools/nfpm $@

cross: ## build the client commands for macOS as bin/holdfast-darwin-arm64
	GOOS=darwin GOARCH=arm64 go build -ldflags "-s -w -X main.version=$(VERSION)" -o $(BIN)-darwin-arm64 ./cmd/holdfast

docs: build ## regenerate the command reference, and the alarms' tables and alert rules
	go test ./internal/alarm -run TestGenerated -rewrite
	$(BIN) reference > docs/reference/cli.md

docs-check: build ## fail if docs/reference/cli.md is out of date
	@$(BIN) reference | diff -u docs/reference/cli.md - || { echo "docs/reference/cli.md is out of date: run make docs"; exit 1; }

deps: deps-debian ## install the Debian packages that the lab needs

.PHONY: deps-debian
deps-debian:
	@scripts/deps

.tools/litestream-$(LITESTREAM_VERSION):
	@echo "building Litestream $(LITESTREAM_VERSION) (once, some minutes)"
	@scripts/litestream $(LITESTREAM_VERSION) $@

deps-test: .tools/litestream-$(LITESTREAM_VERSION) .tools/versitygw-$(VERSITYGW_VERSION) ## install the programs that the tests need
	@scripts/deps test
	@scripts/majors 15 18

.tools/versitygw-$(VERSITYGW_VERSION):
	GOBIN=$(CURDIR)/.tools go install github.com/versity/versitygw/cmd/versitygw@$(VERSITYGW_VERSION)
	@mv .tools/versitygw $@

.tools/garage/bin/garage:
	@micromamba create -y -q -p $(CURDIR)/.tools/garage --override-channels -c conda-forge garage || echo "cannot install Garage: its tests will be skipped"

demo: deps-debian build ## compare three setups through a power cut (about 3 minutes)
	@scripts/demo

# OPTIONAL names the programs that may be missing. No script here can install these.
override OPTIONAL := $(sort $(OPTIONAL) rqlited asyncpg-0.28 schemas old-sqlite)
export OPTIONAL

test: deps-test build lint-linux docs-check ## lint, unit tests, and a test of each operation that can lose data
	@scripts/test

.PHONY: race deps-long deps-vm deps-kubernetes test-vm test-kubernetes lint-linux
race: deps-test build ## the concurrent packages, and a sample of end-to-end tests, under the race detector
	@scripts/deps race
	@scripts/test race

test-all: ## the release gate: each guarantee and feature once; some parts: PART="upgrade sqlite"
	@scripts/test-all $(PART)

# The parts of test-all.
part-test: lint test cross ;
part-sim: sim ;
part-race: race ;
part-chart: deps-kubernetes build
	@scripts/kubernetes/test chart
part-systemd: deps-long build
	@$(MAKE) --no-print-directory dist ARCH=$$(go env GOARCH)
	@HOLDFAST_DEB=$$(realpath dist/*.deb) scripts/test systemd
part-%: deps-long build
	@scripts/test $*

deps-long: deps-test .tools/garage/bin/garage .tools/nfpm-$(NFPM_VERSION)
	@scripts/majors
	@scripts/deps long
	@scripts/deps drivers
	@scripts/deps sqlite-drivers
	@scripts/deps ceph
	@[ "$$(id -u)" != 0 ] || { scripts/debian-host && scripts/debian-docker; }
	@[ "$$(id -u)" != 0 ] || scripts/peers
	@[ "$$(id -u)" != 0 ] || HOLDFAST_LONG=1 go test -vet=off -count=1 -timeout 1h ./internal/testutil/released
	@go build -tags mutations -o /dev/null ./cmd/holdfast

deps-vm:
	@scripts/deps vm

deps-kubernetes: deps-test
	@scripts/deps kubernetes
	@scripts/deps drivers
	@scripts/kubernetes/install

test-vm: deps-vm build ## every test of DRBD and power cuts in QEMU virtual machines (needs root)
	@scripts/test vm -run '^TestVM' $$(grep -rl --include='*_test.go' '^func TestVM' ./internal | xargs dirname | sort -u)

test-kubernetes: deps-kubernetes build ## every test on a Kubernetes cluster that it starts on this machine (needs root and micromamba)
	@scripts/kubernetes/test
	@scripts/test long -run '^TestRelease$$' ./cmd/holdfast

unit: ## only the tests that need neither root nor Postgres
	go test -short ./...

lint: lint-linux ## gofmt, vet, staticcheck and more, for Linux and macOS, and shellcheck
	@scripts/deps lint
	@go test ./internal/archtest -run TestIfHeadersOnlyTest
	@scripts/lint .tools/golangci-lint-$(LINT_VERSION)

lint-linux: .tools/golangci-lint-$(LINT_VERSION)
	@echo "lint: Linux"
	@$< run ./...

.tools/golangci-lint-$(LINT_VERSION):
	@echo "building golangci-lint $(LINT_VERSION) (once, some minutes)"
	@mkdir -p .tools
	GOBIN=$(CURDIR)/.tools/build go install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(LINT_VERSION)
	@mv .tools/build/golangci-lint $@ && rmdir .tools/build

fuzz: ## fuzz every parser for FUZZTIME (default 30s)
	@scripts/fuzz $${FUZZTIME:-30s}

bench: deps-long build ## the figures of docs/benchmarks.md, on an idle machine; others: BENCH=PATTERN BENCHTIME=3x AGAINST=release
	@HOLDFAST_BIN=$(CURDIR)/$(BIN) scripts/bench '$(BENCH)' $(BENCHTIME)

sim: ## the decision core: 10,000 simulated schedules and every mutation
	go test -tags mutations -count=1 -timeout 30m ./internal/cluster/sim -run 'TestSim|TestKept|TestMutations|TestShrink' -schedules 10000 -workers 2 -v

MINUTES ?= 60
history: deps-test build ## random histories of work, operations and faults for MINUTES (needs root); one again: HISTORY=SEED or STEPS='…'
	HOLDFAST_LONG=1 HOLDFAST_BIN=$(CURDIR)/$(BIN) HOLDFAST_HISTORY_MINUTES=$(if $(HISTORY),0,$(MINUTES)) HOLDFAST_HISTORY_SEED=$(HISTORY) HOLDFAST_HISTORY_STEPS='$(STEPS)' \
	  go test -count=1 -timeout 0 -v -run '^TestHistories$$' ./internal/e2e/history

majors: deps-test build ## test the agent on PostgreSQL 13, 14, 16, 17, 18 and 19, or MAJORS="17 18"
	@scripts/majors
	@for v in $(MAJORS); do \
	  if [ ! -x ".tools/servers/$$v/bin/postgres" ]; then echo "PostgreSQL $$v is missing"; exit 1; fi; echo "PostgreSQL $$v"; \
	  HOLDFAST_PG_BINDIR=$$(realpath .tools/servers/$$v/bin) go test -count=1 -timeout 20m ./internal/node/instance/... ./internal/e2e/node || exit 1; done

MAJORS    ?= 13 14 16 17 18 19
SCHEDULES ?= 1000000
SEED      ?= 100001
TALLY     ?=
soak-sim: ## a million simulated schedules (hours on two cores); in pieces: SEED=… SCHEDULES=… TALLY=FILE
	go test -count=1 -timeout 24h ./internal/cluster/sim -run TestSim -schedules $(SCHEDULES) -seed $(SEED) -workers 2 -v \
	  -revision $(VERSION) $(if $(TALLY),-tally $(abspath $(TALLY)))

soak: deps-long build ## new seeds, storms, fuzzing and rare variants in turn, for MINUTES
	@scripts/soak $(MINUTES)

clean: ## remove what builds and killed runs left
	@if [ -x $(BIN) ]; then $(BIN) lab clean; fi
	rm -rf bin dist "$${XDG_CACHE_HOME:-$$HOME/.cache}/holdfast-test-programs"
