"""Python's worker for names_test.go."""

import asyncio
import datetime
import sys
import uuid

import fencelock

client = fencelock.Client(sys.argv[1], ttl=int(sys.argv[2]))
TICK = datetime.datetime(2026, 1, 5, tzinfo=datetime.UTC)


def enter(acquisition):
    with acquisition:
        pass


async def enter_async(acquisition):
    async with acquisition:
        pass


async def acquire_async(name):
    await (await client.acquire_async(name)).release()


async def job(lock, tick):
    pass


def send_request(words):
    lock = f"requests/{uuid.uuid4()}"
    request = fencelock.Request(id=words[0], lock=lock, input=words[1], remember=60)
    client.update_once([lock], request, lambda txs: "done")


ONE = [
    lambda name: enter(client.lock(name)),
    lambda name: enter(client.semaphore(name, 2)),
    lambda name: client.acquire(name).release(),
    lambda name: client.lock("{text}")(lambda text: None)(name),
    lambda name: client.once(name, lambda lock, tick: None, tick=TICK),
    lambda name: asyncio.run(enter_async(client.lock(name, shared=True))),
    lambda name: asyncio.run(acquire_async(name)),
    lambda name: asyncio.run(client.once_async(name, job, tick=TICK)),
    lambda name: fencelock.Sequencer.parse(
        str(fencelock.Sequencer(name, 1)), name=name
    ),
]
ALL = [
    lambda names: enter(client.lock_all(names)),
    lambda names: asyncio.run(enter_async(client.lock_all(names))),
]
CALLS = {"one": ONE, "all": ALL, "request": [send_request]}


def outcome(call, argument):
    try:
        call(argument)
    except ValueError:
        return "invalid"
    except fencelock.FencelockError as error:
        return repr(error)
    return "valid"


for line in sys.stdin:
    command, *words = line.split()
    names = [bytes.fromhex(w[1:]).decode("utf-16-be", "surrogatepass") for w in words]
    argument = names[0] if command == "one" else names
    print("ok", *(outcome(call, argument) for call in CALLS[command]), flush=True)
