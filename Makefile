# Run `make` without a target to list the targets.
.DEFAULT_GOAL := help
SHELL := /bin/bash

VERSION   = $(shell deploy/packages/version)
BIN      := bin
FUZZTIME ?= 60s
MINUTES  ?= 5
CACHE    := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos
# Public traces for the scheduler and serving benchmarks. test/bench/README.md explains the download.
TRACES   ?= $(CACHE)/traces
# go-nvml binds functions that NVIDIA's header marks as deprecated. Silence those warnings.
export CGO_CFLAGS ?= -O2 -Wno-deprecated-declarations
# Every go command, including those that tests run, gets the same flags and so shares one build cache.
# The binaries are stripped, so the compiler need not generate debug information. grpcnotrace drops
# gRPC's debug pages, whose templates would stop the linker from removing unused methods.
BUILD_FLAGS := -buildvcs=false -trimpath -gcflags=all=-dwarf=false -tags=grpcnotrace
override GOFLAGS := $(strip $(BUILD_FLAGS) $(filter-out $(BUILD_FLAGS),$(GOFLAGS)))
export GOFLAGS

LATEST_RELEASE = $(shell awk '/^[0-9a-f]/ { commit = $$1 } END { print commit }' test/harness/releases/releases.txt)

# $(call pip-install,PACKAGE,DIR) installs a package from PyPI. The name of DIR ends with -VERSION.
pip-install = python3 -m pip install -q --disable-pip-version-check --root-user-action ignore --no-compile \
  --upgrade --target $(2) $(1)==$(lastword $(subst -, ,$(notdir $(2))))

help:
	@awk 'BEGIN {FS = ":.*## "} /^[a-z0-9-]+:.*## / {printf "  make %-15s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# The web console is bundled when npm is there, and again when its sources have changed.
