"""Work that a block or a function sets up and never starts is no success."""

import asyncio
import contextlib
import datetime
import inspect
import io
import itertools
import sqlite3

import pytest
import rig

import fencelock

TICK = datetime.datetime(2020, 1, 1, 12, tzinfo=datetime.UTC)
FORGOTTEN = "never awaited.*other work has run"

pytestmark = pytest.mark.filterwarnings(
    "error:coroutine .* was never awaited",
    "error:Exception ignored while finalizing coroutine",
)

every_write = pytest.mark.parametrize(
    "write",
    [
        lambda locks: locks[0].put("k", "v"),
        lambda locks: locks[1].delete("k"),
        lambda locks: locks[1].commit({"k": "v"}),
        lambda locks: locks.commit({locks[1].name: {"k": "v"}}),
    ],
    ids=["put", "delete", "commit", "set"],
)


@every_write
def test_forgotten_write_fails_the_block(client, name, write):
    names = [f"{name}/a", f"{name}/b"]

    async def main():
        async with client.lock_all(names) as locks:
            write(locks)
            await locks[0].put("other", "done")

    with pytest.raises(fencelock.FenceError, match=FORGOTTEN):
        asyncio.run(main())
    assert [each.key for each in client.peek_all(name)] == ["other"]
    assert [rig.claims(each) for each in names] == [(0, 0), (0, 0)]


def test_forgotten_write_fails_a_function_a_release_and_a_job(client, name):
    async def job(lock, _=None):
        lock.put("k", "v")

    @client.lock(name)
    async def decorated():
        await job(fencelock.current_async_lock())

    async def without_a_block():
        lock = await client.acquire_async(name)
        await job(lock)
        await lock.release()

    for main in (
        decorated,
        without_a_block,
        lambda: client.once_async(name, job, tick=TICK),
    ):
        with pytest.raises(fencelock.FenceError, match=FORGOTTEN):
            asyncio.run(main())
        assert rig.claims(name) == (0, 0)
    assert not client.once(name, lambda *_: None, tick=TICK).skipped


def test_forgotten_write_is_no_completed_block(client, name):
    async def main():
        async with client.lock(name) as lock:
            lock.put("k", "v")
            rig.break_lock(name)

    with pytest.raises(fencelock.FenceError, match=FORGOTTEN):
        asyncio.run(main())


def test_error_of_the_block_is_not_hidden(client, name):
    async def main():
        with pytest.raises(KeyError):
            async with client.lock(name) as lock:
                write = lock.put("k", "v")
                raise KeyError
        write.close()

    asyncio.run(main())
    assert rig.claims(name) == (0, 0)


def test_cancellation_at_the_end_releases_the_lock(client, name):
    async def main():
        with pytest.raises(asyncio.CancelledError):
            async with client.lock(name) as lock:
                write = lock.put("k", "v")
                asyncio.current_task().cancel()
        write.close()

    asyncio.run(main())
    assert rig.claims(name) == (0, 0)


@pytest.mark.parametrize("canceled", [False, True])
@pytest.mark.parametrize("how", ["task", "gather", "group", "wrapped"])
def test_write_of_a_task_does_not_count(client, name, how, canceled):
    async def main():
        async with asyncio.TaskGroup() as group:
            async with client.lock(name) as lock:
                write = lock.put("k", "v")
                if how == "wrapped" and not canceled:
                    write = asyncio.wait_for(write, rig.TIMEOUT)
                start = {"gather": asyncio.gather, "group": group.create_task}
                task = start.get(how, asyncio.create_task)(write)
                if canceled:
                    task.cancel()
                tasks.append(task)
            await task

    tasks = []
    # The task may come too late for the lock, and is then the one to be told.
    late = fencelock.LostError, fencelock.UncertainError, asyncio.CancelledError
    with contextlib.suppress(*late):
        asyncio.run(main())
    assert tasks[0].done()


def test_awaited_writes_are_not_kept(client, name):
    async def main():
        async with client.lock(name) as lock:
            assert inspect.iscoroutinefunction(lock.put)
            await asyncio.gather(*(lock.put(key=key, value="v") for key in "abc"))
            assert not lock._unstarted._coroutines
            lock.put("dropped", "on purpose").close()

    asyncio.run(main())
    assert [each.key for each in client.peek_all(name)] == ["a", "b", "c"]


@pytest.mark.parametrize(
    "lazily",
    [
        map,
        filter,
        lambda write, keys: itertools.starmap(write, zip(keys)),
        lambda write, keys: enumerate(write(key) for key in keys),
    ],
)
def test_iterator_is_no_result(client, name, lazily):
    def delete(target):
        return lazily(target.delete, ["k"])

    async def delete_async(tx):
        tx.put("other", "v")
        return delete(tx)

    client.update(name, lambda tx: tx.put("k", "v"))
    for call in [
        lambda: client.update(name, delete),
        lambda: asyncio.run(client.update_async(name, delete_async)),
    ]:
        with pytest.raises(TypeError, match="iterator.*return a list"):
            call()
    assert [each.key for each in client.peek_all(name)] == ["k"]


def test_files_cursors_and_views_are_results(client, name):
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        for result in io.BytesIO(), db.execute("SELECT 1"), {}.keys(), range(3):
            assert client.update(name, lambda _, result=result: result) is result
            assert client.lock(name)(lambda result=result: result)() is result
