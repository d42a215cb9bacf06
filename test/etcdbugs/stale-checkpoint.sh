#!/usr/bin/env bash
# A renewal succeeds although its checkpoint was not cleared. README.md explains why.

# shellcheck source=/dev/null
. "$(dirname "$0")/cluster.sh"

id=$(ctl 1 lease grant 400 | cut -d' ' -f2); sleep 305  # wait for the first checkpoint
down 2; down 3
ctl 1 lease keep-alive --once "$id"  # keepalived with TTL(400)
down 1; up 2; up 3; sleep 8
ctl 2 lease timetolive "$id"         # remaining(94s)
