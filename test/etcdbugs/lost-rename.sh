#!/usr/bin/env bash
# A power cut after a snapshot can leave a member serving old data. README.md explains why.

# shellcheck source=/dev/null
. "$(dirname "$0")/cluster.sh"

ctl 1 put k old; sleep 1; down 3
for _ in {1..150}; do ctl 1 put k new; done
s=3.etcd/member/snap; ln $s/db old
up 3; sleep 8; down 3
snapshots=("$s"/*-*)
mv $s/db "$s/${snapshots[-1]##*-}.db"; mv old $s/db  # undo the rename
up 3; sleep 8
ctl 1 get k  # new
ctl 3 get k  # old
