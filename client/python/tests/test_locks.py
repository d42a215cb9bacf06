"""Taking and releasing locks. test/integration/clients has the shared fault tests."""

import asyncio
import contextlib
import contextvars
import datetime
import functools
import gc
import inspect
import os
import time
import types
import uuid
from typing import Annotated

import pytest
import rig

import fencelock


def take(client, name, **options):
    with client.lock(name, **options) as lock:
        return lock.token


def test_threads_and_tasks_exclude_each_other(client, name, threads):
    def add():
        for _ in range(3):
            with client.lock(name) as lock:
                lock.put("n", str(int(lock.get("n") or 0) + 1))

    async def add_async():
        async with client.lock(name) as lock:
            await lock.put("n", str(int(await lock.get("n") or 0) + 1))

    async def main():
        await asyncio.gather(*(add_async() for _ in range(6)))

    futures = [threads.submit(add) for _ in range(3)]
    asyncio.run(main())
    for future in futures:
        future.result(rig.TIMEOUT)

    with client.lock(name) as lock:
        assert lock.get("n") == b"15"


@pytest.mark.parametrize("timeout", [0, 0.2, 1.2])
def test_timeout_names_the_holder_and_leaves_nothing(client, other, name, timeout):
    with other.lock(name, owner="the report"):
        began = time.monotonic()
        with pytest.raises(fencelock.LockedError, match="the report"):
            take(client, name, timeout=timeout)
        assert time.monotonic() - began >= timeout - 0.01
        rig.await_claims(name, 1, 0)


def test_released_lock_does_not_look_held(client, name, threads):
    with client.lock(name) as lock:
        assert not lock.lost.wait(0.01)
        waiting = threads.submit(lock.lost.wait)

    assert lock.lost.is_set()
    assert waiting.result(rig.TIMEOUT)
    for use in lock.check, lambda: lock.headers, lambda: lock.put("k", "v"):
        with pytest.raises(fencelock.LostError, match="released"):
            use()


@pytest.mark.parametrize("shared", [False, True])
def test_broken_lock_ends_its_block_with_an_error(client, name, shared):
    with pytest.raises(fencelock.LostError), client.lock(name, shared=shared):
        rig.break_lock(name)


def test_block_that_fails(client, name):
    with pytest.raises(KeyError), client.lock(name):
        raise KeyError

    with pytest.raises(fencelock.LostError) as lost, client.lock(name):
        rig.break_lock(name)
        raise KeyError
    assert isinstance(lost.value.__cause__, KeyError)
    assert not lost.value.completed


def test_loss_is_completed_only_for_a_block_that_ran_to_its_end(client, name):
    with pytest.raises(fencelock.LostError) as outer, client.lock(name):
        with pytest.raises(fencelock.LostError) as inner, client.lock(name + "/inner"):
            rig.break_lock(name + "/inner")
        assert inner.value.completed
        raise inner.value
    assert not outer.value.completed


def test_most_waiters_of_a_process_wait_locally(client, other, name):
    async def wait():
        async with client.lock(name):
            pass

    async def main():
        with other.lock(name, owner="the report"):
            tasks = [asyncio.create_task(wait()) for _ in range(20)]
            await asyncio.to_thread(rig.await_claims, name, 1, 8)

            for timeout in 0, 0.1:
                with pytest.raises(fencelock.LockedError, match="the report"):
                    await asyncio.to_thread(take, client, name, timeout=timeout)
            assert rig.claims(name) == (1, 8)

            tasks.pop().cancel()
            tasks.pop(0).cancel()
        await asyncio.gather(*tasks)

    asyncio.run(main())


def test_one_with_statement_for_each_call(client, name):
    taking = client.lock(name)
    with taking as lock:
        with pytest.raises(fencelock.FencelockError, match="again"), taking:
            pass
        lock.put("k", "still held")


def test_shared_locks(client, other, name):
    with client.lock(name, shared=True) as lock, other.lock(name, shared=True):
        with pytest.raises(fencelock.LockedError):
            take(client, name, timeout=0)
        for use in lambda: lock.token, lambda: lock.headers, lambda: lock.put("k", ""):
            with pytest.raises(fencelock.FenceError, match="exclusive"):
                use()

    take(client, name, timeout=0)


def test_semaphore(client, other, name):
    with client.semaphore(name, 2), client.semaphore(name, 2):
        with pytest.raises(fencelock.LockedError), other.semaphore(name, 2, timeout=0):
            pass
        with pytest.raises(fencelock.FencelockError, match="limit"):
            with other.semaphore(name, 3):
                pass
        with pytest.raises(fencelock.ReentrantError), client.semaphore(name, 2):
            pass
        take(client, name)  # a lock is independent of the semaphore with its name

    with other.semaphore(name, 2, timeout=0), other.semaphore(name, 2, timeout=0):
        pass


