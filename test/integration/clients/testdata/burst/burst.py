"""Python's worker for burst_test.go."""

import sys
from concurrent.futures import ThreadPoolExecutor

import fencelock

client = fencelock.Client(sys.argv[1])


def call(name):
    with client.lock(name, timeout=20):
        pass


for line in sys.stdin:
    callers, prefix = line.split()
    names = [f"{prefix}{i}" for i in range(int(callers))]
    with ThreadPoolExecutor(len(names)) as threads:
        list(threads.map(call, names))
    print("ok", flush=True)
