# Run `make` without a target to list the targets.
.DEFAULT_GOAL := help
SHELL := /bin/bash

VERSION  ?= $(shell git describe --always --dirty 2>/dev/null || echo unknown)
BIN      := bin
FUZZTIME ?= 60s
MINUTES  ?= 5
# Public traces for the scheduler and serving benchmarks. They are not in the repository.
OPENB    ?= ../shared/traces/openb
POLLUX   ?= ../shared/traces/pollux
PHILLY   ?= ../shared/traces/philly
TRACE    ?= ../shared/traces/azure-llm/AzureLLMInferenceTrace_conv.csv
SEEDS    ?= 10
# go-nvml binds functions that NVIDIA's header marks as deprecated. Silence those warnings.
export CGO_CFLAGS ?= -O2 -Wno-deprecated-declarations
# Every go command, including those that tests run, gets the same flags and so shares one build cache.
# The binaries are stripped, so the compiler need not generate debug information. grpcnotrace drops
# gRPC's debug pages, whose templates would stop the linker from removing unused methods.
BUILD_FLAGS := -buildvcs=false -trimpath -gcflags=all=-dwarf=false -tags=grpcnotrace
override GOFLAGS := $(strip $(BUILD_FLAGS) $(filter-out $(BUILD_FLAGS),$(GOFLAGS)))
export GOFLAGS

LATEST_RELEASE = $(shell awk '/^[0-9a-f]/ { commit = $$1 } END { print commit }' test/harness/releases/releases.txt)

help: ## print this help
	@awk 'BEGIN {FS = ":.*## "} /^[a-z0-9-]+:.*## / {printf "  make %-15s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# The web console is bundled when npm is there, and again when its sources have changed.
