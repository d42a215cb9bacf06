#!/usr/bin/env bash
# Formats or checks the source, in all languages or in those that are named:
#
#	lint.sh fmt|check [go] [python] [javascript] [java] [shell]
#
# Ruff, ESLint, ShellCheck and tsc check every file that lint-exempt.txt does not list. Tests need no types.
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

# new_files PATTERN... prints the matching files that are not exempt, whether they are committed or not.
new_files() {
	git ls-files --cached --others --exclude-standard -- "$@" |
		grep -vxFf <(cat test/lint-exempt.txt && git ls-files --deleted)
}

# without_tests drops the tests and their tools from a list of files.
without_tests() {
	grep -vE '(^|/)(tests?|testdata)/'
}

# step_on_files COMMAND... is a step that adds the files on its standard input to the command, unless there are none.
step_on_files() {
	local file files=()
	while IFS= read -r file; do
		files+=("$file")
	done
	((${#files[@]} == 0)) || step . "$@" "${files[@]}"
}

# pinned TOOL ARGUMENT... runs a tool of test/internal/tools in the current directory, which may be in any module.
pinned() {
	local program
	program=$(GOGC=400 go tool -C "$top/test/internal/tools/$1" -n "$1") && "$program" "${@:2}"
}

golangci-lint() { pinned golangci-lint "$@"; }
actionlint() { pinned actionlint "$@"; }

prepare_go() {
	command -v go >/dev/null || skip "Go, which needs Go 1.27 or newer"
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
	if python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; then
		step client/python tests/install.sh
	else
		skip "Python, which needs Python 3.15 or newer as python3, with venv"
	fi
}

fmt_python() {
	step . client/python/tests/.venv/bin/black --quiet "$@" client/python test/integration/clients
}

check_python() {
	fmt_python --check --diff
	step client/python tests/.venv/bin/mypy

	local bin=client/python/tests/.venv/bin config=client/python/pyproject.toml
	step_on_files $bin/ruff check --quiet --no-cache --config $config < <(new_files '*.py')
	MYPYPATH=client/python step_on_files $bin/mypy --config-file $config --scripts-are-modules \
		< <(new_files '*.py' ':!client/python/fencelock' | without_tests)
}

prepare_javascript() {
	if command -v npm >/dev/null && [[ $(node --print 'parseInt(process.versions.node) >= 26' 2>/dev/null) == true ]]; then
		step client/js test/install.sh
	else
		skip "JavaScript, which needs Node.js 26 or newer, and npm"
	fi
}

fmt_javascript() {
	step client/js test/node_modules/.bin/prettier --log-level warn --write .
}

check_javascript() {
	step client/js test/node_modules/.bin/prettier --log-level warn --check .

	local patterns=('*.js' '*.mjs' '*.cjs')
	step_on_files client/js/test/node_modules/.bin/eslint --max-warnings 0 --config client/js/test/eslint.config.js \
		< <(new_files "${patterns[@]}")
	step_on_files check_js_types < <(new_files "${patterns[@]}" | without_tests)
}

# check_js_types FILE... runs tsc. That also checks the files that these import, so errors in exempt ones are dropped.
check_js_types() {
	local modules=client/js/test/node_modules output
	output=$($modules/.bin/tsc --checkJs --allowJs --strict --noEmit --pretty false --skipLibCheck \
		--module nodenext --target esnext --typeRoots $modules/@types --types node "$@" 2>&1) && return

	# An error begins with "FILE(LINE,COLUMN)", and goes on in indented lines.
	awk -F '(' '
		NR == FNR { exempt[$0]; next }
		/^[^ ]/ { dropped = ($1 in exempt) }
		!dropped { print; failed = 1 }
		END { exit failed }' test/lint-exempt.txt - <<<"$output"
}

prepare_java() {
	if ! command -v mvn >/dev/null || ! javac --release 25 -version &>/dev/null; then
		skip "Java, which needs JDK 25 or newer, and Maven"
	fi
}

fmt_java() {
	step client/java mvn --batch-mode --quiet spotless:apply
}

check_java() {
	step client/java mvn --batch-mode --quiet spotless:check
}

prepare_shell() {
	command -v shellcheck >/dev/null || skip "shell scripts, which need ShellCheck"
}

fmt_shell() {
	: # they have no formatter
}

check_shell() {
	local scripts
	scripts=$(git grep --untracked -InE '^#!.*[/ ](ba)?sh( |$)' | sed -n 's/:1:#!.*//p')
	# shellcheck disable=SC2086 # one word for each script without an extension
	step_on_files shellcheck < <(new_files '*.sh' $scripts)
}

action=${1:-}
shift
for language in ${*:-go python javascript java shell}; do
	if ! declare -F "${action}_$language" >/dev/null; then
		echo "usage: test/lint.sh fmt|check [go] [python] [javascript] [java] [shell]" >&2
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
