# Everything that this repository does, by name. `make` alone lists it.

GOLANGCI_LINT_VERSION := v2.15.0
GOLANGCI_LINT         := $(shell go env GOPATH)/bin/golangci-lint

# How long each fuzz target runs.
FUZZTIME ?= 10s
# How many trials the long targets run.
TRIALS ?= 200
# How long chaos and the simulation last.
DURATION ?= 10m
# How long a simulation may look for one defect.
BUDGET ?= 60s

# Modules of their own, for what users of the libraries should not depend on.
NESTED := integration/compare integration/servers/etcd35 integration/servers/etcd36 integration/servers/kine \
	integration/deploy integration/typecheck

.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

.PHONY: help
help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: build
build: ## Build the command as bin/tenure
	go build -o bin/tenure ./cmd/tenure

.PHONY: build-others
build-others: ## Check the types for the other systems: all of it for macOS, the libraries for Windows
	cd integration/typecheck && go build -o $(CURDIR)/bin/typecheck .
	GOOS=darwin bin/typecheck ./...
	GOOS=windows bin/typecheck ./etcdstore/... ./balancer/...

.PHONY: demo
demo: ## Share partitions on an etcd of its own while processes join, leave, die and wake (40 s)
	go run ./cmd/tenure demo

.PHONY: test
test: ## Run the tests that need only Go (a few minutes)
	go test ./...

# Building these takes minutes the first time, and tests with time limits cannot run beside that. "go list -export" compiles
# packages and links nothing.
.PHONY: test-tools
# With a larger heap, compilers and linters spend less time on garbage collection.
test-tools lint: export GOGC := 300
test-tools: build ## Build what "make ci" needs first: the command, other versions of etcd, and libraries for the race detector
	for module in etcd35 etcd36 kine; do (cd integration/servers/$$module && go list -export . >/dev/null) || exit 1; done
	cd integration/servers/etcdutl && go list -export go.etcd.io/etcd/etcdutl/v3 >/dev/null
	cd integration/deploy && go list -export go.etcd.io/etcd/server/v3 go.etcd.io/etcd/etcdctl/v3 >/dev/null
	go list -race -export -test ./integration $(SLOWEST) >/dev/null

# These start no goroutines, so the race detector would only slow them down. `go test ./...` has already run most of their
# tests, and the results are cached.
SEQUENTIAL := . ./balancer/consumer/internal/schedule ./cmd/tenure/internal/auth ./cmd/tenure/internal/lines \
	./cmd/tenure/internal/screen ./cmd/tenure/internal/transfer ./docs ./internal/etcderr ./internal/identity \
	./internal/plan ./internal/record ./internal/trim ./balancer/internal/failure

# The tests of these only start programs, which are built without the race detector.
PROGRAMS := ./integration/blobs ./integration/clients ./integration/cluster ./integration/page ./integration/release \
	./integration/services

# These begin first, because they take the longest.
SLOWEST := ./balancer ./cmd/tenure ./lease ./balancer/consumer ./balancer/job ./integration/exactlyonce \
	./etcdstore ./etcdstore/checkpointstore ./internal/processorstore ./internal/groups ./balancer/exactlyonce \
	./cmd/tenure/internal/supervise

OTHERS = $$(go list ./... | grep -vxF "$$(go list $(SEQUENTIAL) $(PROGRAMS) $(SLOWEST) ./integration ./integration/simulation)")

# In these files of ./integration, members run only in other processes, which are built without the race detector. The
# conformance tests in servers_test.go are the exception, and etcdstore/checkpointstore runs them with the detector.
PROCESS_FILES := auth balance dev files linkage members outage readme restore servers throughput upgrade
PROCESS_TESTS = ^($(shell sed -n 's/^func \(Test[A-Za-z0-9]*\).*/\1/p' $(PROCESS_FILES:%=integration/%_test.go) | paste -sd '|' -))$$

# Most tests wait most of the time, and so more of them run at once than there are processors. Each line of test-in-turn
# keeps about two processors busy. With more beside it, or with a lower priority, short leases expire. test-meanwhile has
# no time limits, and takes the processor time that these tests leave.
#
# The balancer's tests run on a simulated etcd with the detector, and on a real one without it. "make lint" does what
# -vet=off leaves out. Tests that build a program need -count 1, because the cache does not notice changes of its source.
TEST := go test -vet=off -timeout 20m

.PHONY: test-all
test-all: export TENURE_CI := yes
test-all: export GORACE := atexit_sleep_ms=100
test-all: test-tools ## Run all tests, those of concurrent code under the race detector; needs also Node 20, Python 3, Postgres, PgBouncer and Chromium
	@$(MAKE) -j test-in-turn test-meanwhile

.PHONY: test-in-turn test-meanwhile test-processes test-chaos test-integration test-race test-balancer test-programs \
	test-modules test-sequential
test-in-turn:
	$(TEST) ./integration/simulation
	@$(MAKE) test-processes
	@$(MAKE) -j test-integration test-race
	@$(MAKE) test-balancer
	@$(MAKE) -j test-programs test-modules
