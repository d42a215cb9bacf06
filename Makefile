SHELL := bash
.SHELLFLAGS := -euo pipefail -c

# The linter's version is pinned in a module of its own.
STATICCHECK := go tool -modfile=test/tools/lint/go.mod staticcheck

# Modules of their own, for the sake of their dependencies. The last two first build an
# S3 server and Kubernetes' API server.
MODULES := examples client/oteltrace fencing/kubefence test/bench cmd/internal/gateway/console/browser test/s3 test/kubernetes

# GOGC=400 below lets the compiler use more memory and less time. Tests of the product run without it.

# The house rules and the models of the protocol.
CHECKS := ./test/rules ./test/protocol

# The slowest packages of "make test" start first. Tests mostly wait, so six packages run at a time.
# Within a package, only tests that wait call t.Parallel: one that computes would starve the members of the others.
SLOW := ./client ./cmd/fencelock ./cmd/internal/cli/locks ./cmd/internal/cli/admin ./fencing/sqlfence ./cmd/internal/supervisor ./cluster ./cmd/internal/gateway

# Packages that take minutes, or more than Go and databases.
LONG := ./test/chaos/... ./test/clients ./test/deploy ./test/interop

# Packages in which goroutines share data. The race detector needs a C compiler.
CONCURRENT := ./client/... ./cluster/... ./fencing/...
RACE := $(if $(shell command -v gcc),CGO_ENABLED=1 go test -race,go test) -vet=off -timeout 15m

.PHONY: help build dist demo check test test-all prebuild sim chaos soak mutants fmt clean

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-8s %s\n", $$1, $$2 }' Makefile

build: ## bin/fencelock, one static file
	CGO_ENABLED=0 go build -trimpath -o bin/fencelock ./cmd/fencelock

dist: ## release binaries for six systems, in dist/; about ten minutes the first time
	go run ./deploy/dist

demo: build ## show both failures that a fence prevents, on a cluster of three
	bin/fencelock demo

check: export GOGC = 400
check: ## format, vet, staticcheck, house rules and models of the protocol, without any other test
	@test/setup.sh --check "make check takes up to ten minutes"
	@unformatted=$$(gofmt -l .); [[ -z $$unformatted ]] || { echo "not formatted, see make fmt:"; echo "$$unformatted"; exit 1; }
	go vet ./...
	@for module in $(MODULES); do go vet -C $$module ./... || exit 1; done
	$(STATICCHECK) ./...
	go test -timeout 1h $(CHECKS)

test: ## every package on real members and databases, in five minutes once compiled
	@test/setup.sh "make test takes five minutes, and more the first time"
	GOGC=400 go build ./...
	go test -vet=off -p 6 -parallel 4 $(SLOW) $$(go list ./... | grep -vxFf <(go list $(CHECKS) $(LONG) ./test/sim))

test-all: ## the rest: chaos, the simulator, other clients and servers, containers, Kubernetes, a browser; the race detector
	@test/setup.sh --all "make test-all takes half an hour, and more the first time"
	@status=0; set -x; \
	go test -vet=off -p 1 -timeout 20m $(LONG) || status=1; \
	$(RACE) $(CONCURRENT) || status=1; \
	for module in $(MODULES); do go test -C $$module -vet=off -timeout 20m ./... || status=1; done; \
	go test ./test/protocol -full || status=1; \
	go test -vet=off -timeout 20m ./test/sim || status=1; \
	go run ./test/sim -minutes 2 || status=1; \
	exit $$status

# Compiles what test-all needs, in that order. CI runs this and check at the lowest priority, hence their long timeouts.
prebuild: export GOGC = 400
prebuild:
	go test -vet=off -timeout 1h -run '^$$' ./test/interop
	$(RACE) -run '^$$' ./client
	for module in $(MODULES); do go test -C $$module -vet=off -timeout 1h -run '^TestBuild$$' ./...; done

sim: ## the real cluster under faults in virtual time, with new seeds for MINUTES=10; needs Go 1.26 on Linux
	go run ./test/sim -minutes $(or $(MINUTES),10)

chaos: ## ten minutes of every kind of fault, and a report in chaos.html (root gets all kinds)
	@test/setup.sh --all "make chaos takes ten minutes"
	go run ./test/chaos -minutes 10 -clock -html chaos.html

soak: ## two hours of faults that restart no process; checks for growth. Longer: make soak MINUTES=600
	@test $(or $(MINUTES),120) -ge 110 || { echo "the check for growth needs MINUTES=110 or more" >&2; exit 1; }
	@test/setup.sh --all "make soak takes $(or $(MINUTES),120) minutes"
	go run ./test/chaos -minutes $(or $(MINUTES),120) -clients 2 -workloads counter,bank -faults '^(network|link|lock|SIGSTOP|leadership|a client st)' -html chaos.html -json chaos.json

mutants: ## reopen each hole in the protocol, and check that the tests notice; half an hour
	@test/setup.sh --all "make mutants takes half an hour"
	go run ./test/mutants

fmt: ## gofmt everything
	gofmt -w .

clean: ## remove what build leaves behind
	rm -rf bin
