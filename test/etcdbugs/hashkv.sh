#!/usr/bin/env bash
# Healthy members disagree on HashKV while they compact a store without live keys. README.md explains why.

# shellcheck source=/dev/null
. "$(dirname "$0")/cluster.sh"

down 3; ETCD_COMPACTION_BATCH_LIMIT=1 ETCD_COMPACTION_SLEEP_INTERVAL=1s up 3; sleep 8
for i in {1..8}; do ctl 1 put k "$i"; done; ctl 1 del k; ctl 1 compact 10; sleep 1
ctl 1 endpoint hashkv --cluster            # 1084519789 twice, and another hash at member 3
sleep 15; ctl 1 endpoint hashkv --cluster  # 1084519789 three times