def test_inspect_shows_a_process_and_its_labels(client, name):
    with client.lock(name, labels={"job": "a=b & c", "team": "billing"}):
        holder = rig.inspect(name)["holders"][0]
        assert "without a process" not in rig.command("inspect", name)

    assert holder["labels"] == {"job": "a=b & c", "team": "billing"}
    assert holder["owner"].endswith(f":{os.getpid()}")


def test_a_client_has_defaults(name):
    with fencelock.Client(ttl=60, owner="report", labels={"a": "1", "b": "2"}) as own:
        with own.lock(name, labels={"b": "3"}):
            holder = rig.inspect(name)["holders"][0]
    assert (holder["owner"], holder["labels"]) == ("report", {"a": "1", "b": "3"})


def test_a_permit_can_be_acquired(client, other, name):
    permits = [client.acquire(name, limit=2), other.acquire(name, limit=2, timeout=30)]
    for permit in permits:
        permit.release()

    with pytest.raises(ValueError, match="shared"):
        client.acquire(name, limit=2, shared=True)


def test_names_and_headers(client, name):
    name += "/ä 100%?x=1+\N{LOCK}"
    with client.lock(name) as lock:
        first, second = lock.headers, lock.headers
        lock.put("a key&=", "v")
        assert lock.get("a key&=") == b"v"

    assert first["Fencing-Request"] != second["Fencing-Request"]
    parsed = fencelock.Sequencer.parse(first["Fencing-Token"], name=name)
    assert parsed.token == lock.token


def test_closing_ends_locks_and_waits(client, other, name, threads):
    with other.lock(name), pytest.raises(fencelock.LostError, match="closed"):
        with client.lock(name + "/held"):
            waiting = threads.submit(take, client, name)
            rig.await_claims(name, 1, 1)
            client.close()
            with pytest.raises(fencelock.FencelockError, match="closed"):
                waiting.result(rig.TIMEOUT)


class TestWithoutABlock:
    def test_acquire_and_release(self, client, other, name):
        lock = client.acquire(name)
        lock.put("k", "v")
        with pytest.raises(fencelock.ReentrantError):
            client.acquire(name)

        for _ in range(2):
            lock.release()

        with client.lock(name, timeout=0) as lock:
            lock.release()
            take(other, name, timeout=0)

    def test_lost_lock(self, client, name):
        async def main():
            lock = await client.acquire_async(name)
            rig.break_lock(name)
            await lock.release()

        with pytest.raises(fencelock.LostError) as lost:
            asyncio.run(main())
        assert not lost.value.completed

    def test_garbage_collector_releases_nothing(self, client, name):
        async def enter():
            await client.lock(name + "/0").__aenter__()

        asyncio.run(enter())
        client.lock(name + "/1").__enter__()
        contextlib.ExitStack().enter_context(client.lock(name + "/2"))
        client.acquire(name + "/3")

        inspected = client.lock(name + "/4")
        assert hasattr(inspected, "__exit__")
        inspected.__enter__()
        del inspected

        gc.collect()
        take(client, name)  # a release would have been sent before this
        assert [rig.claims(f"{name}/{i}") for i in range(5)] == [(1, 0)] * 5

    def test_collected_generator_is_reported(self, client, name, caplog):
        def hold():
            with client.lock(name):
                yield

        next(hold())
        assert "call acquire" in caplog.text
        rig.await_claims(name, 0, 0)


