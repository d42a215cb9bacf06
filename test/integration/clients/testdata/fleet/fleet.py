"""Python's fleet. storm_release_test.go describes its commands."""

import sys
from contextlib import ExitStack

import fencelock

held = []
with ExitStack() as stack:
    for line in sys.stdin:
        for name in line.split()[1:]:
            client = fencelock.Client(sys.argv[1])
            held.append(stack.enter_context(client.lock(name)))
        print("ok", sum(lock.lost.is_set() for lock in held), flush=True)