CONSOLE := server/web/console
$(CONSOLE)/dist/index.html: $(wildcard $(CONSOLE)/src/*) $(CONSOLE)/package-lock.json $(CONSOLE)/tsconfig.json $(CONSOLE)/build
	@if command -v npm >/dev/null; then echo "Bundling the web console"; $(CONSOLE)/build; else echo "npm is missing, so llmos will have no web console"; fi

# The compiler collects garbage less often with these settings, and uses up to 1 GiB per process.
# With up to four cores, one process per core keeps all cores busy, and more threads only add overhead.
FEW_CORES  := $(filter 2 3 4,$(shell nproc 2>/dev/null))
FAST_BUILD := GOGC=400 GOMEMLIMIT=1GiB $(if $(FEW_CORES),GOMAXPROCS=1 GOFLAGS="$$GOFLAGS -p=$(FEW_CORES)")

build: $(CONSOLE)/dist/index.html ## build bin/llmos and the example jobs' programs
	@echo "Building the task shim"
	@mkdir -p $(BIN) && $(FAST_BUILD) agent/shimbinary/build
	@echo "Building $(BIN)/llmos; the first build takes a few minutes"
	@$(FAST_BUILD) go build -ldflags "-s -w -X main.version=$(VERSION)" -o $(BIN)/ ./cmd/llmos ./deploy/jobs/charlm

# zig cross-compiles for older glibc versions and for arm64. The first release build installs it from PyPI.
ZIG      := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/zig-0.17.1
export NFPM := go run github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.46.3
ARCHES   ?= amd64 arm64
CLIENTS  ?= darwin/arm64 darwin/amd64 windows/amd64
# An image for another architecture needs an emulator, so the default is this host's architecture.
IMAGES   ?= $(filter $(ARCHES),$(shell go env GOHOSTARCH))

$(ZIG)/ziglang/zig:
	python3 -m pip install -q --disable-pip-version-check --root-user-action ignore --no-compile --upgrade --target $(ZIG) ziglang==$(lastword $(subst -, ,$(notdir $(ZIG))))

release: $(ZIG)/ziglang/zig $(CONSOLE)/dist/index.html ## build x86-64 and arm64 binaries for glibc 2.17 and later into bin/release (ARCHES=amd64 for one architecture)
	@test -e $(CONSOLE)/dist/index.html || { echo "a release includes the web console; install npm to build it"; exit 1; }
	@set -e; for arch in $(ARCHES); do ZIG=$< deploy/packages/release $$arch $(BIN)/release/linux-$$arch; done

image-tools:
	@set -e; for arch in $(IMAGES); do deploy/packages/image $$arch --check; done

image: image-tools release ## build only the container image, the Helm chart and the Compose file into bin/packages; needs mmdebstrap
	@set -e; for arch in $(IMAGES); do deploy/packages/image $$arch $(BIN)/release/linux-$$arch $(BIN)/packages; done
	@deploy/packages/chart $(BIN)/packages

packages: image ## build the .tar.gz, .deb, .rpm, wheel, container image, Helm chart and the macOS and Windows clients into bin/packages (IMAGES= and CLIENTS= skip those)
	@set -e; for arch in $(ARCHES); do deploy/packages/pack $$arch $(BIN)/release/linux-$$arch $(BIN)/packages; done
	@set -e; for platform in $(CLIENTS); do deploy/packages/client $$platform $(BIN)/packages; done

# The binaries that tests and benchmarks run.
programs: build
	@echo "Building the demo and the test programs"
	@$(FAST_BUILD) go build -ldflags "-s -w" -o $(BIN)/ ./test/demo ./test/faults/chaos ./test/bench/control

demo: programs ## train a model on three servers and three agents, and kill the leader during the run
	@$(BIN)/demo -bin $(BIN)

# Property tests use a fixed seed, so their results are reproducible. `make properties` uses random seeds.
SEED       ?= 5384
DRAWS      ?= 1000
PACKAGES    = $(shell go list ./...)
PROPERTIES  = $(shell go list -f '{{.ImportPath}} {{.TestImports}} {{.XTestImports}}' ./... | awk '/pgregory.net\/rapid/ {print $$1}')

# The tests of Python functions need cloudpickle. They are skipped if pip cannot install it.
export LLMOS_TEST_CLOUDPICKLE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/cloudpickle-3.1.3

$(LLMOS_TEST_CLOUDPICKLE)/cloudpickle:
	-python3 -m pip install -q --disable-pip-version-check --root-user-action ignore --no-compile --upgrade --target $(LLMOS_TEST_CLOUDPICKLE) cloudpickle==$(lastword $(subst -, ,$(notdir $(LLMOS_TEST_CLOUDPICKLE))))

# The tests of environment builds use uv. They are skipped if pip cannot install it.
export LLMOS_TEST_UV := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/uv-0.13.15

$(LLMOS_TEST_UV)/bin/uv:
	-python3 -m pip install -q --disable-pip-version-check --root-user-action ignore --no-compile --upgrade --target $(LLMOS_TEST_UV) uv==$(lastword $(subst -, ,$(notdir $(LLMOS_TEST_UV))))

# test/isolate gives each test binary its own namespaces, with no network except loopback.
# Targets whose tests download packages must not use GO_TEST. `make test-all` and `make check` run vet.
# TEST_WRAPPER is an optional command that runs each test binary inside those namespaces.
GO_TEST = MAKEFLAGS= LLMOS_TEST_BIN=$(CURDIR)/$(BIN) RAPID_SEED=$(SEED) \
  go test -count=1 -timeout 25m -vet=off -exec '$(CURDIR)/test/isolate $(TEST_WRAPPER)'

# A test that takes more than a few seconds skips itself when testing.Short() is true.
# test/e2e is listed first so that it starts first: it is the longest package.
test: programs $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle ## run the fast tests, including a leader kill in a three-server cluster (SEED=n for property tests)
	@$(GO_TEST) -short -p 3 ./test/e2e ./...

test-unprivileged: programs $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle ## like make test, but run the test binaries as the user nobody; needs root
	@test/unprivileged

# The tests in test/e2e run one at a time and mostly wait, so two halves run next to the other packages.
E2E_HALF := '^Test[A-K]'
# These packages also mostly wait. They take the place of the half that finishes first.
MOSTLY_IDLE := $(addprefix llmos/test/,cluster faults/copies e2e/notify e2e/serve upgrade e2e/usage)
TEST_GROUPS := --no-print-directory -k -j3 test-e2e-1 test-e2e-2 test-others test-mostly-idle

test-all: programs $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle $(LLMOS_TEST_UV)/bin/uv ## run vet and all tests, including the slow tests and a short chaos run
	go vet ./...
	@$(MAKE) $(TEST_GROUPS)

# Other CI steps run every test of these packages. `make check` runs llmos/test, and `make e2e-frameworks` runs llmos/agent/sdk.
# `make test` and `make race SHORT=1` run the packages that have no slow tests.
COVERED_IN_CI = llmos/test llmos/agent/sdk $(filter-out $(BLACK_BOX) $(STATIC_CHECKS),$(shell .ci/fast-packages))

# test-remaining is the part of test-all that no other CI step runs.
test-remaining: programs $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle $(LLMOS_TEST_UV)/bin/uv
	@$(MAKE) $(TEST_GROUPS) OMITTED_PACKAGES='$(COVERED_IN_CI)'

test-e2e-1:
	@$(GO_TEST) -run $(E2E_HALF) ./test/e2e

test-e2e-2:
	@$(GO_TEST) -skip $(E2E_HALF) ./test/e2e

test-others:
	@$(GO_TEST) $(filter-out %/test/e2e %/test/crossbuild $(MOSTLY_IDLE) $(OMITTED_PACKAGES),$(PACKAGES))

test-mostly-idle:
	@$(GO_TEST) -p 1 $(MOSTLY_IDLE)

test-docs: ## run the examples of the manual with the binaries in bin (PAGES=docs/jobs selects pages by prefix)
	@LLMOS_TEST_PAGES=$(PAGES) $(GO_TEST) -v -run TestUserManualExamplesRunSuccessfully ./test/e2e

properties: ## run the packages that have property tests, with DRAWS random cases per property
	@go test -count=1 -timeout 60m $(PROPERTIES) -rapid.checks=$(DRAWS)

# The first check installs ruff and mypy from PyPI. --target needs no venv module and does not change the system's Python.
RUFF := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/ruff-0.17.8
MYPY := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/mypy-2.4.1

$(RUFF)/bin/ruff:
	python3 -m pip install -q --disable-pip-version-check --root-user-action ignore --no-compile --upgrade --target $(RUFF) ruff==$(lastword $(subst -, ,$(notdir $(RUFF))))

$(MYPY)/bin/mypy:
	python3 -m pip install -q --disable-pip-version-check --root-user-action ignore --no-compile --upgrade --target $(MYPY) mypy==$(lastword $(subst -, ,$(notdir $(MYPY))))

check: $(RUFF)/bin/ruff $(MYPY)/bin/mypy ## run ruff, tsc, mypy, oxlint, vet, staticcheck, gofmt and the architecture tests; needs pip and npm
	$(RUFF)/bin/ruff check --no-cache
	$(CONSOLE)/build --check
	test/lint/run $(MYPY)
	$(FAST_BUILD) go vet ./...
	GOGC=400 GOMEMLIMIT=3GiB go tool staticcheck ./...
	@test -z "$$(gofmt -l $$(git ls-files '*.go' | grep -v '\.pb\.go$$'))" || { echo "not formatted:"; gofmt -l .; exit 1; }
	go test -count=1 -vet=off ./test/crossbuild
	go test -count=1 -vet=off ./test

# These packages only drive other programs, such as the binaries in bin/, which are built without the race detector.
BLACK_BOX := %/test/e2e %/test/e2e/operate %/test/faults/chaos %/test/e2e/tenants %/test/crossbuild %/test/gpu %/test/e2e/laptop %/test/e2e/sbatch %/test/e2e/pools %/test/e2e/checkpoints
BLACK_BOX += %/test/faults/copies %/test/e2e/notify %/test/e2e/serve %/test/upgrade %/test/e2e/usage

# A pure package starts no goroutines (test/purity_test.go). If its tests start none either, it cannot have a data race.
PURE       = $(shell sed -n '/^var purePackages/,/^}/s/.*"\(.*\)",/\1/p' test/purity_test.go)
SEQUENTIAL = $(foreach dir,$(PURE),$(if $(shell grep -lsE '(^|[{;:])\s*go |[.](Go|Parallel|RunParallel|AfterFunc)\b' $(dir)/*_test.go),,llmos/$(dir)))
SEQUENTIAL += llmos/test/bench/week/cluster

# These packages check the sources and the manual.
STATIC_CHECKS := llmos/test llmos/test/manual llmos/test/manual/reference

# atexit_sleep_ms=0 removes the race detector's one-second sleep at process exit, which slows tests that start many processes.
race: programs ## run the tests under the race detector (SHORT=1 for only the fast tests)
	@GORACE=atexit_sleep_ms=0 $(GO_TEST) -race $(if $(SHORT),-short) -p 3 $(filter-out $(BLACK_BOX) $(SEQUENTIAL) $(STATIC_CHECKS),$(PACKAGES))

fuzz: ## run every fuzz target for FUZZTIME each
	@set -e; for file in $$(git grep -l '^func Fuzz' -- '*_test.go'); do \
	  for target in $$(grep -oE '^func Fuzz[A-Za-z0-9_]+' $$file | cut -c6-); do \
	    echo "== $$file $$target"; \
	    go test ./$$(dirname $$file) -run '^$$' -fuzz "^$$target$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 5s; \
	  done; done

test-console: build ## test the web console in Chromium against real clusters and save screenshots (PICTURES=DIR)
	$(CONSOLE)/build node_modules/.cache/llmos-test
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_CONSOLE=$(or $(PICTURES),$(CURDIR)/$(BIN)/pictures) go test -count=1 -v -timeout 12m ./test/external/console

KEYCLOAK_VERSION := 26.4.7
KEYCLOAK ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/keycloak/keycloak-quarkus-dist-$(KEYCLOAK_VERSION).tar.gz

$(KEYCLOAK):
	mvn -q -B dependency:copy -Dartifact=org.keycloak:keycloak-quarkus-dist:$(KEYCLOAK_VERSION):tar.gz -DoutputDirectory=$(@D)

e2e-sso: build $(KEYCLOAK) ## sign in to the web console through Keycloak in Chromium; needs Java and Maven (PICTURES=DIR)
	$(CONSOLE)/build node_modules/.cache/llmos-test
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_CONSOLE=$(or $(PICTURES),$(CURDIR)/$(BIN)/pictures) LLMOS_TEST_KEYCLOAK=$(KEYCLOAK) \
		go test -count=1 -v -vet=off -timeout 20m -exec $(CURDIR)/test/isolate -run Keycloak ./test/external/console

chaos: programs ## inject faults into a real cluster for MINUTES and check its invariants
	$(BIN)/chaos -bin $(BIN) -minutes $(MINUTES)

SIMULATION_system := ./test/faults/simulation
SIMULATION_content := ./agent/content
simulate: ## run the deterministic simulations with random seeds for MINUTES, or print the trace of one seed (SIM=system|content ONLY=seed)
	go test -count=1 -timeout 0 -v $(foreach name,$(or $(SIM),system content),$(or $(SIMULATION_$(name)),$(error SIM must be system or content))) \
		-run 'TestControlPlaneKeepsItsPromises$$|TestContentSurvivesSimulatedClusterFaults$$' $(if $(ONLY),-simulation.seed=$(ONLY),-simulation.duration=$(MINUTES)m) | \
		awk '/^FAIL/ { failed = 1 } !/=== RUN|--- PASS/; END { exit failed }'

healthy: build ## check that partitions, paused agents, lost servers, slow disks, debuggers and evaluations never stop a healthy gang; needs root (RUNS=200 ILLS=n ONLY=NAME)
	@go build -o $(BIN)/healthy ./test/faults/healthy && $(BIN)/healthy -bin $(BIN) -seed $(SEED) $(if $(RUNS),-runs $(RUNS)) $(if $(ILLS),-ills $(ILLS)) -only "$(ONLY)"

copies: programs ## test servers with copied or rolled-back data directories: RUNS times with real processes, 10,000 times in memory
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) RUNS=$(or $(RUNS),20) go test -count=1 -timeout 60m -v ./test/faults/copies
	go test -count=1 -timeout 20m ./server/raftrecovery -rejoin.runs=10000 -rejoin.seed=0

mutants: ## apply known faults with go test -overlay and fail unless the unit tests detect each fault; needs root (ONLY=NAME)
	@RAPID_SEED=$(SEED) go run ./test/faults/mutants -only "$(ONLY)"

bench: ## run the Go benchmarks of every package
	go test -run '^$$' -bench . -benchmem ./...

bench-control: programs ## measure the control plane: submit and start latency, jobs/s versus bare processes, failover, memory (NOMAD=BINARY adds Nomad)
	@$(BIN)/control -bin $(BIN)

bench-compare: ## fail if CPU cost or allocations are over 10% higher than at BASE (BASE=COMMIT, by default the latest release; PATHS=a,b; SHORT=1 fails only on allocations)
	@mkdir -p $(BIN) && go build -o $(BIN)/bench-compare ./test/bench/compare && $(BIN)/bench-compare \
	  -base "$(or $(BASE),$(LATEST_RELEASE))" $(if $(SHORT),-short) $(if $(PATHS),-paths "$(PATHS)")

bench-archive: programs ## measure server memory, query latency, backups and joins after a million finished jobs (JOBS=n)
	@go build -o $(BIN)/bench-archive ./test/bench/archive && $(BIN)/bench-archive -bin $(BIN) $(if $(JOBS),-jobs $(JOBS))

bench-console: programs ## measure the web console in Chromium with 1,000 nodes, 100,000 jobs, a leader kill and a sweep (PARTS=failover,large,sweep NODES=n JOBS=n OPEN=1h)
	$(CONSOLE)/build node_modules/.cache/llmos-test
	@go build -o $(BIN)/bench-console ./test/bench/console && $(BIN)/bench-console -bin $(BIN) $(if $(PARTS),-parts $(PARTS)) $(if $(NODES),-nodes $(NODES)) $(if $(JOBS),-jobs $(JOBS)) $(if $(OPEN),-open $(OPEN))

bench-agent: programs ## measure an agent's overhead with 200 idle tasks (PROBE=5s uses replicas with health probes)
	@go build -o $(BIN)/bench-agent ./test/bench/agent && $(BIN)/bench-agent -bin $(BIN) $(if $(PROBE),-probe $(PROBE))

bench-cli: build ## measure CLI startup, a shell loop of 200 submissions, and an idle agent after 300 tasks (SLURM=env adds Slurm)
	@go build -o $(BIN)/bench-cli ./test/bench/cli && $(BIN)/bench-cli -bin $(BIN) $(if $(SLURM),-slurm "$(SLURM)")

bench-agents: build ## measure server load from AGENTS=n agents and from 10% as many: idle, with ten tasks each, and during failover
	@go build -o $(BIN)/bench-agents ./test/bench/agents && $(BIN)/bench-agents -bin $(BIN) $(if $(AGENTS),-agents $(AGENTS))

bench-leader: build ## measure write downtime when the leader is killed or stopped, and elections under overload (KILLS=n STOPS=n MINUTES=n)
	@go build -o $(BIN)/bench-leader ./test/bench/leader && $(BIN)/bench-leader -bin $(BIN) \
	  $(if $(KILLS),-kills $(KILLS)) $(if $(STOPS),-stops $(STOPS)) $(if $(filter command line,$(origin MINUTES)),-minutes $(MINUTES))

bench-revoke: build ## measure how long revoked access still works on any of three servers
	@go build -o $(BIN)/bench-revoke ./test/bench/revoke && $(BIN)/bench-revoke -bin $(BIN)

bench-files: build ## measure saving, pulling and resuming from outputs of 10,000 to 1,000,000 files (FILES=a,b; FLAT=1 uses one directory)
	@go build -o $(BIN)/bench-files ./test/bench/files && $(BIN)/bench-files -bin $(BIN) $(if $(FILES),-files $(FILES)) $(if $(FLAT),-flat)

bench-code: build ## measure the start of a job after a one-line edit of a project with 5,000 files and 200 MB
	@go build -o $(BIN)/bench-code ./test/bench/code && $(BIN)/bench-code -bin $(BIN)

bench-environment: build $(LLMOS_TEST_UV)/bin/uv ## measure the start and the disk space of tasks whose environment is PyTorch (5.5 GiB); needs root
	test/e2e/laptop/prefill.sh $(LAPTOP_CACHE)
	@go build -o $(BIN)/bench-environment ./test/bench/environment && $(BIN)/bench-environment -bin $(BIN) -wheels $(LAPTOP_CACHE)/wheels -uv $(LLMOS_TEST_UV)/bin/uv

bench-inputs: build ## measure CLI time and memory at 1, 10 and 100 times the typical input size, and above each limit (ONLY=WORD)
	@go build -o $(BIN)/bench-inputs ./test/bench/inputs && $(BIN)/bench-inputs -bin $(BIN) $(if $(ONLY),-only "$(ONLY)")

bench-scale: build ## measure submit rate, CPU and memory with long queues (QUEUES=a,b; STATE=n uses one server; NOMAD=BINARY)
	@go build -o $(BIN)/bench-scale ./test/bench/scale && $(BIN)/bench-scale -bin $(BIN) $(if $(QUEUES),-queues $(QUEUES)) $(if $(STATE),-state $(STATE))

bench-soak: build ## run at full load for an hour and check that memory, descriptors, goroutines and files level off (FOR=TIME AGENTS=n PROFILES=DIR)
	@go build -o $(BIN)/bench-soak ./test/bench/soak && $(BIN)/bench-soak -bin $(BIN) $(if $(FOR),-for $(FOR)) $(if $(AGENTS),-agents $(AGENTS)) $(if $(PROFILES),-profiles "$(PROFILES)")

bench-model: build ## measure push and pull of a model, versus an earlier release and rsync over SSH (GIB=2 IN=DIR)
	@go build -o $(BIN)/bench-model ./test/bench/model && $(BIN)/bench-model -bin $(BIN) $(if $(GIB),-gib $(GIB)) $(if $(IN),-in "$(IN)")

SUBMITIT := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/submitit-1.5.4

$(SUBMITIT)/submitit:
	python3 -m pip install -q --disable-pip-version-check --root-user-action ignore --no-compile --upgrade --target $(SUBMITIT) submitit==$(lastword $(subst -, ,$(notdir $(SUBMITIT))))

bench-functions: programs $(SUBMITIT)/submitit ## compare llmos.map with submitit's local executor (COUNT=n)
	@go build -o $(BIN)/bench-functions ./test/bench/functions && $(BIN)/bench-functions -bin $(BIN) -packages $(SUBMITIT) $(if $(COUNT),-count $(COUNT))

bench-lend: programs ## run a service and an elastic training job on the same GPUs; report and plot utilization, surges and lost work (OUT=DIR SURGES=n)
	@go build -o $(BIN)/lend ./test/bench/lend && $(BIN)/lend -bin $(BIN) -out "$(or $(OUT),.)" $(if $(SURGES),-surges $(SURGES))

bench-recovery: programs ## measure the time from killing a host or a rank to the next training step (ROUNDS=n)
	@go build -o $(BIN)/recovery ./test/bench/recovery && $(BIN)/recovery -bin $(BIN) $(if $(ROUNDS),-rounds $(ROUNDS))

bench-saves: programs ## measure the bytes read and sent for a checkpoint in a directory with 20 older saves
	@go build -o $(BIN)/saves ./test/bench/saves && test/isolate $(BIN)/saves -bin $(BIN)

bench-datapath: build ## measure and check the network bytes and disk space of sharded checkpoints on each node; needs root (NODES=a,b MIB=n)
	@go build -o $(BIN)/bench-datapath ./test/bench/datapath && $(BIN)/bench-datapath -bin $(BIN) $(if $(NODES),-nodes $(NODES)) $(if $(MIB),-mib $(MIB))

bench-weights: build ## measure how fast 1 GiB of changed weights reaches replicas, beside a full copy and XOR with zstd; needs root (MIB=n RUNS=n BUSY=n IN=DIR)
	@go build -o $(BIN)/bench-weights ./test/bench/follow && $(if $(IN),TMPDIR="$(IN)") $(BIN)/bench-weights -bin $(BIN) \
	  $(if $(MIB),-mib $(MIB)) $(if $(RUNS),-runs $(RUNS)) $(if $(BUSY),-busy $(BUSY))

bench-goodput: programs ## measure goodput under real failures and on 16,384 simulated GPUs (PARTS=real,large,loss,slow,simulated BASE=COMMIT TIMES=5 WRITE=1 PYTHON=BINARY)
	@go build -o $(BIN)/goodput ./test/bench/goodput && $(BIN)/goodput -bin $(BIN) $(if $(PARTS),-parts $(PARTS)) $(if $(BASE),-base $(BASE)) $(if $(TIMES),-times $(TIMES)) \
	  $(if $(WRITE),-write) $(if $(PYTHON),-python "$(PYTHON)") $(if $(SETUPS),-setups $(SETUPS)) $(if $(FAILURES),-failures "$(FAILURES)") $(if $(SAVE),-save $(SAVE))

bench-transport: ## compare transfers with TCP, TLS, gRPC, rsync and scp on rate-limited links (CASES=a,b; BASE=COMMIT for the case fast)
	@mkdir -p $(BIN) && go build -o $(BIN)/bench-transport ./test/bench/transport && $(BIN)/bench-transport -cases "$(CASES)" -base "$(BASE)"

bench-collective: programs ## compare all-reduce with Gloo, on one host and over links (OUT=FILE LINKS=host,1000,100 RANKS=2,4,8 SIZES=4K,32M,256M)
	@go build -o $(BIN)/bench-collective ./test/bench/collective && $(BIN)/bench-collective -bin $(BIN) -out "$(OUT)" \
	  $(if $(LINKS),-links $(LINKS)) $(if $(RANKS),-ranks $(RANKS)) $(if $(SIZES),-sizes $(SIZES))
bench-curves: programs ## train two models with every gradient encoding and plot the loss curves (OUT=DIR)
	@go build -o $(BIN)/bench-curves ./test/bench/curves && $(BIN)/bench-curves -bin $(BIN) -out "$(or $(OUT),.)"

bench-elastic: ## run Pollux's workloads under Tiresias, FIFO and the llmos elastic policy (POLLUX=DIR)
	@go run ./test/bench/elastic -pollux $(POLLUX) $(if $(LOADS),-loads $(LOADS))

bench-gateway: ## compare gateway overhead with direct calls, nginx and Go's reverse proxy
	@mkdir -p $(BIN) && go build -o $(BIN)/bench-gateway ./test/bench/gateway && $(BIN)/bench-gateway

bench-openb: ## compare placement with FGD on the openb traces (LISTS=a,b OPENB=DIR SEEDS=n DEPARTURES=n)
	@mkdir -p $(BIN) && go build -o $(BIN)/openb ./test/bench/openb && $(BIN)/openb -openb "$(OPENB)" -lists "$(LISTS)" -seeds "$(SEEDS)" $(if $(DEPARTURES),-departures "$(DEPARTURES)")

bench-serving: ## measure routing and autoscaling by replaying the Azure LLM trace against simulated engines (TRACE=FILE PARTS=a,b OUT=DIR)
	@mkdir -p $(BIN) && go build -o $(BIN)/bench-serving ./test/bench/serving && $(BIN)/bench-serving -trace "$(TRACE)" $(if $(PARTS),-parts $(PARTS)) $(if $(OUT),-out "$(OUT)")

bench-scheduler: ## measure scheduling decisions per second on one core
	@mkdir -p $(BIN) && go build -o $(BIN)/bench-scheduler ./test/bench/scheduler && $(BIN)/bench-scheduler

bench-week: ## measure GPUs left idle while jobs are pending, over a simulated week on 64 nodes (SEED=n DAYS=n NODES=n BASE=COMMIT)
	@mkdir -p $(BIN) && go build -o $(BIN)/bench-week ./test/bench/week && $(BIN)/bench-week \
	  -seed $(SEED) $(if $(DAYS),-days $(DAYS)) $(if $(NODES),-nodes $(NODES)) $(if $(BASE),-base "$(BASE)")

bench-philly: build ## compare queue orderings on the Philly trace, and run Kueue's workload generator (PHILLY=DIR)
	@go build -o $(BIN)/bench-philly ./test/bench/philly && $(BIN)/bench-philly -bin $(BIN) -philly "$(PHILLY)" $(if $(PRODUCT),-product $(PRODUCT))

# The first run installs Jupyter from PyPI.
NOTEBOOK := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/jupyterlab-4.7.0

$(NOTEBOOK)/ready:
	rm -rf $(NOTEBOOK) && python3 -m venv $(NOTEBOOK)
	$(NOTEBOOK)/bin/pip install -q --disable-pip-version-check jupyterlab==4.7.0 jupyter_server==2.21.3 ipykernel==7.4.0 websocket-client==1.9.2 cloudpickle==3.1.3
	touch $@

test-notebook: programs $(NOTEBOOK)/ready ## submit functions from a notebook job through a two-minute network outage; takes about three minutes (CUT=TIME)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_NOTEBOOK=$(NOTEBOOK) LLMOS_TEST_CUT=$(CUT) go test -count=1 -v -timeout 10m ./test/external/notebook

NOTIFY_PACKAGES ?= $(HOME)/.cache/llmos/notify-aiosmtpd-1.4.6
e2e-usage: programs ## compare the reported GPU hours with a scripted workload, across a leader change
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_USAGE=1 go test -count=1 -v -timeout 15m -exec $(CURDIR)/test/isolate -run Accurate ./test/e2e/usage

e2e-notify: programs ## send a mail to aiosmtpd, and verify a webhook with the standardwebhooks package
	test -d $(NOTIFY_PACKAGES)/standardwebhooks || python3 -m pip install --quiet --target $(NOTIFY_PACKAGES) aiosmtpd==1.4.6 standardwebhooks==1.0.0
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_NOTIFY=$(NOTIFY_PACKAGES) go test -count=1 -v -exec $(CURDIR)/test/isolate -run 'Aiosmtpd|StandardWebhooks' ./test/e2e/notify

frameworks: ## install PyTorch, TensorFlow, JAX and MPI for the example jobs (2.2 GB in ~/.cache)
	@deploy/jobs/frameworks.sh $(FRAMEWORKS)

e2e-frameworks: programs frameworks ## run the frameworks' unmodified examples, and train the four example jobs while injecting faults
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_FRAMEWORKS=1 go test -count=1 -v -timeout 25m ./test/external/frameworks ./agent/sdk

e2e-rl: programs frameworks ## train the GRPO example while a rollout replica and the leader are killed, and check that its reward rises
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_RL=1 go test -count=1 -v -vet=off -timeout 15m -exec $(CURDIR)/test/isolate -run TestGRPOExample ./test/e2e/serve

DRILL_PROGRAMS ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/drills

e2e-drills: programs frameworks ## run recovery drills with SeaweedFS, PyTorch and Prometheus; needs micromamba
	[ -x $(DRILL_PROGRAMS)/bin/weed ] || micromamba create -y -q -p $(DRILL_PROGRAMS) -c conda-forge seaweedfs prometheus
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_DRILL_PROGRAMS=$(DRILL_PROGRAMS)/bin LLMOS_TEST_TORCH_PYTHON=$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/frameworks/torch/bin/python \
		go test -count=1 -v -timeout 30m -exec $(CURDIR)/test/isolate -run '$(DRILL)' ./test/external/drills

SAVERS := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/savers

# pip does not contact the registry if these versions are already installed.
e2e-checkpoints: programs ## resume the Trainer, Lightning, Accelerate and torch.distributed.checkpoint on nodes that share no files; needs micromamba (TESTS=PATTERN)
	[ -x $(SAVERS)/bin/torchrun ] || micromamba create -y -q -p $(SAVERS) -c conda-forge python=3.11 pytorch-cpu=2.13.0 pip
	$(SAVERS)/bin/python -m pip install -q --disable-pip-version-check --root-user-action ignore torch==2.13.0 transformers==5.27.1 accelerate==1.16.0 lightning==2.6.6
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_SAVERS_PYTHON=$(SAVERS)/bin/python \
		go test -count=1 -v -timeout 45m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/e2e/checkpoints

RAY ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/ray-2.61.0

$(RAY)/bin/ray:
	[ -x $(RAY)/bin/torchrun ] || micromamba create -y -q -p $(RAY) -c conda-forge python=3.11 pytorch-cpu=2.13.0 pip
	$(RAY)/bin/python -m pip install -q --disable-pip-version-check --root-user-action ignore 'ray[default,train]==2.61.0'

# Ray's head contacts cloud metadata addresses, so the tests skip themselves outside test/isolate's namespaces.
e2e-ray: build $(RAY)/bin/ray ## run Ray Train on three agents and lose nodes, and run two Ray jobs on one host; needs root and micromamba (TESTS=PATTERN RAY=ENVIRONMENT)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_RAY=$(RAY) go test -count=1 -v -vet=off -timeout 30m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/external/ray

LAPTOP_CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/laptop

e2e-laptop: programs $(LLMOS_TEST_UV)/bin/uv ## install projects with the real build backends, and share one build among 16 agents; needs root
	test/e2e/laptop/prefill.sh $(LAPTOP_CACHE)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_PREFILLED=$(LAPTOP_CACHE) LLMOS_TEST_AGENTS=16 LLMOS_TEST_EDITS=60 go test -count=1 -v -timeout 1h ./test/e2e/laptop

e2e-lightning: programs ## run Lightning on several devices and nodes; installs Lightning and PyTorch from PyPI (6 GB in ~/.cache)
	LIGHTNING=1 deploy/jobs/frameworks.sh $(FRAMEWORKS)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_LIGHTNING=1 go test -count=1 -v -timeout 25m -run Lightning ./test/external/frameworks

e2e-engines: programs ## stop, kill and upgrade Docker and Podman while a training job, a service and a shell run, BREAKS times each
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ENGINE_BREAKS=$(or $(BREAKS),10) go test -count=1 -v -timeout 2h -run TestJobsSurviveContainerRuntimeRestart ./test/e2e

e2e-client: programs ## generate a Python client from the OpenAPI document and run a job with it; installs the generator from PyPI
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_CLIENT=1 go test -count=1 -v -run TestGeneratedOpenAPIClientRunsJob ./test/e2e

e2e-requests: programs ## send generated valid and invalid requests to the HTTP API for ten minutes (FOR=TIME)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_REQUESTS=$(or $(FOR),10m) go test -count=1 -v -timeout 2h -run TestFuzzedAPIRequestsCauseNoServerError ./test/e2e

examples: build ## run the frameworks' unmodified example scripts in three cluster shapes each (FROM=DIR with clones, ONLY=a,b SHAPES=4x1 LOGS=DIR)
	@go build -o $(BIN)/examples ./test/external/frameworks/examples && $(BIN)/examples -bin $(BIN) -from "$(FROM)" -only "$(ONLY)" -shapes "$(SHAPES)" -logs "$(LOGS)"

engines: ## install llama.cpp and SmolLM2-135M for the example services (640 MB in ~/.cache)
	@deploy/jobs/engines.sh

LLAMA_CACHE ?= $(HOME)/.cache/llmos/llama
e2e-llama: programs engines ## test conda-forge's llama.cpp with the OpenAI and Anthropic clients and lm-eval; needs micromamba
	test/e2e/serve/install_llama.sh $(LLAMA_CACHE)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ENGINES=1 LLMOS_TEST_LLAMA=$(LLAMA_CACHE) go test -count=1 -v -timeout 15m -run TestLlamaServer ./test/e2e/serve

ENGINE_CACHE ?= $(HOME)/.cache/llmos
REAL_ENGINE_TEST = LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ENGINES=1 go test -count=1 -v -timeout 20m -exec $(CURDIR)/test/isolate ./test/e2e/serve
e2e-vllm: programs ## test every route of vLLM on CPUs through a gateway, and weights that follow training (7 GB in ~/.cache)
	test/e2e/serve/engines/install.sh vllm $(ENGINE_CACHE)/vllm
	LLMOS_TEST_VLLM=$(ENGINE_CACHE)/vllm $(REAL_ENGINE_TEST) -run TestRealVLLM

e2e-tutorial: programs $(LLMOS_TEST_UV)/bin/uv ## run the tutorial with TRL and vLLM on hosts that share no files; needs root (7 GB in ~/.cache)
	test/e2e/laptop/install_tutorial.sh $(ENGINE_CACHE)/vllm
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_VLLM=$(ENGINE_CACHE)/vllm go test -count=1 -v -vet=off -timeout 40m -run TestTutorial ./test/e2e/laptop

e2e-sglang: programs ## test every route of SGLang on CPUs through a gateway, and weights that follow training (7 GB in ~/.cache)
	test/e2e/serve/engines/install.sh sglang $(ENGINE_CACHE)/sglang
	LLMOS_TEST_SGLANG=$(ENGINE_CACHE)/sglang $(REAL_ENGINE_TEST) -run TestRealSGLang

e2e-serve: programs ## test SmolLM2-135M and services with real clients, a browser and nginx, and run the fault tests of test-all at full length (SEQUENCES=n)
	@deploy/jobs/engines.sh --clients
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ENGINES=1 go test -count=1 -v -timeout $(if $(SEQUENCES),2h,15m) ./test/e2e/serve

# The skipped tests read stored data and do not depend on BASE. `make test-all` runs them.
e2e-upgrade: programs ## build the latest release and upgrade a running cluster of it (BASE=COMMIT for an earlier release in test/harness/releases/releases.txt)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_BASE=$(or $(BASE),$(LATEST_RELEASE)) LLMOS_TEST_UPGRADE=1 go test -count=1 -v -timeout 20m \
		-skip '^TestDataDirsOfOldReleases|^TestJobResumesFrom.*OfOldRelease$$' ./test/upgrade

e2e-slurm: build ## run llmos slurm cluster as an ordinary user under real Slurm; needs root and the packages that test/external/slurm/cluster names (TESTS=PATTERN)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -timeout 20m -exec $(CURDIR)/test/external/slurm/cluster -run '$(TESTS)' ./test/external/slurm

e2e-sbatch: build ## test Slurm's commands, including Lightning's requeue; installs what e2e-lightning installs
	LIGHTNING=1 deploy/jobs/frameworks.sh $(FRAMEWORKS)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_LIGHTNING_PYTHON=$(CURDIR)/$(BIN)/frameworks/lightning/bin/python go test -count=1 -v -timeout 20m -exec $(CURDIR)/test/isolate ./test/e2e/sbatch

# The tasks run as the user nobody, so Apptainer cannot be in root's home directory.
APPTAINER ?= /opt/llmos-test/apptainer

e2e-pyxis: programs frameworks ## run Slurm steps with PyTorch and MPI in real Apptainer containers; needs root, micromamba and mpicc
	[ -x $(APPTAINER)/bin/apptainer ] || micromamba create -y -q -p $(APPTAINER) -c conda-forge apptainer squashfs-tools squashfuse
	LLMOS_TEST_APPTAINER_DIR=$(APPTAINER)/bin $(GO_TEST) -v -p 1 -run 'TestContainerSteps|TestTeamsCannotAccessEachOthersData/container_steps' ./test/e2e/sbatch ./test/e2e/tenants

EMULATED_TEST = ACCEL=$(ACCEL) go test -count=1 -v -p 1 -timeout 30m -exec $(CURDIR)/test/external/unified/run
# Container runtimes take minutes under emulation, so their tests run only if TESTS selects them.
CGROUP2_TESTS = Memory|Limit|OOM|ForkBomb|Device|Weight|RanksShareShm|DaemonizedChildren|ReusedShim|IdleShim|BaseCgroup
e2e-cgroup2: ## test task limits on an emulated kernel that has only cgroup v2 (TESTS=PATTERN ACCEL=kvm)
	$(EMULATED_TEST) -run '$(or $(TESTS),$(CGROUP2_TESTS))' $(if $(TESTS),,-skip '/(docker|podman)') ./agent/exec ./agent/exec/cgroup

e2e-nfs: build ## test jobs, checkpoints and an outage on an emulated host with real NFS (TESTS=PATTERN ACCEL=kvm)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) $(EMULATED_TEST) -run '$(TESTS)' ./test/external/unified

e2e-packages: ## install the .deb and the wheel into empty root file systems, run jobs there, and upgrade during a job
	rm -rf $(BIN)/packages
	$(MAKE) packages ARCHES=amd64 CLIENTS= IMAGES=
	LLMOS_TEST_PACKAGES=$(CURDIR)/$(BIN)/packages go test -count=1 -v -timeout 15m ./test/external/packages

SSH_HOST_IMAGE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/ssh-host-bookworm

e2e-churn: build ## let 1,000 simulated agents join and leave, and check that the node list and the metrics shrink again
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -vet=off -exec $(CURDIR)/test/isolate ./test/e2e/pools -run TestEphemeralNodesLeaveNoTrace -agents 1000

e2e-ssh: ## create, extend and upgrade a cluster with llmos setup on hosts with sshd and systemd; needs root and debootstrap (TESTS=PATTERN)
	test/external/sshsetup/host image $(SSH_HOST_IMAGE)
	agent/shimbinary/build
	go build -ldflags "-s -w -X main.version=0.2.0" -o $(BIN)/ssh/old/ ./cmd/llmos
	go build -ldflags "-s -w -X main.version=0.3.0" -o $(BIN)/ssh/new/ ./cmd/llmos
	LLMOS_TEST_SSH_BIN=$(CURDIR)/$(BIN)/ssh LLMOS_TEST_SSH_IMAGE=$(SSH_HOST_IMAGE) \
		go test -count=1 -v -vet=off -timeout 20m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/external/sshsetup

KUBE_TOOLS ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/llmos/kubernetes

e2e-kubernetes: ## install the Helm chart on a one-node Kubernetes cluster, and run the Compose file with Docker; needs root and micromamba (TESTS=PATTERN)
	[ -x $(KUBE_TOOLS)/bin/coredns ] || micromamba create -y -q -p $(KUBE_TOOLS) -c conda-forge \
		kubernetes-server kubernetes-node kubernetes-client kubernetes-helm etcd coredns docker-compose
	$(MAKE) image ARCHES=amd64
	LLMOS_TEST_PACKAGES=$(CURDIR)/$(BIN)/packages KUBE_TOOLS=$(KUBE_TOOLS) go test -count=1 -v -timeout 40m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/external/kubernetes

e2e-wine: build $(ZIG)/ziglang/zig ## run the Windows client under Wine against llmos dev; needs Debian's wine and wine64
	CGO_ENABLED=0 GOOS=windows GOARCH=amd64 go build -o $(BIN)/ ./cmd/llmos
	test/crossbuild/wine $(BIN) $(ZIG)/ziglang/zig

docs: ## regenerate the generated parts of docs/reference
	go test ./test/manual/reference -rewrite

proto: ## regenerate the Go code of proto/llmos/v1, the RPC policies and the functions that copy records
	go run ./proto/generate
	gofmt -l proto

clean: ## remove bin/
	rm -rf $(BIN)

# Every target with a help line is phony.
.PHONY: image-tools programs test-remaining test-e2e-1 test-e2e-2 test-others test-mostly-idle $(shell sed -nE 's/^([a-z0-9-]+):.*## .*/\1/p' $(firstword $(MAKEFILE_LIST)))