CONSOLE := server/web/console
$(CONSOLE)/dist/index.html: $(wildcard $(CONSOLE)/src/*) $(CONSOLE)/package-lock.json $(CONSOLE)/tsconfig.json $(CONSOLE)/build
	@if command -v npm >/dev/null; then echo "Bundling the web console"; $(CONSOLE)/build; else echo "npm is missing, so llmos will have no web console"; fi

# The compiler collects garbage less often with these settings, and uses up to 1 GiB per process.
# With up to four cores, one process per core keeps all cores busy, and more threads only add overhead.
FEW_CORES  := $(filter 2 3 4,$(shell nproc 2>/dev/null))
FAST_BUILD := GOGC=400 GOMEMLIMIT=1GiB $(if $(FEW_CORES),GOMAXPROCS=1 GOFLAGS="$$GOFLAGS -p=$(FEW_CORES)")
# UNDO_FAST_BUILD runs a command with the caller's own settings of the Go runtime.
GO_RUNTIME      := GOGC GOMEMLIMIT GOMAXPROCS
UNDO_FAST_BUILD := env $(addprefix -u ,$(GO_RUNTIME)) $(foreach name,$(GO_RUNTIME),$(if $($(name)),$(name)=$($(name))))

build: $(CONSOLE)/dist/index.html ## build bin/llmos and the example jobs' programs
	@echo "Building the task shim"
	@mkdir -p $(BIN) && $(FAST_BUILD) agent/shimbinary/build
	@echo "Building $(BIN)/llmos; the first build takes a few minutes"
	@$(FAST_BUILD) go build -ldflags "-s -w -X main.version=$(VERSION)" -o $(BIN)/ ./cmd/llmos ./deploy/jobs/charlm

# zig cross-compiles for older glibc versions and for arm64. The first release build installs it from PyPI.
ZIG      := $(CACHE)/zig-0.17.1
export NFPM := go run github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0
ARCHES   ?= amd64 arm64
CLIENTS  ?= darwin/arm64 darwin/amd64 windows/amd64
# An image for another architecture needs an emulator, so the default is this host's architecture.
IMAGES   ?= $(filter $(ARCHES),$(shell go env GOHOSTARCH))

$(ZIG)/ziglang/zig:
	$(call pip-install,ziglang,$(ZIG))

release: $(ZIG)/ziglang/zig $(CONSOLE)/dist/index.html ## build x86-64 and arm64 binaries for glibc 2.17 and later into bin/release (ARCHES=amd64 for one architecture)
	@test -e $(CONSOLE)/dist/index.html || { echo "a release includes the web console; install npm to build it"; exit 1; }
	@set -e; for arch in $(ARCHES); do $(FAST_BUILD) ZIG=$< deploy/packages/release $$arch $(BIN)/release/linux-$$arch; done

image-tools:
	@set -e; for arch in $(IMAGES); do deploy/packages/image $$arch --check; done

image: image-tools release ## build only the container image, the Helm chart and the Compose file into bin/packages; needs mmdebstrap
	@set -e; for arch in $(IMAGES); do deploy/packages/image $$arch $(BIN)/release/linux-$$arch $(BIN)/packages; done
	@deploy/packages/chart $(BIN)/packages

packages: image ## build the .tar.gz, .deb, .rpm, wheel, container image, Helm chart and the macOS and Windows clients into bin/packages (IMAGES= and CLIENTS= skip those)
	@set -e; for arch in $(ARCHES); do deploy/packages/pack $$arch $(BIN)/release/linux-$$arch $(BIN)/packages; done
	@set -e; for platform in $(CLIENTS); do deploy/packages/client $$platform $(BIN)/packages; done
	@cd $(BIN)/packages && rm -f SHA256SUMS && sha256sum -- * >SHA256SUMS

# The binaries that tests and benchmarks run.
programs: build
	@echo "Building the demo and the test programs"
	@$(FAST_BUILD) go build -ldflags "-s -w" -o $(BIN)/ ./test/demo ./test/faults/chaos ./test/bench/control

demo: programs ## train a model on nodes that share no files, and lose the leader and a node during the run
	@$(BIN)/demo -bin $(BIN)

# Property tests use a fixed seed, so their results are reproducible. `make properties` uses random seeds.
SEED       ?= 5384
DRAWS      ?= 1000
PACKAGES    = $(shell go list ./...)
PROPERTIES  = $(shell go list -f '{{.ImportPath}} {{.TestImports}} {{.XTestImports}}' ./... | awk '/pgregory.net\/rapid/ {print $$1}')

# The tests of Python functions need cloudpickle. They are skipped if pip cannot install it.
export LLMOS_TEST_CLOUDPICKLE := $(CACHE)/cloudpickle-3.1.3

$(LLMOS_TEST_CLOUDPICKLE)/cloudpickle:
	-$(call pip-install,cloudpickle,$(LLMOS_TEST_CLOUDPICKLE))

# The tests of environment builds use uv. They are skipped if pip cannot install it.
export LLMOS_TEST_UV := $(CACHE)/uv-0.14.1

$(LLMOS_TEST_UV)/bin/uv:
	-$(call pip-install,uv,$(LLMOS_TEST_UV))

# test/isolate gives each test binary its own namespaces, with no network except loopback.
# Targets whose tests download packages must not use GO_TEST. `make test-all` and `make check` run vet.
# TEST_WRAPPER is an optional command that runs each test binary inside those namespaces.
GO_TEST = MAKEFLAGS= LLMOS_TEST_BIN=$(CURDIR)/$(BIN) RAPID_SEED=$(SEED) \
  $(FAST_BUILD) go test -count=1 -timeout 25m -vet=off -exec '$(UNDO_FAST_BUILD) $(CURDIR)/test/isolate $(TEST_WRAPPER)'

# A test that takes more than a few seconds skips itself when testing.Short() is true.
# test/e2e is listed first so that it starts first: it is the longest package.
test: programs $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle ## run the fast tests, including a leader kill in a three-server cluster (SEED=n for property tests)
	@$(GO_TEST) -short -p 3 ./test/e2e ./...

test-unprivileged: programs $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle ## like make test, but run the test binaries as the user nobody; needs root
	@test/unprivileged

# The tests of these packages run one at a time. On a busy machine, a whole package would exceed the timeout of GO_TEST.
# Each package therefore runs in three parts, next to the other packages.
SPLIT_PACKAGES := llmos/test/e2e llmos/test/e2e/laptop
PART_1         := -run '^Test[A-I]'
PART_2         := -run '^Test[J-R]'
PART_3         := -skip '^Test[A-R]'
# These packages mostly wait. They run one at a time.
MOSTLY_IDLE := $(addprefix llmos/test/,cluster faults/copies e2e/notify e2e/serve upgrade e2e/usage)
# Three groups run at once. In this order, the last groups finish at about the same time.
TEST_GROUPS     := test-e2e-1 test-e2e-2 test-others test-e2e-3 test-laptop-1 test-mostly-idle test-laptop-2 test-laptop-3
RUN_TEST_GROUPS := --no-print-directory -k -j3 $(TEST_GROUPS)

test-all: programs $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle $(LLMOS_TEST_UV)/bin/uv ## run vet and all tests, including the slow tests and a short chaos run
	$(FAST_BUILD) go vet ./...
	@$(MAKE) $(RUN_TEST_GROUPS)

# Other CI steps run every test of these packages. `make check` runs llmos/test, and `make e2e-frameworks` runs llmos/agent/sdk.
# `make test` and `make race SHORT=1` run the packages that have no slow tests.
COVERED_IN_CI = llmos/test llmos/agent/sdk $(filter-out $(BLACK_BOX) $(STATIC_CHECKS),$(shell .ci/fast-packages))

# test-remaining is the part of test-all that no other CI step runs.
test-remaining: programs $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle $(LLMOS_TEST_UV)/bin/uv
	@$(MAKE) $(RUN_TEST_GROUPS) OMITTED_PACKAGES='$(COVERED_IN_CI)'

test-e2e-1 test-e2e-2 test-e2e-3: test-e2e-%:
	@$(GO_TEST) $(PART_$*) ./test/e2e

test-laptop-1 test-laptop-2 test-laptop-3: test-laptop-%:
	@$(GO_TEST) $(PART_$*) ./test/e2e/laptop

test-others:
	@$(GO_TEST) $(filter-out %/test/crossbuild $(SPLIT_PACKAGES) $(MOSTLY_IDLE) $(OMITTED_PACKAGES),$(PACKAGES))

test-mostly-idle:
	@$(GO_TEST) -p 1 $(MOSTLY_IDLE)

test-docs: ## run the examples of the manual with the binaries in bin (PAGES=docs/jobs selects pages by prefix)
	@LLMOS_TEST_PAGES=$(PAGES) $(GO_TEST) -v -run TestUserManualExamplesRunSuccessfully ./test/e2e

properties: ## run the packages that have property tests, with DRAWS random cases per property
	@go test -count=1 -timeout 60m $(PROPERTIES) -rapid.checks=$(DRAWS)

# The first check installs ruff and mypy from PyPI. --target needs no venv module and does not change the system's Python.
RUFF := $(CACHE)/ruff-0.17.9
MYPY := $(CACHE)/mypy-2.5.0

$(RUFF)/bin/ruff:
	$(call pip-install,ruff,$(RUFF))

$(MYPY)/bin/mypy:
	$(call pip-install,mypy,$(MYPY))

check: $(RUFF)/bin/ruff $(MYPY)/bin/mypy ## run ruff, tsc, mypy, oxlint, vet, staticcheck, golangci-lint, gofmt and the architecture tests; needs pip and npm
	$(RUFF)/bin/ruff check --no-cache
	$(CONSOLE)/build --check
	test/lint/run $(MYPY)
	@$(MAKE) --no-print-directory lint-go
	@test -z "$$(gofmt -l $$(git ls-files '*.go' | grep -v '\.pb\.go$$'))" || { echo "not formatted:"; gofmt -l .; exit 1; }
	go test -count=1 -vet=off ./test/crossbuild
	go test -count=1 -vet=off ./test

lint-go:
	$(FAST_BUILD) go vet ./...
	GOGC=400 GOMEMLIMIT=3GiB go tool staticcheck ./...
	GOGC=400 GOMEMLIMIT=3GiB test/lint/golangci $(CACHE)

# These packages only drive other programs, such as the binaries in bin/, which are built without the race detector.
BLACK_BOX := %/test/e2e %/test/e2e/operate %/test/faults/chaos %/test/e2e/tenants %/test/crossbuild %/test/gpu %/test/e2e/laptop %/test/e2e/sbatch %/test/e2e/pools %/test/e2e/checkpoints %/test/e2e/networks
BLACK_BOX += %/test/faults/copies %/test/e2e/notify %/test/e2e/serve %/test/upgrade %/test/e2e/usage %/test/e2e/sites

# A pure package starts no goroutines (test/purity_test.go). If its tests start none either, it cannot have a data race.
PURE       = $(shell sed -n '/^var purePackages/,/^}/s/.*"\(.*\)",/\1/p' test/purity_test.go)
SEQUENTIAL = $(foreach dir,$(PURE),$(if $(shell grep -lsE '(^|[{;:])\s*go |[.](Go|Parallel|RunParallel|AfterFunc)\b' $(dir)/*_test.go),,llmos/$(dir)))
SEQUENTIAL += llmos/test/bench/week/cluster

# These packages check the sources and the manual.
STATIC_CHECKS := llmos/test llmos/test/manual llmos/test/manual/reference

RACE_PACKAGES = $(filter-out $(BLACK_BOX) $(SEQUENTIAL) $(STATIC_CHECKS),$(PACKAGES))

# atexit_sleep_ms=0 removes the race detector's one-second sleep at process exit, which slows tests that start many processes.
race: programs ## run the tests under the race detector (SHORT=1 for only the fast tests)
	@GORACE=atexit_sleep_ms=0 $(GO_TEST) -race $(if $(SHORT),-short) -p 3 $(RACE_PACKAGES)

# The compile targets only fill the build cache. .ci/run runs them in the background.
compile-tests:
	@$(FAST_BUILD) go list -test -export ./... >/dev/null

compile-race:
	@$(FAST_BUILD) go list -race -test -export $(RACE_PACKAGES) >/dev/null

compile-latest-release:
	@set -e; tree=$$(mktemp -d); trap 'rm -rf "$$tree"' EXIT; \
	  git archive $(LATEST_RELEASE) | tar -x -C "$$tree"; \
	  $(FAST_BUILD) go -C "$$tree" list -export ./cmd/llmos >/dev/null

compile-nfpm:
	@$(FAST_BUILD) $(NFPM) --version >/dev/null

fuzz: ## run every fuzz target for FUZZTIME each
	@set -e; for file in $$(git grep -l '^func Fuzz' -- '*_test.go'); do \
	  for target in $$(grep -oE '^func Fuzz[A-Za-z0-9_]+' $$file | cut -c6-); do \
	    echo "== $$file $$target"; \
	    go test ./$$(dirname $$file) -run '^$$' -fuzz "^$$target$$" -fuzzminimizetime 5s -fuzztime $(FUZZTIME); \
	  done; done

test-console: build ## test the web console in Chromium against real clusters and save screenshots (PICTURES=DIR)
	$(CONSOLE)/build node_modules/.cache/llmos-test
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_CONSOLE=$(or $(PICTURES),$(CURDIR)/$(BIN)/pictures) go test -count=1 -v -timeout 12m ./test/external/console

chaos: programs ## inject faults into a real cluster for MINUTES and check its invariants
	$(BIN)/chaos -bin $(BIN) -minutes $(MINUTES)

SIMULATION_system := ./test/faults/simulation
SIMULATION_content := ./agent/content
simulate: ## run the deterministic simulations with random seeds for MINUTES, or print the trace of one seed (SIM=system|content ONLY=seed STEPS=list)
	go test -count=1 -timeout 0 -v $(foreach name,$(or $(SIM),system content),$(or $(SIMULATION_$(name)),$(error SIM must be system or content))) \
		-run 'TestControlPlaneKeepsItsPromises$$|TestContentSurvivesSimulatedClusterFaults$$' $(if $(ONLY),-simulation.seed=$(ONLY) -simulation.steps=$(STEPS),-simulation.duration=$(MINUTES)m) | \
		awk '/^FAIL/ { failed = 1 } !/=== RUN|--- PASS/; END { exit failed }'

healthy: build ## check that partitions, paused agents, lost servers, slow disks, debuggers and evaluations never stop a healthy gang; needs root (RUNS=200 ILLS=n ONLY=NAME)
	@go build -o $(BIN)/healthy ./test/faults/healthy && $(BIN)/healthy -bin $(BIN) -seed $(SEED) $(if $(RUNS),-runs $(RUNS)) $(if $(ILLS),-ills $(ILLS)) -only "$(ONLY)"

copies: programs ## test servers with copied or rolled-back data directories: RUNS times with real processes, 10,000 times in memory
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) RUNS=$(or $(RUNS),20) go test -count=1 -timeout 60m -v ./test/faults/copies
	go test -count=1 -timeout 20m ./server/raftrecovery -rejoin.runs=10000 -rejoin.seed=0

mutants: ## apply known faults with go test -overlay and fail unless the unit tests detect each fault; needs root (ONLY=NAME)
	@GOGC=400 RAPID_SEED=$(SEED) go run ./test/faults/mutants -only "$(ONLY)"

bench: ## run the Go benchmarks of every package
	go test -run '^$$' -bench . -benchmem ./...

frameworks: ## install PyTorch, TensorFlow, JAX and MPI for the example jobs (2.2 GB in ~/.cache)
	@deploy/jobs/frameworks.sh $(FRAMEWORKS)

examples: build ## run the frameworks' unmodified example scripts in three cluster shapes each (FROM=DIR with clones, ONLY=a,b SHAPES=4x1 LOGS=DIR)
	@go build -o $(BIN)/examples ./test/external/frameworks/examples && $(BIN)/examples -bin $(BIN) -from "$(FROM)" -only "$(ONLY)" -shapes "$(SHAPES)" -logs "$(LOGS)"

engines: ## install llama.cpp and SmolLM2-135M for the example services (640 MB in ~/.cache)
	@deploy/jobs/engines.sh

# Each suite and benchmark has a file NAME.mk beside its code, with a description and a target "run".
SUITE_FILES = $(wildcard test/*/*.mk test/*/*/*.mk)
SUITE_FILE  = $(or $(filter %/$@.mk,$(SUITE_FILES)),$(error there is no target $@; make e2e and make benchmarks list the names))
SUITE_FLAGS = --no-print-directory -f Makefile -f $(SUITE_FILE) run

