#!/usr/bin/env bash
# Runs one set of tests:
#
#	run.sh quick|long|system|race|models|release|unpinned
#	run.sh fuzz DURATION
#
# The build tag of a test's file says which set it belongs to; see CONTRIBUTING.md. A tag only adds files, so
# "go test -tags long ./..." repeats the quick set. This script avoids that by naming the tests of the tagged files.
#
# The quick set has to work on a Mac, with bash 3.2 and BSD's tools.
set -euo pipefail
cd "$(dirname "$0")/.."
export GOWORK=off # a workspace would hide the modules that it does not list

tags=     # the build tags of every go command; each set begins by setting them
note=     # a line for the end of each summary
chosen=() # the packages that select_tests has found
names=    # a pattern for go test -run that matches the tests that it has found
status=0  # becomes 1 when a test fails; the rest of the set still runs

# The packages in which goroutines share data: all but the command and the test tools.
libraries=(./client/... ./fencing/... ./cluster/... ./internal/...)

# test_files MODULE PATTERN... prints the files of tests that are built with $tags, one on each line.
test_files() {
	local format='{{range .TestGoFiles}}{{$.Dir}}/{{println .}}{{end}}{{range .XTestGoFiles}}{{$.Dir}}/{{println .}}{{end}}'
	go list -C "$1" -e -find -tags "$tags" -f "$format" "${@:2}"
}