test-meanwhile:
	@set -e; for target in $(MEANWHILE) test-sequential; do nice -n 19 $(MAKE) $$target; done

test-processes:
	@echo "go test ./integration: the tests with processes"
	@$(TEST) -count 1 -parallel 5 -run '$(PROCESS_TESTS)' ./integration
test-chaos:
	$(TEST) -count 1 -run '^TestChaos$$' ./integration
test-integration:
	@echo "go test -race ./integration: the other tests"
	@$(TEST) -race -count 1 -parallel 4 -skip '$(PROCESS_TESTS)|^TestChaos$$' ./integration
test-race: test-chaos
	$(TEST) -race -p 3 -parallel 4 $(SLOWEST) $(OTHERS)
test-balancer:
	$(TEST) -parallel 16 ./balancer
test-programs:
	$(TEST) -count 1 -p 2 -parallel 4 $(PROGRAMS)
test-modules:
	cd integration/compare && $(TEST) -count 1 ./...
	cd integration/deploy && $(TEST) -count 1 ./...
test-sequential:
	$(TEST) $(SEQUENTIAL)

.PHONY: cluster
cluster: ## Try deploy/ in a real Kubernetes (10 min after the first build); needs root on Debian. IPV6=1 gives it only IPv6. NEWEST=1 builds the newest from source (an hour), as without micromamba
	integration/cluster/up.sh go test -count 1 -v -timeout 1h ./integration/cluster

.PHONY: lint
lint: tools ## Check the format, and run golangci-lint, which includes go vet; other modules get only go vet
	@files=$$(git ls-files '*.go') && unformatted=$$(gofmt -l $$files) || exit 1; \
		if [ -n "$$unformatted" ]; then echo "gofmt is needed on:"; echo "$$unformatted"; exit 1; fi
	@set -e; for module in $(NESTED); do echo "go vet in $$module"; (cd $$module && go vet ./...); done
	$(GOLANGCI_LINT) run ./...

GOVULNCHECK := golang.org/x/vuln/cmd/govulncheck@v1.11.0
VULNERABILITIES := https://vuln.go.dev

.PHONY: vulnerabilities
vulnerabilities: build ## Look for known vulnerabilities in what the command is built of, if their database can be reached
	@if curl --fail --silent --show-error --max-time 10 --output /dev/null $(VULNERABILITIES)/index/db.json; then \
		go run $(GOVULNCHECK) -db $(VULNERABILITIES) -mode binary bin/tenure; \
	else \
		echo "not checked: curl cannot reach the database of vulnerabilities"; \
	fi

.PHONY: fmt
fmt: tools ## Format the code
	$(GOLANGCI_LINT) fmt ./...

.PHONY: tools
tools: ## Install the pinned golangci-lint unless it is there
	@$(GOLANGCI_LINT) version 2>/dev/null | grep -qF ' $(GOLANGCI_LINT_VERSION:v%=%) ' || \
		GOBIN=$(dir $(GOLANGCI_LINT)) go install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(GOLANGCI_LINT_VERSION)

# What a release is made with. Building it takes ten minutes once, and so continuous integration does not.
GORELEASER := github.com/goreleaser/goreleaser/v2@v2.17.0
CYCLONEDX  := github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0

.PHONY: snapshot
snapshot: ## Make a release's archives, checksums, SBOMs, man pages and completion files in dist/, and try them
	GOBIN=$(CURDIR)/bin go install $(GORELEASER)
	GOBIN=$(CURDIR)/bin go install $(CYCLONEDX)
	PATH=$(CURDIR)/bin:$$PATH goreleaser release --snapshot --clean --skip=docker,sign
	TENURE_SNAPSHOT=$(CURDIR)/dist go test -count 1 -v ./integration/release

# A package's targets, each for FUZZTIME.
FUZZED := . ./internal/hubclient/amqpcompat ./internal/groups ./internal/record ./cmd/tenure/internal/serve \
	./cmd/tenure/internal/lines ./cmd/tenure/internal/supervise ./cmd/tenure/internal/transfer

.PHONY: fuzz
fuzz: ## Fuzz all that is parsed: keys, etags, values, control records, what workers write, files of checkpoints; each for FUZZTIME (10s)
	@set -e; for package in $(FUZZED); do targets=$$(go test -list '^Fuzz' $$package); \
	for target in $$(echo "$$targets" | grep '^Fuzz'); do \
		echo "$$target"; \
		go test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 10x $$package; \
	done; done

# The commit with whose build this one is compared: by default that of the last published results.
BEFORE ?= $(shell git log -1 --format=%h -- docs/benchmarks.md)

.PHONY: bench
bench: SHELL = bash
bench: .SHELLFLAGS = -o pipefail -c
bench: ## Write docs/benchmarks.md: Tenure beside what others use for the same, and what bench-before measures (1 hour, and nothing else running)
	cd integration/compare && TENURE_BENCH=full TENURE_BENCH_OUT=$(CURDIR)/docs \
		go test -v -count 1 -timeout 2h -run '^TestBenchmarks$$' .
	integration/compare/before.sh $(BEFORE) | tee -a docs/benchmarks.md

