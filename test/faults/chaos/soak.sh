#!/usr/bin/env bash
# Runs chaos with faults that restart no process, and checks that nothing grows:
#
#	soak.sh MINUTES
#
# The fences remember a bounded number of holders, and the members a bounded number of lost claims. A soak would not
# reach those bounds, and could not tell that memory from a leak. So it compiles them with bounds that they reach while
# they warm up.
set -euo pipefail
cd "$(dirname "$0")/../../.."

minutes=${1:-}
if ! [[ $minutes =~ ^[0-9]+$ && $minutes -ge 110 ]]; then
	echo "the check for growth needs MINUTES=110 or more" >&2
	exit 2
fi
test/setup.sh --release "make soak takes $minutes minutes"

# with_constant FILE NAME VALUE prints a Go file with another value for one of its constants.
with_constant() {
	if ! grep -q "^const $2 = " "$1"; then
		echo "$1 no longer has the constant $2: update $0" >&2
		return 1
	fi
	sed "s/^const $2 = .*/const $2 = $3/" "$1"
}

recent=fencing/internal/memory/recent.go
tracker=cluster/internal/recorder/tracker.go
mkdir -p bin
with_constant $recent Holders 500 >bin/recent.txt
with_constant $tracker rememberedOwners 100 >bin/tracker.txt
printf '{"Replace": {"%s": "bin/recent.txt", "%s": "bin/tracker.txt"}}\n' $recent $tracker >bin/soak.json

exec go run -overlay bin/soak.json ./test/faults/chaos -overlay bin/soak.json -minutes "$minutes" \
	-clients 2 -workloads counter,bank -faults '^(network|link|lock|SIGSTOP|leadership|a client st)' \
	-html chaos.html -json chaos.json
