"""The calls that old_members_test.go describes. Arguments: ENDPOINT LOCK."""

import sys

import fencelock

client = fencelock.Client(sys.argv[1])
name = sys.argv[2]


def put() -> bytes | None:
    with client.lock(name, timeout=30) as lock:
        lock.put("key", "first")
        return lock.get("key")


def update() -> bytes | None:
    def replace(tx: fencelock.Tx) -> bytes | None:
        old = tx.get("key")
        tx.put("key", "second")
        return old

    return client.update(name, replace, timeout=30)


def peek() -> bytes | None:
    return client.peek(name, "key")


for call in put, update, peek:
    try:
        print(f"{call.__name__}: {(call() or b'').decode()}")
    except fencelock.FencelockError as error:
        print(f"{call.__name__}: failed: {error}")
