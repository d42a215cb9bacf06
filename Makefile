# CONTRIBUTING.md explains the checks and the sets of tests.

.PHONY: help build demo dist clean fmt check vulncheck
.PHONY: test test-all test-long test-system test-race test-models test-release test-unpinned fuzz sim chaos soak mutants

# Tests have deadlines, so two sets must not compete for the processors.
.NOTPARALLEL:

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-13s  %s\n", $$1, $$2 }' Makefile

# Build

build: ## bin/fencelock, one static file
	CGO_ENABLED=0 go build -trimpath -o bin/fencelock ./cmd/fencelock

demo: build ## show both failures that a fence prevents
	bin/fencelock demo

dist: ## a release's files in dist/; fewer with SYSTEMS=linux/amd64
	go run ./deploy/dist $(SYSTEMS)

clean: ## remove bin/
	rm -rf bin

# Check

fmt: ## format Go, Python, JavaScript and Java
	@test/lint.sh fmt

check: ## formats, linters, types and the house rules
	@test/lint.sh check

vulncheck: ## known vulnerabilities in the binaries in dist/
	@deploy/dist/vulncheck.sh $(VULNDB)

# Test

test: ## go test ./... with a summary: real members and databases
	@test/run.sh quick

test-all: test test-long test-system test-race test-models ## test, and the next four

test-long: ## stress, costs, long waits and whole matrices
	@test/run.sh long

test-system: ## other languages, the examples, containers; needs root
	@test/run.sh system

test-race: ## the libraries under the race detector, with MySQL
	@test/run.sh race

test-models: ## the simulator, and the models of the protocol
	@test/run.sh models

test-release: ## chaos, an upgrade, Kubernetes, S3 and more; needs root
	@test/run.sh release

# Search for new failures

test-unpinned: ## the clients and fences with the newest libraries
	@test/run.sh unpinned

fuzz: ## each fuzz test for FUZZTIME=1m
	@test/run.sh fuzz $(or $(FUZZTIME),1m)

sim: ## faults in virtual time, with new seeds for MINUTES=10
	go run ./test/faults/sim -minutes $(or $(MINUTES),10)

chaos: ## twenty minutes of real faults; writes chaos.html; takes SEED
	@test/setup.sh --release "make chaos takes twenty minutes"
	go run ./test/faults/chaos -minutes 20 -clock -html chaos.html $(if $(SEED),-seed $(SEED)) $(if $(KEEP),-keep "$(KEEP)")

soak: ## look for leaks under faults, for MINUTES=120
	@test/faults/chaos/soak.sh $(or $(MINUTES),120)

mutants: ## break each promise, and check that the tests notice
	@test/setup.sh --release "make mutants takes half an hour"
	go run ./test/internal/reap go run ./test/faults/mutants
