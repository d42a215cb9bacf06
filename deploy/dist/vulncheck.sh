#!/usr/bin/env bash
# Looks for known vulnerabilities in the binaries that "make dist" has built:
#
#	vulncheck.sh [URL of another database, such as file:///DIR]
#
# This is no part of .ci/run, because a new advisory would turn that red without any change.
set -euo pipefail
cd "$(dirname "$0")/../.."

shopt -s nullglob
binaries=(dist/fencelock-*-{linux,darwin,windows}-*)
if ((${#binaries[@]} == 0)); then
	echo "dist/ has no binaries: run make dist first" >&2
	exit 1
fi

status=0
for binary in "${binaries[@]}"; do
	echo "$binary"
	go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ${1:+-db "$1"} -mode binary "$binary" || status=1
done
exit $status
