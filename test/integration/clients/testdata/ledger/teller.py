"""Python's teller. ledger_teller_test.go describes its commands."""

import sys

import fencelock

client = fencelock.Client(sys.argv[1], ttl=int(sys.argv[2]))


def answer(*words):
    """Answer the last line, and return the words of the next."""
    print(*words, flush=True)
    return input().split()


def read(lock):
    balance = int(lock.get("balance"))
    answer("read", balance)
    return balance


def transfer(locks, method, source, target, amount):
    by_name = {lock.name: lock for lock in locks}
    debited = str(read(by_name[source]) - int(amount))
    credited = str(read(by_name[target]) + int(amount))

    try:
        if method == "commit":
            debit = {"balance": debited, f"sent/{amount}": target}
            locks.commit({source: debit, target: {"balance": credited}})
        else:
            by_name[source].put("balance", debited)
            by_name[target].put("balance", credited)
    except fencelock.UncertainError:
        return "undecided"
    return "ok"


def hold(names):
    try:
        with client.lock_all(names, timeout=30) as locks:
            command = answer("ok")
            while command != ["unlock"]:
                command = answer(transfer(locks, *command))
    except (fencelock.LostError, fencelock.StaleError):
        return "lost"
    except fencelock.UncertainError:
        return "uncertain"
    except (fencelock.LockedError, fencelock.UnavailableError):
        return "unavailable"
    return "ok"


for line in sys.stdin:
    print(hold(line.split()[1:]), flush=True)
