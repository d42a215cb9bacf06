# "make test" has to work on a Mac, with make 3.81, bash 3.2 and BSD's tools. That make knows no .SHELLFLAGS.
SHELL := /usr/bin/env bash -euo pipefail

# The linters' versions are pinned in a module of their own.
LINT := go tool -modfile=test/internal/tools/lint/go.mod
GOVULNCHECK := go run golang.org/x/vuln/cmd/govulncheck@v1.11.0

# There are three sets of tests: "make test" needs Go and databases, "make test-all" is the rest of what
# every change must pass, and "make test-release" has what takes a large foreign build or depends on real time.
# A package that has tests of two sets leaves out those of the later one under -short.
# Whatever comes from PyPI, npm, Maven Central or conda-forge belongs to the last two, and test/setup.sh installs it.

# Modules of their own, for the sake of their dependencies. The release modules build S3 servers and etcd's own checker.
MODULES := examples client/oteltrace
BROWSER := cmd/internal/console/browser
RELEASE_MODULES := test/bench test/faults/robustness test/integration/s3

# The examples use gin, which takes three times as long to compile without this tag.
MODULE_TAGS := -tags nomsgpack

# The house rules and the models of the protocol.
CHECKS := ./test/rules ./test/faults/protocol

# Packages that need more than Go and databases.
SUITES := ./test/integration/clients ./test/release/deploy ./test/integration/interop ./test/release/monitoring ./test/faults/chaos/...

# The upgrade from the last release, which builds two versions and needs the Git history.
UPGRADE := ./test/release/upgrade

# The Helm chart on real Kubernetes, which needs root.
KUBERNETES := ./test/release/kubernetes

# Installs what "make dist" has built, and starts the binaries for other systems under QEMU and Wine.
DIST := ./test/release/dist

# The packages of "make test". The slowest start first.
SLOW := ./client ./test/integration/binary ./test/docs ./cmd/internal/cli/locks ./cmd/internal/cli/admin ./fencing/sqlfence \
	./cmd/internal/supervisor ./cluster ./cmd/internal/gateway ./test/integration/security ./internal/engine/kvstore ./client/recipe \
	./fencing/redisfence
PACKAGES = $(SLOW) $$(go list -e ./... | grep -vxFf <(go list -e $(CHECKS) $(SUITES) $(UPGRADE) $(KUBERNETES) $(DIST) ./test/faults/sim))

# Packages with tests that need root. The names of those tests end in AsRoot; see internal/test/skip.
ROOT = $$(grep -rl --include='*_test.go' '^func Test.*AsRoot(' client cluster cmd config fencing internal test | sed 's|^|./|; s|/[^/]*$$||')

# Packages in which goroutines share data. The slowest start first. The race detector needs a C compiler.
CONCURRENT := ./client ./fencing/sqlfence ./cluster ./client/... ./cluster/... ./internal/... ./fencing/...
RACE := $(if $(shell command -v gcc),-race)

# Tests that count what thousands of keys or locks cost. The race detector makes them several times as slow, so "make test"
# runs them without it, and only "make test-release" runs them with it.
BULK := '^Test(Scan|ShortLocksLeaveNothing|IdleLocksAreCheap|LocksListsEveryClaim|LogIsBoundedInBytes|ReadsAreBounded)$$'

# COMPILE compiles packages and their tests, and runs nothing. Each target does that first, because the compiler
# would starve tests that have deadlines. GOGC=400 lets it use more memory and less time.
COMPILE := GOGC=400 go list -export -test -f '{{if false}}{{end}}'

# TEST leaves no process and no file behind, even if it times out or is interrupted.
TEST := go run ./test/internal/reap go test
TESTFLAGS := -vet=off -count=1 -timeout 20m

# SUMMARY reads the output of TEST -json, and ends with what failed, what was skipped and why, and its arguments.
SUMMARY := go run ./test/internal/summary

# Test files with a build constraint leave no trace where they are not compiled.
LINUX_ONLY := $(if $(filter Linux,$(shell uname)),,"Only on Linux: most tests of the manual, and of commands that run under a lock")

# Under the race detector, GOGC=400 saves about a sixth of the time.
TEST_RACE := CGO_ENABLED=1 GOGC=400 $(TEST) $(TESTFLAGS) $(RACE)