class TestOwnLock:
    def test_nested(self, client, name):
        with client.lock(name):
            with pytest.raises(fencelock.ReentrantError):
                take(client, name)
            with pytest.raises(fencelock.LockedError):  # a try does not wait
                take(client, name, timeout=0)
        take(client, name)

    def test_upgrade(self, client, name):
        with client.lock(name, shared=True), client.lock(name, shared=True):
            with pytest.raises(fencelock.ReentrantError):
                take(client, name)

    def test_nested_in_a_task(self, client, name):
        async def main():
            async with client.lock(name), client.lock(name):
                pass

        with pytest.raises(fencelock.ReentrantError):
            asyncio.run(main())

    def test_blocking_the_loop_of_the_holder(self, client, name):
        async def request():
            with client.lock(name):
                await asyncio.sleep(0)

        async def main():
            return await asyncio.gather(request(), request(), return_exceptions=True)

        first, second = asyncio.run(main())
        assert first is None
        assert isinstance(second, fencelock.ReentrantError)

    def test_task_that_the_holder_waits_for(self, client, name):
        async def child():
            async with client.lock(name, ttl=2):
                pass

        async def main():
            async with client.lock(name):
                await asyncio.gather(child())

        with pytest.raises(fencelock.ReentrantError):
            asyncio.run(main())

    def test_task_that_outlives_the_block(self, client, name):
        async def child():
            async with client.lock(name, timeout=10 * rig.TIMEOUT):
                pass

        async def main():
            async with client.lock(name):
                task = asyncio.create_task(child())
                await asyncio.to_thread(rig.await_claims, name, 1, 1)
            await task

        asyncio.run(main())

    def test_task_that_waits_for_somebody_else(self, client, other, name, threads):
        async def child():
            with contextlib.suppress(fencelock.LostError):  # its TTL is short
                async with client.lock(name, ttl=2):
                    pass

        def hold():
            with other.lock(name) as lock:
                lock.lost.wait(2.5)

        async def main():
            async with client.lock(name):
                holding = threads.submit(hold)
                await asyncio.to_thread(rig.await_claims, name, 1, 1)
                ended = time.monotonic() + 1.5
                task = asyncio.create_task(child())
                await asyncio.sleep(0)

            stalled = time.monotonic() > ended  # after a stall, the error is justified
            with contextlib.suppress(*[fencelock.ReentrantError] if stalled else []):
                await task
            holding.result(rig.TIMEOUT)

        asyncio.run(main())

    def test_pool_thread_that_serves_another_request(self, client, name):
        # FastAPI enters a dependency on a thread that it then lends to other requests.
        with contextlib.ExitStack() as first:
            contextvars.Context().run(first.enter_context, client.lock(name))
            with pytest.raises(fencelock.LockedError):
                contextvars.Context().run(take, client, name, timeout=0.1)


