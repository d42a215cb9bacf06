"""Locks and unlocks in threads. See the type driver in languages.go."""

import sys
import threading
import time

import fencelock

ttl, callers, prefix = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
client = fencelock.Client()
pairs = [0] * callers
failures = [0] * callers
stopped = threading.Event()


def call(i: int) -> None:
    while not stopped.is_set():
        try:
            with client.lock(f"{prefix}{i}", ttl=ttl):
                pass
            pairs[i] += 1
        except fencelock.FencelockError:
            failures[i] += 1
            time.sleep(0.1)


for i in range(callers):
    threading.Thread(target=call, args=[i]).start()
for _ in sys.stdin:
    print(sum(pairs), sum(failures), flush=True)
stopped.set()
