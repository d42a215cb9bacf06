"""Several locks in one call. Most tests run with both kinds of with statement."""

import asyncio
import contextlib
import gc
import sys

import pytest
import rig
import stacks

import fencelock


@pytest.fixture
def names(name):
    """Two names in the order of UTF-8, which UTF-16 reverses."""
    return [f"{name}/\uff21", f"{name}/\U0001f512"]


@pytest.fixture(params=["with", "async with"])
def run(request, client):
    """Return a function that calls work(locks) in a block of lock_all."""

    async def run_async(acquisition, work):
        async with acquisition as locks:
            return work(locks)

    def run(names, work, **options):
        acquisition = client.lock_all(names, **options)
        if request.param == "async with":
            return asyncio.run(run_async(acquisition, work))
        with acquisition as locks:
            return work(locks)

    return run


def never(locks):
    pytest.fail("the block has run")


def assert_free(names):
    for name in names:
        rig.await_claims(name, 0, 0, rig.TIMEOUT / 2)  # before the TTL could free it


def test_order(run, names):
    second, first = run(reversed(names), lambda locks: locks)
    assert [first.name, second.name] == names
    assert first.token < second.token
    assert_free(names)


def test_mistakes(client, names):
    with pytest.raises(ValueError, match="named twice"):
        client.lock_all([*names, names[0]])
    with pytest.raises(ValueError, match="1 to 100 locks"):
        client.lock_all([])
    with pytest.raises(TypeError, match="a list of names"):
        client.lock_all("ab")

    acquisition = client.lock_all(names)
    with acquisition:
        with pytest.raises(fencelock.FencelockError, match="again"), acquisition:
            pass
        with pytest.raises(fencelock.ReentrantError), client.lock(names[0]):
            pass


def test_try_is_all_or_nothing(run, other, names):
    with other.lock(names[1]), pytest.raises(fencelock.LockedError):
        run(names, never, timeout=0)
    assert_free(names)


def test_one_timeout(run, other, names, threads, skip_time):
    with other.lock(names[0]):
        waiting = threads.submit(run, names, lambda locks: locks, timeout=100)
        rig.await_claims(names[0], 1, 1)
        skip_time(10)

    _, second = waiting.result(rig.TIMEOUT)
    assert 0 < second._claim.options.timeout <= 90


def test_cancelled_wait(client, other, names):
    async def wait():
        async with client.lock_all(names) as locks:
            never(locks)

    async def main():
        task = asyncio.create_task(wait())
        await asyncio.to_thread(rig.await_claims, names[1], 1, 1)
        task.cancel()
        await task

    with other.lock(names[1]), pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert_free(names)


def test_lost_session_ends_the_wait(run, other, names, threads, skip_time):
    with other.lock(names[1]):
        waiting = threads.submit(run, names, never, ttl=20)
        rig.await_claims(names[1], 1, 1)
        skip_time(20)

        with pytest.raises(fencelock.LostError, match="has not run"):
            waiting.result(rig.TIMEOUT)
        rig.await_claims(names[1], 1, 0)


@pytest.mark.parametrize("limit", ["max_silence", "max_duration"])
def test_limits_start_with_the_block(run, other, names, threads, skip_time, limit):
    def work(locks):
        assert not any(lock.lost.is_set() for lock in locks)
        skip_time(10)
        assert all(lock.lost.is_set() for lock in locks)

    with other.lock(names[1]):
        waiting = threads.submit(run, names, work, **{limit: 10})
        rig.await_claims(names[1], 1, 1)
        skip_time(10)

    with pytest.raises(fencelock.OverdueError) as lost:
        waiting.result(rig.TIMEOUT)
    assert lost.value.completed
    assert_free(names)


class TestThroughProxy:
    @pytest.fixture
    def client(self, new_client, proxy):
        return new_client(proxy.url)

    def test_break_that_no_renewal_has_found(self, run, other, names, proxy, threads):
        with other.lock(names[1]):
            waiting = threads.submit(run, names, never)
            rig.eventually(lambda: 423 in (each["status"] for each in proxy.requests()))
            rig.break_lock(names[0])

        with pytest.raises(fencelock.LostError, match="has not run") as lost:
            waiting.result(rig.TIMEOUT)
        assert not lost.value.completed
        assert_free(names)

    def test_free_locks_are_not_verified(self, run, names, proxy):
        run(names, lambda locks: None)
        assert not proxy.requests("GET", "/v1/verify/")

    def test_failure_does_not_wait_for_releases(
        self, run, other, names, proxy, threads
    ):
        proxy.inject("hang", "DELETE", "/v1/locks/")
        with other.lock(names[1]), pytest.raises(fencelock.LockedError):
            threads.submit(run, names, never, timeout=0).result(rig.TIMEOUT / 2)

        proxy.heal()
        assert_free(names)


@pytest.mark.parametrize("broken", [[0], [1], [0, 1]], ids=str)
@pytest.mark.parametrize("completes", [True, False])
def test_loss_during_the_block(run, names, broken, completes):
    def work(locks):
        for index in broken:
            rig.break_lock(names[index])
        if not completes:
            raise KeyError

    with pytest.raises(fencelock.LostError) as lost:
        run(names, work)
    assert lost.value.completed == completes
    assert_free(names)


def test_loss_of_an_inner_lock(run, client, name, names):
    def work(locks):
        with client.lock(name):
            rig.break_lock(name)

    with pytest.raises(fencelock.LostError) as lost:
        run(names, work)
    assert not lost.value.completed


def test_loss_of_an_inner_lock_in_a_task_group(client, name, names):
    async def inner():
        async with client.lock(name):
            rig.break_lock(name)

    async def main():
        async with client.lock_all(names), asyncio.TaskGroup() as tasks:
            tasks.create_task(inner())

    with pytest.raises(ExceptionGroup) as group:
        asyncio.run(main())
    assert [lost.completed for lost in group.value.exceptions] == [False]


def test_unfinished_transaction_outranks_a_loss(client, account, open_stack, name):
    with pytest.raises(fencelock.FenceError, match="rolled back"):
        with contextlib.ExitStack() as outliving:
            with pytest.raises(fencelock.FenceError, match="still running"):
                with client.lock_all([account.name, name]) as (lock, _):
                    outliving.enter_context(open_stack(stacks.Plain).transaction(lock))
                    rig.break_lock(name)


def test_exit_that_a_signal_has_skipped(client, names):
    def interrupt(frame, event, argument):
        if frame.f_code.co_qualname == "MultiAcquisition.__exit__":
            raise KeyboardInterrupt

    try:
        with pytest.raises(KeyboardInterrupt), client.lock_all(names):
            sys.settrace(interrupt)
    finally:
        sys.settrace(None)

    gc.collect()
    assert_free(names)


def test_garbage_collector_releases_nothing(client, name):
    def pair(i):
        return client.lock_all([f"{name}/{i}/a", f"{name}/{i}/b"])

    async def enter():
        await pair(0).__aenter__()
        await contextlib.AsyncExitStack().enter_async_context(pair(1))

    asyncio.run(enter())
    pair(2).__enter__()
    contextlib.ExitStack().enter_context(pair(3))

    gc.collect()
    with client.lock(name):  # a release would have been sent before this
        claims = [rig.claims(f"{name}/{i}/{end}") for i in range(4) for end in "ab"]
    assert claims == [(1, 0)] * 8