class TestDecorator:
    def test_function(self, client, name):
        @client.lock(name + "/{account}/{currency}")
        def pay(account, currency="EUR"):
            """Pay."""
            return fencelock.current_lock().name

        assert pay(1) == name + "/1/EUR"
        assert pay(currency="USD", account=2) == name + "/2/USD"
        assert pay.__doc__ == "Pay."

        with pytest.raises(fencelock.FencelockError):
            fencelock.current_lock()

    def test_coroutine_function(self, client, name):
        @client.lock(name)
        async def add():
            lock = fencelock.current_async_lock()
            n = int(await lock.get("n") or 0) + 1
            await lock.put("n", str(n))
            return n

        async def main():
            return await asyncio.gather(add(), add(), add())

        assert sorted(asyncio.run(main())) == [1, 2, 3]

    def test_inner_function_that_fails(self, client, name):
        @client.lock(name + "/inner")
        def inner():
            raise SystemExit

        @client.lock(name)
        def outer():
            for _ in range(2):  # the second call needs the lock to be free
                with pytest.raises(SystemExit):
                    inner()
                assert fencelock.current_lock().name == name

        outer()

    def test_inner_coroutine_that_fails(self, client, name):
        @client.lock(name + "/inner")
        async def inner():
            raise asyncio.CancelledError

        @client.lock(name)
        async def outer():
            for _ in range(2):  # the second call needs the lock to be free
                with pytest.raises(asyncio.CancelledError):
                    await inner()
                assert fencelock.current_async_lock().name == name

        asyncio.run(outer())

    def test_work_that_would_run_after_the_release(self, client, name):
        def generator():
            yield

        with pytest.raises(TypeError, match="generator"):
            client.lock(name)(generator)

        manager = contextlib.contextmanager(generator)
        for hidden in lambda: asyncio.sleep(0), lambda: generator(), manager:
            with pytest.raises(TypeError, match="without the lock"):
                client.lock(name)(hidden)()

    def test_coroutine_that_returns_its_work(self, client, name):
        @client.lock(name)
        async def forgets_to_await():
            return asyncio.sleep(0)

        with pytest.raises(TypeError, match="without the lock"):
            asyncio.run(forgets_to_await())

    def test_argument_whose_text_is_unstable(self, client, name):
        pay = client.lock(name + "/{account}")(lambda account: None)
        for unstable in object(), take, None, {"a", "b"}, [object()], 1.0:
            with pytest.raises(TypeError, match="account.id"):
                pay(unstable)

        for stable in "a", 1, uuid.uuid4(), datetime.date.today():
            pay(stable)
        client.lock(name + "/{day.year}")(lambda day: None)(datetime.date.today())

    def test_one_name_for_one_instant(self, client, name):
        @client.lock(name + "/{moment}")
        def locked(moment):
            return fencelock.current_lock().name

        noon = datetime.datetime(2020, 1, 1, 12, tzinfo=datetime.UTC)
        elsewhere = datetime.timezone(datetime.timedelta(hours=2))
        assert locked(noon) == locked(noon.astimezone(elsewhere))

    def test_annotation_that_is_not_defined_yet(self, client, name):
        class Account:
            @client.lock(name + "/{number}")
            def merge(self, number: int, other: Account) -> Account:
                return fencelock.current_lock().name

        assert Account().merge(1, Account()) == name + "/1"

    def test_annotation_that_computes(self, client, name):
        @client.lock(name + "/{number}")
        def pay(number: Annotated[int, f"at most {10**6:,}", dict(**{"gt": 0})]):
            return fencelock.current_lock().name

        assert pay(1) == name + "/1"

    def test_annotations_are_not_evaluated(self, client, name):
        evaluated = []

        def pay(number: evaluated.append(1) = 1, *, currency="EUR"):
            return fencelock.current_lock().name

        class Account:
            def method(self, number: evaluated.append(2) = 1, currency="EUR"):
                return pay()

        for function in [
            pay,
            functools.wraps(pay)(lambda *args, **kwargs: pay(*args, **kwargs)),
            staticmethod(pay),
            functools.cache(pay),
            functools.partial(pay, number=1),
            Account().method,
        ]:
            locked = client.lock(name + "/{number}/{currency}")(function)
            assert locked() == name + "/1/EUR"
        assert not evaluated

    def test_partial_method(self, client, name):
        class Account:
            def move(self, sign, number):
                return sign, fencelock.current_lock().name

            pay = functools.partialmethod(move, -1)

        Account.pay = client.lock(name + "/{number}")(Account.pay)
        assert Account().pay(7) == (-1, name + "/7")

    def test_object_that_stands_for_a_function(self, client, name):
        class Traced:
            def __getattr__(self, attribute):
                return getattr(pay, attribute)

            def __call__(self, *args):
                return pay(*args)

        def pay(number):
            return fencelock.current_lock().name

        assert client.lock(name + "/{number}")(Traced())(7) == name + "/7"

    def test_signature_that_a_wrapper_declares(self, client, name):
        @functools.wraps(lambda other: None)
        def pay(*args):
            return fencelock.current_lock().name

        pay.__signature__ = inspect.signature(lambda number: None)
        assert client.lock(name + "/{number}")(pay)(7) == name + "/7"

    def test_bound_method_with_a_wrapper(self, client, name):
        class Account:
            def pay(self, number):
                return fencelock.current_lock().name

            wrapped = functools.wraps(pay)(lambda *args: Account.pay(*args))

        assert client.lock(name + "/{number}")(Account().wrapped)(7) == name + "/7"

    def test_unknown_field(self, client):
        with pytest.raises(ValueError, match="acount"):
            client.lock("accounts/{acount}")(lambda account: None)


