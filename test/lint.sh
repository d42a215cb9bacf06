#!/usr/bin/env bash
# Formats or checks the source, in all four languages or in those that are named:
#
#	lint.sh fmt|check [go] [python] [javascript] [java]
#
# It downloads the pinned formatters and linters when it first needs them. A language that is not installed is skipped,
# and named at the end. In CI (TEST_STRICT=true), that is an error.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
export GOWORK=off # a workspace would hide the modules that it does not list

top=$PWD
failed=()
skipped=()

# step DIRECTORY COMMAND... runs a command, and remembers if it fails.
step() {
	local title="$1: ${2##*/} ${*:3}"
	echo "$title"
	if ! (cd "$1" && "${@:2}"); then
		failed+=("$title")
		return 1
	fi
}

skip() {
	skipped+=("$1")
	return 1
}

# pinned TOOL ARGUMENT... runs a tool of test/internal/tools in the current directory, which may be in any module.
pinned() {
	local program
	program=$(GOGC=400 go tool -C "$top/test/internal/tools/$1" -n "$1") && "$program" "${@:2}"
}

golangci-lint() { pinned golangci-lint "$@"; }
actionlint() { pinned actionlint "$@"; }

prepare_go() {
	command -v go >/dev/null || skip "Go, which needs Go 1.26 or newer"
}

fmt_go() {
	step . golangci-lint fmt
}

check_go() {
	step . golangci-lint fmt --diff # also sees the files for other systems
	for module in . $(test/modules.sh); do
		step "$module" golangci-lint run
	done
	step . actionlint .github/workflows/*.yaml
	step . go test -tags long -vet=off -count=1 ./test/rules
	step . go test -tags system -vet=off -count=1 -run TestProbesFitTheSource ./test/faults/sim
}

prepare_python() {
	if /usr/bin/python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
		step client/python tests/install.sh
	else
		skip "Python, which needs /usr/bin/python3, 3.11 or newer, with venv"
	fi
}

fmt_python() {
	step . client/python/tests/.venv/bin/black --quiet "$@" client/python test/integration/clients
}

check_python() {
	fmt_python --check --diff
	step client/python tests/.venv/bin/mypy
}

prepare_javascript() {
	local is_new='const [major, minor] = process.versions.node.split("."); major > 20 || (major == 20 && minor >= 19)'
	if command -v npm >/dev/null && [[ $(node --print "$is_new" 2>/dev/null) == true ]]; then
		step client/js test/install.sh
	else
		skip "JavaScript, which needs Node.js 20.19 or newer, and npm"
	fi
}

fmt_javascript() {
	step client/js test/node_modules/.bin/prettier --log-level warn --write .
}

check_javascript() {
	step client/js test/node_modules/.bin/prettier --log-level warn --check .
}

prepare_java() {
	if ! command -v mvn >/dev/null || ! javac --release 17 -version &>/dev/null; then
		skip "Java, which needs JDK 17 or newer, and Maven"
	fi
}

fmt_java() {
	step client/java mvn --batch-mode --quiet spotless:apply
}

check_java() {
	step client/java mvn --batch-mode --quiet spotless:check
}

action=${1:-}
shift
for language in ${*:-go python javascript java}; do
	if ! declare -F "${action}_$language" >/dev/null; then
		echo "usage: test/lint.sh fmt|check [go] [python] [javascript] [java]" >&2
		exit 2
	fi
	"prepare_$language" && "${action}_$language"
done

echo
if ((${#skipped[@]})); then
	printf 'Skipped %s.\n' "${skipped[@]}"
	[[ ${TEST_STRICT:-} != true ]] || failed+=("TEST_STRICT=true allows no language to be skipped")
fi
if ((${#failed[@]})); then
	printf 'FAIL %s\n' "${failed[@]}"
	[[ $action == fmt ]] || echo 'The output is above. If it is about the format, run "make fmt".'
	exit 1
fi
echo OK
