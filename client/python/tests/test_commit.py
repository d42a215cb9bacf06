"""Commits: several records change at once, and no read sees half of that."""

import asyncio
import contextlib
import enum

import pytest
import rig

import fencelock

COMMIT = "POST", "/v1/commit"


@pytest.fixture
def names(name):
    return [f"{name}/a", f"{name}/b"]


@pytest.fixture
def locks(new_client, proxy, names):
    """Two locks behind the proxy, each with a balance of 100. A test may end them."""
    with contextlib.suppress(fencelock.LostError), contextlib.ExitStack() as stack:
        locks = stack.enter_context(new_client(proxy.url).lock_all(names))
        for lock in locks:
            lock.put("balance", "100")
        yield locks
        proxy.heal()


def move(locks):
    a, b = locks
    return locks.commit({a.name: {"balance": "90"}, b.name: {"balance": "110"}})


def balances(locks):
    return [int(lock.get("balance")) for lock in locks]


def leave_pending(locks, proxy):
    """Let a commit end in doubt, with an attempt that deliver can still send."""
    proxy.inject("refuse", *COMMIT, status=403)
    proxy.inject("lose-request", *COMMIT, count=1)
    with pytest.raises(fencelock.UncertainError):
        move(locks)
    proxy.heal()


def test_one_lock(client, name):
    class Key(str, enum.Enum):
        NAMED = "named"

    with client.lock(name) as lock:
        lock.put("old", "v")
        changes = {"bytes": b"\xff\0", "\U0001f512&": b"", Key.NAMED: b"v", "old": None}
        lock.commit({**changes, "text": "\xe9", "missing": None})
        lock.commit({})

        assert {key: lock.get(key) for key in changes} == changes
        assert lock.get("text") == "\xe9".encode()


def test_asyncio(client, names):
    async def main():
        async with client.lock_all(names) as locks:
            assert isinstance(locks, fencelock.AsyncLockSet)
            await move(locks)
            await locks[0].commit({"balance": None})
            return [await lock.get("balance") for lock in locks]

    assert asyncio.run(main()) == [None, b"110"]


