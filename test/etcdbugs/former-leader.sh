#!/usr/bin/env bash
# A former leader still revokes and renews leases after a pause. README.md explains why.
# shellcheck disable=SC2154 # cluster.sh assigns host and pid

# shellcheck source=/dev/null
. "$(dirname "$0")/cluster.sh"

for _ in {1..10}; do
	lead 1; id=$(ctl 1 lease grant 10 | cut -d' ' -f2)
	kill -STOP "${pid[1]}"; sleep 4
	for _ in {1..7}; do sleep 1; ctl 2 lease keep-alive --once "$id"; done
	kill -CONT "${pid[1]}"; sleep 2
	ctl 2 lease timetolive "$id"  # already expired, in 4 of 40 rounds
done

for _ in {1..10}; do
	lead 1; id=$(ctl 1 lease grant 60 | cut -d' ' -f2)
	{ sleep 7; echo "{\"ID\":$((0x$id))}"; } | curl -s -X POST -T - "$host:12379/v3/lease/keepalive" &
	sleep 1; kill -STOP "${pid[1]}"; sleep 4; ctl 2 lease revoke "$id"; sleep 3
	kill -CONT "${pid[1]}"; sleep 2  # curl prints "TTL":"60", in 5 of 10 rounds
done