.PHONY: help build dist vulncheck demo check test test-root test-all test-release sim chaos soak mutants fmt clean

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' Makefile

build: ## bin/fencelock, one static file
	CGO_ENABLED=0 go build -trimpath -o bin/fencelock ./cmd/fencelock

dist: ## binaries, wheel, npm package, jars and chart, in dist/; ten minutes the first time, less with SYSTEMS=linux/amd64
	go run ./deploy/dist $(SYSTEMS)

# The shell looks for them, because make would not see the files that "make dist vulncheck" has just built.
BINARIES = $$(compgen -G 'dist/fencelock-*' | grep -E -- '-(linux|darwin|windows)-')

# This is no part of .ci/run, because a new advisory would turn that red without any change.
vulncheck: ## known vulnerabilities in the binaries that make dist has built; VULNDB=file:///DIR reads a local database
	@test -n "$(BINARIES)" || { echo "dist/ has no binaries: run make dist first" >&2; exit 1; }
	@status=0; \
	for binary in $(BINARIES); do \
		echo "$$binary"; \
		$(GOVULNCHECK) $(if $(VULNDB),-db $(VULNDB)) -mode binary "$$binary" || status=1; \
	done; \
	exit $$status

demo: build ## show both failures that a fence prevents, on a cluster of three
	bin/fencelock demo

