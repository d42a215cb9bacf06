"""Runs one command per input line and answers with one line."""

import contextlib
import sys

import fencelock
from drivers import connect

held = contextlib.ExitStack()
unlock = held.close


def lock(name, ttl, timeout):
    global hold
    hold = held.enter_context(fencelock.lock(name, ttl=int(ttl), timeout=float(timeout)))
    return hold.sequencer


def headers():
    return "{Fencing-Token} {Fencing-Request}".format(**hold.headers)


def get(key):
    return hold.get(key).decode()


def put(key, value):
    hold.put(key, value)


def transact(dialect, driver, address, sequencer, *statements):
    with contextlib.closing(connect(driver, address)) as connection:
        with fencelock.transaction(connection, "accounts/42", sequencer) as cursor:
            for statement in " ".join(statements).split(";"):
                if statement == "stall":
                    input("stalled\n")
                elif statement == "overlap":
                    with contextlib.suppress(fencelock.FencelockError), fencelock.transaction(connection, "accounts/42", "accounts/42#1"):
                        raise AssertionError("admitted")
                else:
                    cursor.execute(statement)


for line in sys.stdin:
    command, *arguments = line.split()
    try:
        print("ok", globals()[command](*arguments), flush=True)
    except Exception as error:
        print(type(error).__name__, str(error).replace("\n", " "), flush=True)
