#!/usr/bin/env bash
# A user's put costs more with every key of its lease. README.md explains why.
# shellcheck disable=SC2154 # cluster.sh assigns host and pid

# shellcheck source=/dev/null
. "$(dirname "$0")/cluster.sh"

ctl 1 user add root:secret; ctl 1 user add a:secret; ctl 1 role add a; ctl 1 user grant-role a a
ctl 1 role grant-permission a --prefix readwrite a/; ctl 1 auth enable
id=$(ctl 1 --user a:secret lease grant 600 | cut -d' ' -f2)
puts() { { echo; seq -f "put --lease=$id a/$2/%g v" 100; echo; echo; } | ctl 1 --user "$1:secret" txn >/dev/null; }
mallocs() { curl -s "$host:12379/metrics" | awk '$1 == "go_memstats_mallocs_total" { printf "%d", $2 }'; }
cost() { before=$(mallocs); puts "$1" 0; echo $(($(mallocs) - before)); }
cost a     # 12739
for i in {1..9}; do puts root "$i"; done
cost a     # 1417757
cost root  # 19422
