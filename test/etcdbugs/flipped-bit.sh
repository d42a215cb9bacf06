#!/usr/bin/env bash
# One flipped bit in the WAL is "repaired" by dropping acknowledged writes. README.md explains why.

# shellcheck source=/dev/null
. "$(dirname "$0")/cluster.sh"

down 3; ctl 1 put k acknowledged; sleep 1; down 1; down 2
python3 - 2.etcd/member/wal/*.wal <<'END'
import sys
with open(sys.argv[1], "r+b") as f:
    log, end = f.read(), 0
    while end < log.index(b"acknowledged"):
        start = end
        end += 8 + int.from_bytes(log[end : end + 7], "little") + (log[end + 7] & 7)
    f.seek(start + 4)
    f.write(b"\1")  # flip one bit in the length of that record
END
up 2; up 3; sleep 8
ctl 2 get k  # acknowledged
ctl 3 get k  # nothing