# select_tests TAG FILES sets $chosen and $names for those of the files that have the tag, or for all if the tag is
# empty. It fails if there are no such files.
select_tests() {
	local file files=()
	chosen=()
	while read -r file; do
		if [[ -n $file ]] && { [[ -z $1 ]] || grep -qE "^//go:build (.*[ (])?$1([ )]|\$)" "$file"; }; then
			files+=("$file")
			chosen+=("${file%/*}")
		fi
	done <<<"$2"

	((${#files[@]})) || return 1
	names="^($(sed -nE 's/^func ((Test|Fuzz|Example)[^(]*)\(.*/\1/p' "${files[@]}" | paste -sd '|' -))\$"
}

# compile MODULE ARGUMENT... compiles packages and their tests, and runs nothing. Each set does that first, because the
# compiler would starve tests that have deadlines. GOGC=400 lets it use more memory and less time.
compile() {
	GOGC=400 go list -C "$1" -tags "$tags" -export -test -f '{{if false}}{{end}}' "${@:2}"
}

# go_test MODULE ARGUMENT... runs go test, and ends with what failed, what was skipped and why, and $note.
# It leaves no process and no file behind, even if it times out or is interrupted.
go_test() {
	go run ./test/internal/reap go test -C "$1" -tags "$tags" -json -vet=off -count=1 -timeout 20m "${@:2}" |
		go run ./test/internal/summary "$note" || status=1
}

# Tests mostly wait, so six packages run at a time. Within a package, only tests that wait call t.Parallel:
# one that computes would starve the members of the others.
run_quick() {
	test/setup.sh "make test takes three minutes once compiled"
	tags=
	note="For longer tests, and Python, JavaScript and Java: make test-all, on Debian"
	if [[ $(uname) != Linux ]]; then # files with a build constraint leave no trace where they are not compiled
		note="Only on Linux: most tests of commands that run under a lock"$'\n'$note
	fi

	echo "Compiling..."
	compile . ./...
	echo "Testing..."
	go_test . -p 6 -parallel 4 ./...
}

run_long() {
	test/setup.sh "make test-long takes three minutes once compiled"
	tags=long
	local files

	files=$(test_files . ./...)
	select_tests long "$files"
	compile . "${chosen[@]}"
	go_test . -p 6 -parallel 4 -run "$names" "${chosen[@]}"
}

# This set also has the untagged tests of the other modules.
run_system() {
	test/setup.sh --all "make test-system takes ten minutes once compiled"
	tags=long,system,nomsgpack # the examples use gin, which takes three times as long to compile without nomsgpack
	local files module job jobs=()

	for module in $(test/modules.sh); do
		files=$(test_files "$module" ./...)
		if select_tests "" "$files"; then
			compile "$module" "${chosen[@]}"
		fi
	done
	CGO_ENABLED=0 compile . ./cmd/fencelock # for the image

	files=$(test_files . ./... | grep -Ev '/test/(faults/(protocol|sim)|release/deploy)/[^/]*$')
	select_tests system "$files"
	compile . "${chosen[@]}"
	go_test . -p 3 -timeout 40m -run "$names" "${chosen[@]}"

	# The containers run alone. They share one cgroup, which may get no more processor time than a single thread outside
	# it. So the dozens of busy threads in the clients' tests would starve their members.
	go_test . ./test/release/deploy

	# The other modules' tests mostly wait. Each job passes its own copy of $status on as its exit code.
	for module in $(test/modules.sh); do
		files=$(test_files "$module" ./...)
		if select_tests "" "$files"; then
			(go_test "$module" "${chosen[@]}"; exit $status) &
			jobs+=($!)
		fi
	done
	for job in "${jobs[@]}"; do
		wait "$job" || status=1
	done

	TEST_SERVER=mysql go_test . -run TestSQLPage ./test/docs
}

# The SQL fence is tested with MySQL here, since the other sets use MariaDB. GOGC=400 saves about a sixth of the time.
run_race() {
	test/setup.sh --all "make test-race takes ten minutes once compiled"
	tags=long,system
	export CGO_ENABLED=1 GOGC=400 TEST_SERVER=mysql

	compile . -race "${libraries[@]}"
	go_test . -race -p 3 -parallel 4 "${libraries[@]}"
}

# These tests take every processor, but have no deadlines. So they can run at a low priority beside any other set.
run_models() {
	test/setup.sh --all "make test-models takes five minutes once compiled"
	tags=system
	go_test . -p 1 -timeout 1h ./test/faults/protocol ./test/faults/sim
}

run_release() {
	test/setup.sh --release "make test-release takes about two hours"
	tags=long,system,release,nomsgpack
	local files module

	go run ./deploy/dist linux/amd64 linux/arm64 windows/amd64 || status=1 # for test/release/dist
	for module in . $(test/modules.sh); do
		files=$(test_files "$module" ./...)
		if select_tests release "$files"; then
			go_test "$module" -p 1 -timeout 1h -run "$names" "${chosen[@]}"
		fi
	done

	files=$(test_files . "${libraries[@]}")
	select_tests release "$files"
	CGO_ENABLED=1 GOGC=400 go_test . -race -p 1 -run "$names" "${chosen[@]}"
	TEST_SERVER=newest-postgresql go_test . ./fencing/sqlfence
	TEST_SECURED=true go_test . -p 1 -parallel 4 ./client ./client/recipe
	test/run.sh unpinned || status=1
}

# This runs the tests of the clients and the fences with the newest libraries, in a copy of the checkout.
run_unpinned() {
	test/setup.sh --all "make test-unpinned takes a quarter of an hour"
	tags=long,system
	copy=$(mktemp -d)
	trap 'rm -rf "$copy"' EXIT

	test/unpin.sh "$copy"
	cd "$copy"
	compile . ./fencing/... ./test/integration/clients
	go_test . -p 3 -parallel 4 ./fencing/...
	go_test . -run '^Test(Python|JavaScript|Java)$' ./test/integration/clients
}

# The go command fuzzes only one test at a time.
run_fuzz() {
	tags=long
	local file files name

	files=$(test_files . ./...)
	while read -r file; do
		for name in $(sed -nE 's/^func (Fuzz[^(]*)\(.*/\1/p' "$file"); do
			echo "$name"
			go test -tags $tags -vet=off -run '^$' -fuzz "^$name\$" -fuzztime "${1:-1m}" "${file%/*}" || status=1
		done
	done <<<"$files"
}

if ! declare -F "run_${1:-}" >/dev/null || [[ $1 != fuzz && $# -gt 1 ]]; then
	echo "usage: test/run.sh quick|long|system|race|models|release|unpinned, or test/run.sh fuzz DURATION" >&2
	exit 2
fi
"run_$1" "${@:2}"
if ((status)); then
	echo "FAIL the $1 set: see the failures above" >&2
fi
exit $status
