"""Records: a write is applied at most once, and its error says if it may have been."""

import asyncio

import pytest
import rig
import virtual

import fencelock


def test_values(client, name):
    with client.lock(name) as lock:
        assert lock.get("k") is None

        largest = bytes(range(256)) * 4096
        for value in b"", largest:
            lock.put("k", value)
            assert lock.get("k") == value

        key = '\x00"\\\ufffd🔒'
        lock.put(key, "v")
        assert lock.get(key) == b"v"

        with pytest.raises(ValueError, match="1 MiB"):
            lock.put("k", largest + b"!")
        with pytest.raises(TypeError):
            lock.put("k", None)

        for _ in range(2):
            lock.delete("k")
            assert lock.get("k") is None


def test_late_duplicate_is_not_applied(new_client, proxy, name):
    with new_client(proxy.url).lock(name) as lock:
        proxy.inject("duplicate-later", "POST", "/v1/commit", count=1)
        lock.put("k", "old")
        lock.put("k", "new")

        assert proxy.deliver()
        assert lock.get("k") == b"new"


def test_applied_write_is_not_reported_as_lost(new_client, other, proxy, name, threads):
    proxy.inject("late-answer", "POST", "/v1/commit")
    with pytest.raises(fencelock.LostError), new_client(proxy.url).lock(name) as lock:
        writing = threads.submit(lock.put, "k", "v")
        rig.eventually(
            lambda: any(r["status"] for r in proxy.requests("POST", "/v1/commit"))
        )
        rig.break_lock(name)

    with pytest.raises(fencelock.UncertainError):
        writing.result(rig.TIMEOUT)
    with other.lock(name) as lock:
        assert lock.get("k") == b"v"


def test_cancelled_write_is_decided_before_the_next_read(new_client, proxy, name):
    async def main():
        async with new_client(proxy.url).lock(name) as lock:
            await lock.put("k", "old")

            proxy.inject("hang", "POST", "/v1/commit")
            seen = len(proxy.requests("POST", "/v1/commit"))
            writing = asyncio.create_task(lock.put("k", "new"))
            await asyncio.to_thread(
                rig.eventually, lambda: len(proxy.requests("POST", "/v1/commit")) > seen
            )
            writing.cancel()
            await asyncio.wait([writing])

            proxy.heal()
            read = await lock.get("k")
            proxy.deliver()
            assert await lock.get("k") == read

    asyncio.run(main())


@pytest.mark.parametrize("status", [200, 404])
def test_answer_of_a_proxy_is_no_record(new_client, proxy, name, status):
    with new_client(proxy.url).lock(name) as lock:
        proxy.inject(
            "refuse", "GET", "/v1/kv/", status=status, body='{"message": "no"}'
        )
        with pytest.raises(fencelock.FencelockError, match=str(status)):
            lock.get("k")


@pytest.mark.parametrize("applied", [False, True])
@virtual.run
async def test_write_stays_pending_until_it_is_decided(sim, applied):
    lock = await sim.client().acquire_async("a")
    with sim.fault("POST commit", delay=60, status=None if applied else 503):
        for call in lock.put("old", "v"), lock.get("old"):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(call, 1)

    for _ in range(2):
        with sim.fault("POST commit", status=429), pytest.raises(
            fencelock.UncertainError
        ):
            await lock.get("old")

    sim.exchanges.clear()
    await lock.put("new", "v")
    await lock.get("new")
    written = [each.body["locks"][0]["changes"] for each in sim.seen("POST commit")]
    assert [change["key"] for [change] in written] == ["old", "new"]


@virtual.run
async def test_refused_write_is_not_applied_later(sim):
    lock = await sim.client().acquire_async("a")
    with sim.fault("POST commit", status=403), pytest.raises(fencelock.DeniedError):
        await lock.put("k", "v")

    await lock.get("k")
    assert len(sim.seen("POST commit")) == 1