check: export GOGC = 400
check: ## format, vet, linters, house rules and models of the protocol, without any other test
	@test/setup.sh --check "make check takes up to ten minutes"
	@unformatted=$$(gofmt -l .); [[ -z $$unformatted ]] || { echo "not formatted, see make fmt:"; echo "$$unformatted"; exit 1; }
	go vet ./...
	@for module in $(MODULES) $(BROWSER) test/bench; do go vet -C $$module $(MODULE_TAGS) ./... || exit 1; done
	$(LINT) staticcheck ./...
	$(LINT) actionlint .github/workflows/*.yaml
	go test $(TESTFLAGS) $(CHECKS)

# Tests mostly wait, so six packages run at a time. Within a package, only tests that wait call t.Parallel:
# one that computes would starve the members of the others.
test: ## every package on real members and databases, in five minutes once compiled
	@test/setup.sh "make test takes five minutes, or ten the first time"
	@echo "Compiling..."
	@$(COMPILE) $(PACKAGES)
	@echo "Testing. The slowest packages start first, and take two or three minutes..."
	@$(TEST) $(TESTFLAGS) -json -short -p 6 -parallel 4 $(PACKAGES) | \
		$(SUMMARY) $(LINUX_ONLY) "For Python, JavaScript, Java, the simulator and more: make test-all, on Debian"

test-root: ## only those tests of make test that need root: mounts, namespaces, other users
	@test "$$(id -u)" = 0 || { echo "run this as root, on Linux" >&2; exit 1; }
	@$(TEST) $(TESTFLAGS) -json -run 'AsRoot$$' $(ROOT) | $(SUMMARY)

# The simulator has no deadlines, so it runs beside the tests of the browser and the modules, which mostly wait.
# The tests of the SQL fence use MariaDB in "make test", and MySQL here.
test-all: ## the simulator, Python, JavaScript, Java, MySQL, containers, a browser, the examples, the race detector
	@test/setup.sh --all "make test-all takes a quarter of an hour, and more the first time"
	$(COMPILE) $(SUITES)
	CGO_ENABLED=0 $(COMPILE) ./cmd/fencelock # for the image
	CGO_ENABLED=1 $(COMPILE) $(RACE) $(CONCURRENT)
	for module in $(MODULES) $(BROWSER); do (cd $$module && $(COMPILE) $(MODULE_TAGS) ./...); done
	cd test/bench && $(COMPILE) ./migrating
	go run ./test/faults/sim -gate -seeds 1 >/dev/null # compiles the simulator
	@status=0; set -x; \
	$(TEST) $(TESTFLAGS) -short -p 3 $(SUITES) || status=1; \
	TEST_SERVER=mysql $(TEST_RACE) -p 3 -parallel 4 -skip $(BULK) $(CONCURRENT) || status=1; \
	nice $(TEST) $(TESTFLAGS) -v ./test/faults/sim & simulator=$$!; \
	$(TEST) -C $(BROWSER) $(TESTFLAGS) $(MODULE_TAGS) ./... & browser=$$!; \
	TEST_SERVER=mysql $(TEST) $(TESTFLAGS) ./test/docs -run TestSQLPage || status=1; \
	for module in $(MODULES); do $(TEST) -C $$module $(TESTFLAGS) $(MODULE_TAGS) ./... || status=1; done; \
	$(TEST) -C test/bench $(TESTFLAGS) ./migrating || status=1; \
	wait $$browser || status=1; \
	wait $$simulator || status=1; \
	exit $$status

test-release: ## before a release: chaos, restores, an upgrade, etcd 3.5, etcd's own checker, S3 servers, Kubernetes, the packages and binaries, the benchmarks' tests
	@test/setup.sh --release "make test-release takes about an hour the first time"
	@status=0; set -x; \
	$(TEST) $(TESTFLAGS) -p 1 -timeout 40m ./test/faults/chaos/... ./test/integration/interop ./test/release/deploy $(UPGRADE) $(KUBERNETES) || status=1; \
	go run ./deploy/dist linux/amd64 linux/arm64 windows/amd64 && $(TEST) $(TESTFLAGS) $(DIST) || status=1; \
	$(TEST) $(TESTFLAGS) ./test/integration/clients -run Newer || status=1; \
	$(TEST_RACE) -p 1 -run $(BULK) $(CONCURRENT) || status=1; \
	TEST_SERVER=newest-postgresql $(TEST) $(TESTFLAGS) ./fencing/sqlfence || status=1; \
	$(TEST) $(TESTFLAGS) ./test/faults/protocol -full || status=1; \
	$(TEST) $(TESTFLAGS) ./cluster -run TestEveryFileDamaged -full || status=1; \
	$(TEST) -C examples $(TESTFLAGS) ./fences -run TestSqlc -full || status=1; \
	for module in $(RELEASE_MODULES); do \
		go vet -C $$module ./... && $(TEST) -C $$module $(TESTFLAGS) -p 1 -timeout 1h ./... || status=1; \
	done; \
	exit $$status

sim: ## the real cluster under faults in virtual time, with new seeds for MINUTES=10; needs Go 1.26 on Linux
	go run ./test/faults/sim -minutes $(or $(MINUTES),10)

chaos: ## twenty minutes of every kind of fault, and a report in chaos.html (root gets all kinds)
	@test/setup.sh --release "make chaos takes twenty minutes"
	go run ./test/faults/chaos -minutes 20 -clock -html chaos.html

# The fences remember a bounded number of holders, and the members a bounded number of lost claims. A soak would not reach
# those bounds, and could not tell that memory from a leak. So it compiles them with bounds that they reach while they warm up.
TRACKER := cluster/internal/recorder/tracker.go
RECENT := fencing/internal/memory/recent.go

soak: ## two hours of faults that restart no process; checks for growth. Longer: make soak MINUTES=600
	@test $(or $(MINUTES),120) -ge 110 || { echo "the check for growth needs MINUTES=110 or more" >&2; exit 1; }
	@test/setup.sh --release "make soak takes $(or $(MINUTES),120) minutes"
	@mkdir -p bin
	sed 's/^const Holders = .*/const Holders = 500/' $(RECENT) >bin/recent.txt && ! cmp -s $(RECENT) bin/recent.txt
	sed 's/^const rememberedOwners = .*/const rememberedOwners = 100/' $(TRACKER) >bin/tracker.txt && ! cmp -s $(TRACKER) bin/tracker.txt
	echo '{"Replace": {"$(RECENT)": "bin/recent.txt", "$(TRACKER)": "bin/tracker.txt"}}' >bin/soak.json
	go run -overlay bin/soak.json ./test/faults/chaos -overlay bin/soak.json -minutes $(or $(MINUTES),120) -clients 2 -workloads counter,bank \
		-faults '^(network|link|lock|SIGSTOP|leadership|a client st)' -html chaos.html -json chaos.json

mutants: ## break each promise of the README, and check that the tests notice; about an hour
	@test/setup.sh --release "make mutants takes an hour"
	go run ./test/internal/reap go run ./test/faults/mutants

fmt: ## gofmt everything
	gofmt -w .

clean: ## remove what build leaves behind
	rm -rf bin