class TestOnce:
    tick = datetime.datetime(2020, 1, 1, 12, tzinfo=datetime.UTC)

    def test_one_of_all_callers_runs(self, client, name, threads):
        ran = []

        def job(lock, tick):
            ran.append((tick, lock.token))

        futures = [
            threads.submit(client.once, name, job, tick=self.tick) for _ in range(3)
        ]
        runs = [future.result(rig.TIMEOUT) for future in futures]

        assert len(ran) == 1
        assert sorted(run.skipped for run in runs) == [False, True, True]
        assert {(run.tick, run.token) for run in runs} == set(ran)
        assert ran[0][0] == self.tick

        with pytest.raises(fencelock.SkippedError):
            client.once(name, job, tick=self.tick - datetime.timedelta(hours=1))

    @pytest.mark.parametrize("at_most_once", [False, True])
    def test_failure(self, client, name, at_most_once):
        async def fail(lock, tick):
            raise KeyError("no report")

        with pytest.raises(KeyError):
            once = client.once_async(
                name, fail, tick=self.tick, at_most_once=at_most_once
            )
            asyncio.run(once)
        assert "no report" in rig.inspect(name)["last_run"]["error"]

        if at_most_once:
            with pytest.raises(fencelock.SkippedError):
                client.once(name, print, tick=self.tick)
        else:
            assert not client.once(name, print, tick=self.tick).skipped

    def test_job_that_returns_has_succeeded_despite_a_cancellation(self, client, name):
        async def finish_too_late(lock, tick):
            asyncio.current_task().cancel()  # as by a timeout, while the job blocks

        with pytest.raises(asyncio.CancelledError):
            asyncio.run(client.once_async(name, finish_too_late, tick=self.tick))
        assert client.once(name, print, tick=self.tick).skipped

    def test_exit_is_a_failure(self, client, name):
        async def leave(lock, tick):
            raise SystemExit("no disk")

        async def run():
            with pytest.raises(SystemExit):
                await client.once_async(name, leave, tick=self.tick)

        asyncio.run(run())
        assert "no disk" in rig.inspect(name)["last_run"]["error"]

    def test_finished_job_whose_lock_is_lost(self, client, name):
        def job(lock, tick):
            rig.break_lock(name)
            assert lock.lost.wait(rig.TIMEOUT)

        with pytest.raises(fencelock.LostError) as lost:
            client.once(name, job, tick=self.tick, ttl=3)
        assert lost.value.completed

    def test_loss_and_unawaited_job_are_no_success(self, client, name):
        with pytest.raises((fencelock.LostError, fencelock.UncertainError)):
            client.once(name, lambda *_: rig.break_lock(name), tick=self.tick)
        with pytest.raises(TypeError, match="once_async"):
            client.once(name, lambda *_: asyncio.sleep(0), tick=self.tick)
        assert not client.once(name, print, tick=self.tick).skipped

    def test_tick_follows_the_clock_of_the_caller(self, client, name, monkeypatch):
        early = self.tick.timestamp() - 0.7
        berlin = types.SimpleNamespace(
            time=lambda: early, timezone=-3600, altzone=-7200
        )
        monkeypatch.setattr("fencelock._runs.time", berlin)

        with pytest.raises(ValueError, match="name the zone"):
            client.once(name, print, cron="0 13 * * *")

        told = []
        schedule = {"cron": "0 13 * * *", "zone": "Europe/Berlin"}
        client.once(name, lambda lock, tick: told.append(tick), **schedule)
        assert [tick.isoformat() for tick in told] == ["2020-01-01T13:00:00+01:00"]
        assert rig.inspect(name)["last_run"]["schedule"] == "0 13 * * * (Europe/Berlin)"

        assert client.once(name, print, every=3600).skipped

    def test_tick_expires(self, client, other, name):
        held = other.acquire(name, max_duration=20)  # a longer wait would get the lock
        with pytest.raises(fencelock.LockedError, match="has expired .* has not run"):
            client.once(name, print, every=1)
        with pytest.raises(fencelock.LockedError, match="has expired .* has not run"):
            asyncio.run(client.once_async(name, pytest.fail, every=1, timeout=0))
        held.release()

    def test_job_that_never_ran_keeps_its_tick(self, new_client, client, proxy, name):
        options = {"tick": self.tick, "at_most_once": True}

        async def cancel_during_the_start():
            once = new_client(proxy.url).once_async(name, pytest.fail, **options)
            task = asyncio.create_task(once)
            await asyncio.to_thread(
                rig.eventually, lambda: rig.inspect(name).get("last_run")
            )
            task.cancel()
            await asyncio.to_thread(proxy.heal)
            with pytest.raises(asyncio.CancelledError):
                await task

        # The client repeats a slow request, and an answer to that would start the job.
        proxy.inject("late-answer", "POST", "/v1/runs/")
        asyncio.run(cancel_during_the_start())
        assert not client.once(name, print, **options).skipped

    def test_invalid_periods(self, client, name):
        for every in None, 0, -1, 1.5, True, "1h", 21_600_000:
            with pytest.raises((TypeError, ValueError), match="every|the period is"):
                client.once(name, print, every=every)

    def test_invalid_schedules(self, client, name):
        for options, message in [
            ({"every": 2700}, r"\*/45 \* \* \* \*"),
            ({"cron": "0 0 30 2 *"}, "never fires"),
            ({"every": 60, "zone": "Europe/Atlantis"}, "unknown zone"),
            ({"every": 60, "zone": ""}, "not empty"),
            ({"tick": self.tick, "zone": "UTC"}, "needs cron or every"),
        ]:
            with pytest.raises((TypeError, ValueError), match=message):
                client.once(name, print, **options)

    def test_invalid_ticks(self, client, name):
        for tick in self.tick.replace(tzinfo=None), self.tick.replace(microsecond=1):
            with pytest.raises(ValueError, match="tick"):
                client.once(name, print, tick=tick)