e2e: ## list the end-to-end suites, such as make e2e-serve
	@test/harness/list-suites $(filter-out test/bench/%,$(SUITE_FILES))

benchmarks: ## list the benchmarks, such as make bench-control
	@test/harness/list-suites $(filter test/bench/%,$(SUITE_FILES))

e2e-%:
	@$(MAKE) $(SUITE_FLAGS)

bench-%:
	@$(MAKE) $(SUITE_FLAGS)

test-notebook:
	@$(MAKE) $(SUITE_FLAGS)

# The suites' files share these definitions.
BENCHMARK     = $(basename $(lastword $(MAKEFILE_LIST)))
RUN_BENCHMARK = go build -o $(BIN)/$(notdir $(BENCHMARK)) ./$(dir $(BENCHMARK)) && $(BIN)/$(notdir $(BENCHMARK))
LAPTOP_CACHE := $(CACHE)/laptop
ENGINE_CACHE ?= $(CACHE)
REAL_ENGINE_TEST = LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ENGINES=1 go test -count=1 -v -timeout 20m -exec $(CURDIR)/test/isolate ./test/e2e/serve
EMULATED_TEST = ACCEL=$(ACCEL) go test -count=1 -v -p 1 -timeout 30m -exec $(CURDIR)/test/external/unified/run

docs: ## regenerate the generated parts of docs/reference
	go test ./test/manual/reference -rewrite

proto: ## regenerate the Go code of proto/llmos/v1, the RPC policies and the functions that copy records
	go run ./proto/generate
	gofmt -l proto

clean: ## remove bin/
	rm -rf $(BIN)

# Every target with a help line is phony.
.PHONY: compile-tests compile-race compile-latest-release compile-nfpm
.PHONY: help run lint-go test-notebook image-tools programs test-remaining $(TEST_GROUPS) $(shell sed -nE 's/^([a-z0-9-]+):.*## .*/\1/p' $(firstword $(MAKEFILE_LIST)))