def test_largest_commit(client, name):
    names = [f"{name}/{number}" for number in range(25)]
    value = b"\xff" * ((1 << 20) // 100)
    records = {letter * 1024: value for letter in "abcd"}

    with client.lock_all(names) as locks:
        locks.commit(dict.fromkeys(names, records))
        assert [lock.get("d" * 1024) for lock in locks] == [value] * 25


def test_mistakes_are_refused_before_any_request(client, locks, proxy, name):
    a, b = (lock.name for lock in locks)
    many = {str(number): "" for number in range(51)}
    large = {"k": bytes((1 << 19) + 1)}
    reads, commits = len(proxy.requests("", "/v1/kv/")), len(proxy.requests(*COMMIT))

    for changes, kind, message in [
        ({"other": {}}, ValueError, "'other' is not the name of a lock in this set"),
        ({locks[0]: {}}, ValueError, "not the name"),
        ([a], TypeError, "mapping"),
        ({a: None}, TypeError, "mapping"),
        ({a: {"k": 90}}, TypeError, "a value must be"),
        ({a: {1: "v"}}, TypeError, "a key must be"),
        ({a: {"": "v"}}, ValueError, "1 to 1024 bytes"),
        ({a: {"\xe9" * 513: "v"}}, ValueError, "1 to 1024 bytes"),
        ({a: {"\ud800": "v"}}, ValueError, "surrogates"),
        ({a: many, b: many}, ValueError, "at most 100 records"),
        ({a: large, b: large}, ValueError, "1 MiB"),
    ]:
        with pytest.raises(kind, match=message):
            locks.commit(changes)

    with client.lock(name) as stranger, pytest.raises(TypeError, match="one call"):
        fencelock.LockSet([*locks, stranger]).commit({})
    with client.lock(name, shared=True) as lock, pytest.raises(fencelock.FenceError):
        lock.commit({"k": "v"})
    with client.lock_all([f"{name}/{number}" for number in range(26)]) as crowd:
        with pytest.raises(ValueError, match="at most 25"):
            crowd.commit({})

    assert len(proxy.requests("", "/v1/kv/")) == reads
    assert len(proxy.requests(*COMMIT)) == commits


@pytest.mark.parametrize(
    "fault", ["lose-request", "lose-answer", "duplicate", "duplicate-later"]
)
def test_commit_is_applied_once(locks, proxy, fault):
    proxy.inject(fault, *COMMIT, count=1)
    move(locks)
    locks[1].put("balance", "120")

    proxy.deliver()
    assert balances(locks) == [90, 120]


def test_other_writer_makes_the_outcome_unknown(locks):
    locks[0].put("balance", "90")  # only the second record differs from the commit
    name, sequencer = locks[1].name, str(locks[1].sequencer)
    rig.command("kv", "put", name, "balance", "7", "--sequencer", sequencer)

    with pytest.raises(fencelock.UncertainError, match="another service"):
        move(locks)
    assert balances(locks) == [90, 7]


@pytest.mark.parametrize("first", [0, 1])
def test_pending_commit_is_decided_before_any_read(locks, proxy, first):
    leave_pending(locks, proxy)

    before = int(locks[first].get("balance"))
    proxy.deliver()
    assert before + int(locks[1 - first].get("balance")) == 200


def test_cancelled_commit_is_decided_before_any_read(new_client, proxy, names):
    async def main():
        async with new_client(proxy.url).lock_all(names) as locks:
            proxy.inject("hang", *COMMIT)
            writing = asyncio.create_task(move(locks))
            await asyncio.to_thread(rig.eventually, lambda: proxy.requests(*COMMIT))
            writing.cancel()
            await asyncio.wait([writing])

            proxy.heal()
            assert await locks[1].get("balance") == b"110"

    asyncio.run(main())


@pytest.mark.parametrize("applied", [False, True])
@pytest.mark.parametrize("ending", ["break", "release"])
def test_other_lock_ends_while_a_commit_is_pending(locks, proxy, applied, ending):
    a, b = locks
    leave_pending(locks, proxy)
    if applied:
        proxy.deliver()
    if ending == "break":
        rig.break_lock(b.name)
    else:
        b.release()

    a.put("note", "v")  # it must not rely on the old revision
    proxy.deliver()
    assert a.get("balance") == (b"90" if applied else b"100")
    assert not a.lost.is_set()


def test_lost_lock_without_changes_refuses_the_commit(locks):
    a, b = locks
    rig.break_lock(b.name)

    # The member refuses it. If it is slow, an unanswered duplicate leaves a doubt.
    with pytest.raises((fencelock.LostError, fencelock.UncertainError)):
        locks.commit({a.name: {"balance": "90"}})
    with pytest.raises(fencelock.LostError, match=f"the lock '{b.name}' is lost"):
        locks.commit({a.name: {"balance": "90"}})

    assert a.get("balance") == b"100"
    a.commit({"balance": "80"})
    assert a.get("balance") == b"80"


def test_commit_that_was_never_sent_is_not_applied_later(locks, monkeypatch):
    a, b = locks

    async def never_connect(request):
        b._claim.lose(fencelock.LostError("it may have expired"))
        await asyncio.Event().wait()

    with monkeypatch.context() as patch, pytest.raises(fencelock.LostError):
        patch.setattr(a._claim.cluster, "send", never_connect)
        move(locks)
    assert a.get("balance") == b"100"


def test_commit_is_progress_for_every_lock(locks, monkeypatch):
    advanced = []
    monkeypatch.setattr(
        "fencelock._claim.Claim.progress", lambda c: advanced.append(c.options.name)
    )
    locks.commit({locks[0].name: {"k": "v"}})
    assert advanced == [lock.name for lock in locks]


@pytest.mark.parametrize("status, problem", [(460, ""), (408, "late"), (499, "late")])
def test_timeout_of_a_proxy_is_no_refusal(new_client, proxy, name, status, problem):
    with new_client(proxy.url).lock_all([f"{name}/a", f"{name}/b"]) as locks:
        proxy.inject("refuse", *COMMIT, status=status, problem=problem, count=1)
        with pytest.raises(fencelock.UncertainError):
            locks.commit({locks[0].name: {"k": "v"}})
        assert locks[0].get("k") == b"v"  # the read has decided the commit


def test_full_store(new_client, start_cluster):
    cluster = start_cluster()
    with new_client(cluster["http"]).lock_all(["a", "b"]) as locks:
        rig.call("POST", cluster["control"] + "/fill")
        with pytest.raises(fencelock.UncertainError, match="store is full"):
            move(locks)
        with pytest.raises(fencelock.UncertainError):  # the commit is still pending
            locks[1].get("balance")