.PHONY: bench-quick
bench-quick: ## The same in few and short turns, printed, and written to bin/bench (2 min)
	cd integration/compare && TENURE_BENCH=quick TENURE_BENCH_OUT=$(CURDIR)/bin/bench \
		go test -v -count 1 -timeout 1h -run '^TestBenchmarks$$' .

.PHONY: bench-before
bench-before: ## Measure hot paths and groups with this build and that of BEFORE (the last published results), in turns, and fail if anything is slower (30 min); before.sh says how to add to it
	integration/compare/before.sh $(BEFORE)

# How many members "make at-rest" starts.
MEMBERS ?= 2000

.PHONY: at-rest
at-rest: ## Hold MEMBERS (2000) for DURATION (10m) without events, and see that none loses its lease
	cd integration/compare && TENURE_AT_REST='{"Members":$(MEMBERS),"For":"$(DURATION)"}' \
		go test -v -count 1 -timeout 12h -run '^TestClientsAtRest$$' .

.PHONY: bench-parts
bench-parts: ## Run the benchmarks of single parts
	go test -run '^$$' -bench . -benchmem -timeout 60m ./...

.PHONY: lease-trials
lease-trials: ## Race terms against etcd's expiry over a failing network, TRIALS (200) times
	TENURE_LEASE_TRIALS=$(TRIALS) go test -v -count 1 -timeout 4h -run 'TestDone|Paused' ./lease

.PHONY: woken-leaders
woken-leaders: ## Let paused leaders of etcd go on, TRIALS (200) times, and count the leases that they end too early
	TENURE_WOKEN_LEADERS=$(TRIALS) go test -v -count 1 -timeout 4h -run '^TestResumedLeaders$$' ./integration

.PHONY: calm
calm simulate: SHELL = bash
calm simulate: .SHELLFLAGS = -o pipefail -c
calm: ## Have all handlers, members or etcd in trouble at once, and measure what others notice and what is left of it after (6 min)
	TENURE_CALM=full go test -v -count 1 -timeout 1h -run '^TestFailuresDoNotMultiply$$' ./balancer | grep -v 'logger.go\|^=== '

.PHONY: late-copies
late-copies: ## Let late copies of claims and checkpoints arrive, TRIALS (200) of each, and check as many random histories
	TENURE_LATE_COPIES=$(TRIALS) TENURE_HISTORIES=$(TRIALS) go test -v -count 1 -timeout 4h -run '^(TestLate|TestRandomHistories$$)' ./etcdstore

.PHONY: skew
skew: ## Have eight consumers read a hub with skewed keys, in turns by count and by load, and time the end of their backlog (20 min)
	TENURE_SKEW=1 go test -v -count 1 -timeout 4h -run '^TestSkewedKeys$$' ./integration

# What a run of make chaos did and what came of it is told in a file here, with the logs of all processes if it failed.
REPORTS ?= $(CURDIR)/bin/reports

.PHONY: chaos
chaos: ## Let everything fail at random, for DURATION (10m), by SEED if one is given, and check all that was done
	@mkdir -p $(REPORTS)
	TENURE_CHAOS=$(DURATION) TENURE_CHAOS_SEED=$(SEED) TENURE_CHAOS_REPORTS=$(REPORTS) \
		go test -v -count 1 -timeout 12h -run '^(TestChaos|TestKeysStayInOrderInChaos)$$' ./integration

.PHONY: exactly-once
exactly-once: ## Let processes, Postgres, its primary and COMMITs fail and restore backups for DURATION (10m), and check that events and a job have their effects once; needs Postgres
	TENURE_EXACTLY_ONCE=$(DURATION) go test -v -count 1 -timeout 12h -run '^TestEffectsHappenOnce$$' ./integration/exactlyonce

.PHONY: simulate
simulate: ## Run simulated groups for DURATION (10m), or the one with SEED
	TENURE_SIMULATE=$(DURATION) TENURE_SIMULATE_SEED=$(SEED) \
		go test -count 1 -timeout 12h -v -run '^TestSimulatedGroups$$' ./integration/simulation | grep -v '^ *\(---\|===\) '

.PHONY: simulate-fleets
simulate-fleets: ## Run simulated fleets with several streams and rollouts for DURATION (10m), or the one with SEED
	TENURE_SIMULATE=$(DURATION) TENURE_SIMULATE_SEED=$(SEED) \
		go test -count 1 -timeout 12h -v -run '^TestSimulatedFleets$$' ./integration/simulation

.PHONY: defects
defects: ## Put each of the seeded defects into the code and see that it is found (5 min); needs Postgres and PgBouncer
	TENURE_DEFECTS=$(BUDGET) go test -v -count 1 -timeout 2h -parallel 2 ./integration/defects

.PHONY: ci
ci: ## Do what continuous integration does after `go test ./...`: lint, vulnerabilities, other systems, all tests (15 to 30 min on two cores, and more the first time)
	@began=$$(date +%s); $(MAKE) test-all MEANWHILE='lint vulnerabilities build-others' && \
		printf -- '--- make ci: done in %d s\n' "$$(($$(date +%s) - began))"
