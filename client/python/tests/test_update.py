"""Updates, with and without a request ID. Most tests run with threads and with asyncio."""

import asyncio
import contextlib
import dataclasses
import enum
import inspect
import signal
import threading
import urllib.parse
import uuid

import pytest
import rig

import fencelock
from fencelock import _dedup

READ = "POST", "/v1/update/read"
COMMIT = "POST", "/v1/update/commit"
ACQUIRE = "POST", "/v1/locks/"


async def value(result):
    """Return the result of a Tx's read, or of an AsyncTx's."""
    return await result if inspect.isawaitable(result) else result


def blocking(fn):
    """Turn a coroutine function that never suspends into a plain one."""

    def plain(txs):
        try:
            fn(txs).send(None)
        except StopIteration as done:
            return done.value
        raise AssertionError("the function has suspended")

    return plain


@pytest.fixture(params=["threads", "asyncio"])
def call(request):
    """Call a method such as client.update, or its twin, with a coroutine function."""

    def call(method, *arguments, **options):
        *arguments, fn = arguments
        if request.param == "threads":
            return method(*arguments, blocking(fn), **options)
        twin = getattr(method.__self__, f"{method.__name__}_async")
        return asyncio.run(twin(*arguments, fn, **options))

    return call


@pytest.fixture
def client(new_client, proxy, monkeypatch):
    """A client behind the proxy. It does not hedge, so its requests can be counted."""
    monkeypatch.setattr("fencelock._hedging.HEDGE_DELAY", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._hedging.MAX_HEDGE_DELAY", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._cluster.MAX_HEDGE_DELAY", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._peek.TIMEOUT", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._pending.REFUSAL_TIMEOUT", rig.TIMEOUT)
    yield new_client(proxy.url, ttl=60)
    proxy.heal()


@pytest.fixture
def other(new_client):
    return new_client(ttl=60)


@pytest.fixture
def names(other, name):
    """Two accounts with a balance of 100."""
    names = [f"{name}/a", f"{name}/b"]
    with other.lock_all(names) as locks:
        locks.commit(dict.fromkeys(names, {"balance": "100"}))
    return names


def balances(client, names):
    return [int(client.peek(name, "balance")) for name in names]


class Transfer:
    """The function of a transfer, which counts its runs."""

    def __init__(self, names, amount=10, before_return=lambda: None):
        self.names = names
        self.amount = amount
        self.before_return = before_return
        self.runs = 0

    async def __call__(self, txs):
        self.runs += 1
        source, target = map(txs.of, self.names)
        debited = int(await value(source.get("balance"))) - self.amount
        credited = int(await value(target.get("balance"))) + self.amount
        if debited < 0:
            return "declined"

        source.put("balance", str(debited))
        target.put("balance", str(credited))
        self.before_return()
        return "paid"


def new_request(names, **fields):
    request = fencelock.Request(
        id=str(uuid.uuid4()), lock=names[0], input="10", remember=3600
    )
    return dataclasses.replace(request, **fields)


def paths(proxy):
    """Return the requests that the proxy has seen, except those of sessions."""
    seen = [each["path"].removeprefix("/v1/") for each in proxy.requests()]
    return [path for path in seen if not path.startswith(("sessions", "cluster"))]


def test_requests_of_a_transfer(call, client, other, proxy, names):
    assert call(client.update_all, names, Transfer(names)) == "paid"
    assert paths(proxy) == ["update/read", "update/commit"]

    call(client.update_once, names, new_request(names), Transfer(names))
    assert paths(proxy)[2:] == ["update/read", "update/read", "update/commit"]
    assert len(proxy.requests("POST", "/v1/sessions")) == 1
    assert balances(other, names) == [80, 120]


def test_update_without_changes_needs_no_session(call, client, proxy, names):
    assert call(client.update_all, names, Transfer(names, 500)) == "declined"
    assert paths(proxy) == ["update/read"]
    assert proxy.requests("", "/v1/sessions") == []


def test_reads_see_the_changes(call, client, name):
    class Key(str, enum.Enum):  # noqa: UP042, since its text is not its value
        NAMED = "named"

    async def create(tx):  # it reads nothing, and the lock has never been written
        for key in "a/1", "a/2", "a/\U0001f512", "a/\uffff", "b", Key.NAMED:
            tx.put(key, b"\xff\0")
        tx.put("empty", "")

    async def change(tx):
        tx.put("a/0", "\xe9")
        tx.delete("a/1")
        tx.delete("missing")
        keys = "a/0", "a/1", "empty", "missing", Key.NAMED
        return [await value(tx.get(key)) for key in keys], await value(tx.list("a/"))

    call(client.update, name, create)
    values, listed = call(client.update, name, change)

    assert values == ["\xe9".encode(), None, b"", None, b"\xff\0"]
    assert [each.key for each in listed] == ["a/0", "a/2", "a/\uffff", "a/\U0001f512"]
    assert listed == client.update(name, lambda tx: tx.list("a/"))
    assert rig.claims(name) == (0, 0)


def test_list_of_several_pages(client, name):
    large = bytes(1 << 20)
    for number in range(5):
        client.update(name, lambda tx, key=str(number): tx.put(key, large))
    listed = client.update(name, lambda tx: tx.list())
    assert listed == [(name, str(number), large) for number in range(5)]


def test_concurrent_reads_share_a_snapshot(client, proxy, names):
    async def total(txs):
        return await asyncio.gather(*(txs.of(each).get("balance") for each in names))

    assert asyncio.run(client.update_all_async(names, total)) == [b"100", b"100"]
    assert paths(proxy) == ["update/read"]


def test_write_before_the_commit(call, client, other, names, threads):
    def interfere():
        if transfer.runs == 1:
            update = other.update, names[1], lambda tx: tx.put("balance", "500")
            threads.submit(*update).result(rig.TIMEOUT)

    transfer = Transfer(names, before_return=interfere)
    assert call(client.update_all, names, transfer) == "paid"
    assert transfer.runs == 2
    assert balances(other, names) == [90, 510]
    assert [rig.claims(each) for each in names] == [(0, 0), (0, 0)]


@pytest.mark.parametrize("reaction", ["swallow", "replace"])
def test_conflict_between_reads(call, client, proxy, other, names, threads, reaction):
    seen = []

    async def fn(tx):
        balance = await value(tx.get("balance"))
        if not seen:
            update = other.update, names[0], lambda tx: tx.put("limit", "5")
            threads.submit(*update).result(rig.TIMEOUT)
            seen.append(await value(tx.get("limit")))
            # Members refuse a later read only if they have compacted the snapshot's revision.
            proxy.inject("refuse", *READ, status=412, problem="moved", count=1)
        try:
            await value(tx.get("unread"))
            seen.append(await value(tx.get("limit")))
        except fencelock.ConflictError:
            seen.append("conflict")
            if reaction == "replace":
                raise LookupError from None
        return balance

    assert call(client.update, names[0], fn) == b"100"
    assert seen == [None, "conflict", b"5"]


def test_holder_is_waited_for(call, client, other, names, threads):
    with other.lock(names[1]) as lock:
        with pytest.raises(fencelock.LockedError):
            call(client.update_all, names, Transfer(names), timeout=0)

        waiting = threads.submit(call, client.update_all, names, Transfer(names))
        rig.await_claims(names[1], 1, 1)
        lock.put("balance", "200")

    assert waiting.result(rig.TIMEOUT) == "paid"
    assert balances(other, names) == [90, 210]


@pytest.mark.parametrize("first", ["nothing", "get", "list"])
@pytest.mark.parametrize("how", ["new lock", "one new lock", "request"])
def test_function_runs_once(call, client, names, name, how, first):
    """It takes its records from an iterator, of which a second run would find nothing."""
    new = f"{name}/new"
    locks = [new] if how == "new lock" else [names[1], new, names[0]]

    async def load(txs):
        runs.append(None)
        tx = txs.of(new)
        for key in keys:
            if first != "nothing":
                assert not await value(getattr(tx, first)(key))
            tx.put(key, "v")

    for batch in "ab", "cd", "ef":  # only the first takes the locks
        runs, keys = [], iter(batch)
        if how == "request":
            call(client.update_once, locks, new_request(locks), load)
        else:
            call(client.update_all, locks, load)
        assert len(runs) == 1

    assert [each.key for each in client.peek_all(new)] == list("abcdef")
    assert {rig.claims(each) for each in locks} == {(0, 0)}


def test_concurrent_first_reads_take_the_locks_once(client, proxy, name, threads):
    runs = []

    def in_threads(tx):
        runs.append(list(threads.map(tx.get, "abc")))
        tx.put("k", "v")

    async def in_tasks(tx):
        runs.append(await asyncio.gather(*map(tx.get, "abc")))
        tx.put("k", "v")

    client.update(f"{name}/threads", in_threads)
    asyncio.run(client.update_async(f"{name}/tasks", in_tasks))
    assert runs == [[None] * 3] * 2
    assert len(proxy.requests(*ACQUIRE)) == 2
    assert [each.value for each in client.peek_all(name)] == [b"v"] * 2


@pytest.mark.parametrize("reads", [False, True])
def test_cancellation_while_the_locks_are_taken(client, other, names, reads):
    async def fn(txs):
        if reads:
            await asyncio.gather(*(txs.of(each).get("balance") for each in names))
        txs.of(names[0]).put("balance", "0")

    async def main():
        task = asyncio.create_task(client.update_all_async(names, fn))
        await asyncio.to_thread(rig.await_claims, names[1], 1, 1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    with other.lock(names[1]):
        asyncio.run(main())
        rig.await_claims(names[0], 0, 0)
        rig.await_claims(names[1], 1, 0)
    assert balances(other, names) == [100, 100]


def test_function_waits_for_no_holder(client, other, proxy, names, threads):
    """It may have borrowed something that the holder needs."""

    def fn(tx):
        with borrowed:
            tx.put("balance", tx.get("balance") + b"0")

    borrowed = threading.Lock()
    with other.lock(names[0]):
        updating = threads.submit(client.update, names[0], fn)
        rig.await_claims(names[0], 1, 1)
        assert not borrowed.locked()
        # A try would have been in vain, and costs the cluster two commits.
        assert all("wait=" in each["query"] for each in proxy.requests(*ACQUIRE))

    updating.result(rig.TIMEOUT)
    assert balances(other, names) == [1000, 100]


def test_closed_update_releases_its_locks(client, name):
    async def fn(tx):
        await tx.get("k")
        has_read.set()
        await asyncio.Event().wait()

    async def main():
        update = client.update_async(name, fn)
        while not has_read.is_set():  # as a task would, but it can be closed
            awaited = update.send(None)
            if not has_read.is_set():
                await asyncio.wait([awaited])
        update.close()

    has_read = asyncio.Event()
    asyncio.run(main())
    rig.await_claims(name, 0, 0)


def test_failure_to_take_the_locks_is_not_wrapped(client, other, names):
    runs = []

    async def fn(tx):
        runs.append(None)
        async with asyncio.TaskGroup() as group:
            group.create_task(tx.get("balance"))

    async def nested():
        async with client.lock(names[0]):
            await client.update_async(names[0], fn, timeout=rig.TIMEOUT)

    with other.lock(names[0]), pytest.raises(fencelock.LockedError):
        asyncio.run(client.update_async(names[0], fn, timeout=0))
    with pytest.raises(fencelock.ReentrantError):
        asyncio.run(nested())
    assert len(runs) == 2


def test_contention(call, client, other, names, threads):
    both = [(client, Transfer(names, 3)), (other, Transfer(names[::-1], 1))] * 4
    calls = [threads.submit(call, by.update_all, fn.names, fn) for by, fn in both]
    assert {each.result(rig.TIMEOUT) for each in calls} == {"paid"}
    assert balances(other, names) == [92, 108]


def test_crowd_sends_few_reads_in_vain(client, other, proxy, names):
    async def main():
        held = other.acquire(names[0])
        crowd = [
            asyncio.create_task(client.update_all_async(names, Transfer(names)))
            for _ in range(200)
        ]
        await asyncio.to_thread(rig.await_claims, names[0], 1, 8)
        await client.peek_async(names[1], "balance")  # it is sent after their reads

        for task in crowd:
            task.cancel()
        await asyncio.wait(crowd)
        held.release()

    asyncio.run(main())
    assert len(proxy.requests(*READ)) < 100


def test_more_commits_than_slots(client, proxy, names, monkeypatch):
    """A request that shared a commit's slot would hide whether the commit was applied."""
    count = _dedup.DEDUP_SLOTS + 5
    monkeypatch.setattr("fencelock._cluster.HEDGE_DELAY", 0.01)  # admits them sooner

    async def write(tx):
        tx.put("k", "v")

    async def main():
        updates = [client.update_async(names[0], write) for _ in range(count)]
        ending = asyncio.gather(*updates, return_exceptions=True)
        await asyncio.to_thread(
            rig.eventually, lambda: len(proxy.requests(*COMMIT)) == count
        )
        await client.aclose()
        return await ending

    proxy.inject("hang", *COMMIT)
    assert set(map(type, asyncio.run(main()))) == {fencelock.UncertainError}

    slots = set()
    for each in proxy.requests(*COMMIT):
        query = dict(urllib.parse.parse_qsl(each["query"]))
        slots.add((query["session"], int(query["request"]) % _dedup.DEDUP_SLOTS))
    assert len(slots) == count


def test_lock_requests_avoid_reserved_slots():
    slots = _dedup.DedupSlots()
    reserved = []
    while slots.can_reserve():
        reserved.append(slots.reserve())
    assert reserved == list(range(1, 128))
    assert [slots.take() for _ in range(3)] == [128, 256, 384]

    slots.free(5)
    assert slots.take() == 5 + 128


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    pass


@pytest.mark.parametrize("locked", [False, True])
@pytest.mark.parametrize("kind", [FrozenError, StopIteration, fencelock.LostError])
def test_error_is_passed_on_unchanged(client, names, locked, kind):
    name = f"{names[0]}/new" if locked else names[0]  # a new lock is always taken
    error = kind()

    def fn(tx):
        tx.get("k")
        tx.put("k", "v")
        if locked:
            rig.break_lock(name)
        raise error

    with pytest.raises(kind) as raised:
        client.update(name, fn)
    assert raised.value is error
    assert client.peek(name, "k") is None


def test_lock_is_broken_before_the_commit(call, client, name):
    async def fn(tx):
        await value(tx.get("k"))
        tx.put("k", "v")
        rig.break_lock(name)

    with pytest.raises(fencelock.LostError) as raised:
        call(client.update, name, fn)
    assert not raised.value.completed
    assert client.peek(name, "k") is None


def test_lock_is_broken_after_the_commit(call, client, other, proxy, name, threads):
    async def fn(tx):
        await value(tx.get("k"))
        tx.put("k", "v")
        return "done"

    proxy.inject("late-answer", *COMMIT)
    updating = threads.submit(call, client.update, name, fn)
    rig.eventually(lambda: other.peek(name, "k"))
    with contextlib.suppress(KeyError, IndexError, TypeError):  # unless it is released
        rig.break_lock(name)
    proxy.heal()
    assert updating.result(rig.TIMEOUT) == "done"


def test_writer_with_the_same_token(client, name, monkeypatch):
    runs = []

    def fn(tx, conflicts):
        runs.append(tx.get("k"))
        if len(runs) <= conflicts:
            sequencer = f"{name}#{rig.inspect(name)['holders'][0]['token']}"
            rig.command("kv", "put", name, "k", "theirs", "--sequencer", sequencer)
        tx.put("k", "ours")

    client.update(name, lambda tx: fn(tx, 1))
    assert runs == [None, b"theirs"]

    name += "/second"
    monkeypatch.setattr("fencelock._update.CONFLICT_TIMEOUT", 0)
    with pytest.raises(fencelock.ConflictError, match="same token"):
        client.update(name, lambda tx: fn(tx, 100))
    assert client.peek(name, "k") == b"theirs"


def test_swallowed_mistakes_commit_nothing(call, client, proxy, names):
    a, b = names

    def spread(txs, count, value):
        for number in range(count):
            txs.of(names[number % 2]).put(str(number), value)

    for mistake, kind, message in [
        (lambda txs: txs.of("other"), ValueError, "not among the locks"),
        (lambda txs: txs.of(a).get(""), ValueError, "1 to 1024 bytes"),
        (lambda txs: txs.of(a).list(None), TypeError, "a prefix must be"),
        (lambda txs: txs.of(a).put("k", None), TypeError, "a value must be"),
        (lambda txs: txs.of(a).delete(1), TypeError, "a key must be"),
        (lambda txs: spread(txs, 100, ""), ValueError, "at most 100 records"),
        (lambda txs: spread(txs, 2, bytes(1 << 19)), ValueError, "1 MiB"),
    ]:

        async def fn(txs, mistake=mistake):
            txs.of(b).put("balance", "0")
            with contextlib.suppress(Exception):
                mistake(txs)

        with pytest.raises(kind, match=message):
            call(client.update_all, names, fn)
    assert paths(proxy) == []


def test_swallowed_read_failure_commits_nothing(call, client, proxy, names):
    async def fn(tx):
        tx.put("balance", "0")
        with contextlib.suppress(fencelock.DeniedError):
            await value(tx.get("limit"))

    proxy.inject("refuse", *READ, status=403, count=1)
    with pytest.raises(fencelock.DeniedError):
        call(client.update, names[0], fn)
    assert paths(proxy) == ["update/read"]


def test_invalid_arguments(client, proxy, names):
    many = [str(number) for number in range(26)]
    for given, kind in (names[0], TypeError), ([], ValueError), (many, ValueError):
        with pytest.raises(kind):
            client.update_all(given, print)
    with pytest.raises(ValueError, match="named twice"):
        client.update_all(names * 2, print)
    with pytest.raises(ValueError, match="timeout"):
        client.update(names[0], print, timeout=-1)
    with pytest.raises(TypeError, match="Request"):
        client.update_once(names, None, print)
    with pytest.raises(ValueError, match="not among"):
        client.update_once(names, new_request(["other"]), print)

    for field, bad, kind in [
        ("id", "", ValueError),
        ("id", "\xe9" * 65, ValueError),
        ("id", None, TypeError),
        ("input", bytes((64 << 10) + 1), ValueError),
        ("input", {"amount": 10}, TypeError),
        ("remember", 0, ValueError),
        ("remember", float("inf"), ValueError),
        ("remember", None, TypeError),
    ]:
        with pytest.raises(kind, match=field):
            new_request(names, **{field: bad})

    for result, kind in (bytes(4097), ValueError), (True, TypeError):
        with pytest.raises(kind, match="result"):
            client.update_once(names, new_request(names), lambda _, r=result: r)
    assert proxy.requests(*COMMIT) == []


def test_request_from_a_missing_value_or_an_object(names):
    class Order:
        async def body(self):
            pass

    coroutine = Order().body()
    coroutine.close()
    objects = Order(), Order, Order.body, Order().body, coroutine, id, {}.get
    objects += (_ for _ in ()), memoryview(b""), map(id, ()), lambda: None

    for text in "None", "orders/None", "order-None", "None:1", str(object()), f"a/{id}":
        with pytest.raises(ValueError, match="id .* seems to be made from"):
            new_request(names, id=text)
    for text in map(str, objects):
        for given in text, text.encode():
            with pytest.raises(ValueError, match="input .* default text"):
                new_request(names, input=given)

    for text in "None-such", "allowNone", "null", "undefined":
        assert new_request(names, id=text).id == text
    for text in [
        "None",
        "{'note': None}",
        "<fault>object at 0x1f</fault>",
        "<class 'a'>b</class>",
        f"the log says {object()}",
        b"\xff<",
    ]:
        assert new_request(names, input=text).input == text


def test_largest_update(client, name):
    names = [f"{name}/{number}" for number in range(25)]
    large = b"\xff" * ((1 << 20) // 100)
    request = new_request(names, id="\xe9" * 64, input=bytes(64 << 10), remember=0.5e6)

    def fn(txs):
        for each in names:
            for letter in "abcd":
                txs.of(each).put(letter * 1024, bytes(1 << 13))  # it counts only once
                txs.of(each).put(letter * 1024, large)
        return bytes(4096)

    for each in request, dataclasses.replace(request, id="without the locks"):
        assert client.update_once(names, each, fn).result == bytes(4096)
    assert [each.value for each in client.peek_all(f"{name}/")] == [large] * 100


def test_tx_ends_with_its_function(client, names):
    tx = client.update(names[0], lambda tx: tx)
    for use in lambda: tx.get("k"), tx.list, lambda: tx.put("k", "v"):
        with pytest.raises(fencelock.FenceError, match="has ended"):
            use()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_unfinished_work_is_no_success(client, proxy, names):
    async def write(tx):
        tx.put("k", "v")

    def generate(tx):
        yield tx.put("k", "v")

    async def forget_read(tx):
        if tx.get("k"):
            tx.put("k", "v")

    async def forget_call(tx):
        return write(tx)

    async def leave_task(tx):
        async def credit():
            tx.put("k", await tx.get("limit") or "0")

        tx.put("balance", "0")
        task = asyncio.create_task(credit())
        await asyncio.sleep(0)
        return [task]

    for fn in write, generate:
        with pytest.raises(TypeError, match="written nothing"):
            client.update(names[0], fn)
    for fn, kind in [
        (lambda tx: tx.put("k", "v"), TypeError),
        (forget_call, TypeError),
        (forget_read, fencelock.FenceError),
        (leave_task, fencelock.FenceError),
    ]:
        with pytest.raises(kind, match="written nothing"):
            asyncio.run(client.update_async(names[0], fn))
    assert proxy.requests(*COMMIT) == []


def test_forgotten_tasks_are_no_success(client, names):
    async def empty(tx):
        tx.put("balance", "0")

    async def fn(txs):
        asyncio.gather(*(empty(txs.of(name)) for name in names))  # await is missing
        return "paid"

    request = new_request(names)
    with pytest.raises(fencelock.FenceError, match="await"):
        asyncio.run(client.update_once_async(names, request, fn))
    assert not client.update_once(names, request, lambda _: None).repeat


def test_nesting(client, other, names):
    a, b = names

    def write(tx):
        tx.put("k", "v")

    for inner in [
        lambda _: other.update(b, write),
        lambda _: client.update(a, write),
        lambda _: client.acquire(a),
    ]:
        with pytest.raises(fencelock.ReentrantError):
            client.update(a, inner)
    with client.lock(a), pytest.raises(fencelock.ReentrantError):
        client.update(a, write)
    assert [client.peek(each, "k") for each in names] == [None, None]

    # These only look similar.
    with client.lock(b):
        client.update(a, write)
    assert client.update(a, lambda _: client.peek(a, "k")) == b"v"
    client.update(a, lambda _: client.acquire(b).release())


def test_nesting_in_tasks(client, names):
    a, b = names

    async def write(tx):
        tx.put("k", "v")

    async def later(returned):
        await returned.wait()
        await client.update_async(b, write)

    async def main():
        returned = asyncio.Event()

        async def fn(_):
            with pytest.raises(fencelock.ReentrantError, match="nested"):
                await asyncio.create_task(client.update_async(b, write))
            return [asyncio.create_task(later(returned))]

        tasks = await client.update_async(a, fn)
        returned.set()
        await asyncio.gather(*tasks, client.update_async(a, write))

    asyncio.run(main())
    assert [client.peek(each, "k") for each in names] == [b"v", b"v"]


def test_repeat(call, client, other, names):
    request, transfer = new_request(names), Transfer(names)
    first = call(client.update_once, names, request, transfer)
    second = call(other.update_once, names, request, transfer)
    assert (first, second) == tuple(
        fencelock.Outcome(b"paid", r) for r in (False, True)
    )

    reused = dataclasses.replace(request, input="20")
    with pytest.raises(fencelock.IDReusedError):
        call(client.update_once, names, reused, transfer)
    assert transfer.runs == 1

    listed = client.peek_all(names[0].removesuffix("a"))
    assert [each.value for each in listed] == [b"90", b"110"]


def test_decline_stays_declined(call, client, names):
    request, transfer = new_request(names), Transfer(names, 150)
    assert call(client.update_once, names, request, transfer).result == b"declined"

    client.update(names[0], lambda tx: tx.put("balance", "1000"))
    outcome = call(client.update_once, names, request, transfer)
    assert outcome == fencelock.Outcome(b"declined", repeat=True)
    assert balances(client, names) == [1000, 100]


def test_error_stores_no_id(client, names):
    request = new_request(names, input=b"")
    with pytest.raises(ZeroDivisionError):
        client.update_once(names, request, lambda _: 1 / 0)

    for repeat in False, True:  # an empty result is a result too
        outcome = client.update_once(names, request, lambda _: None)
        assert outcome == fencelock.Outcome(b"", repeat)


def test_concurrent_copies_of_a_request(call, client, other, names, threads):
    request = new_request(names)
    calls = [
        threads.submit(call, by.update_once, names, request, Transfer(names))
        for by in [client, other] * 4
    ]
    outcomes = [each.result(rig.TIMEOUT) for each in calls]
    assert sorted(each.repeat for each in outcomes) == [False] + [True] * 7
    assert balances(other, names) == [90, 110]


@pytest.mark.parametrize("locked", [False, True])
@pytest.mark.parametrize(
    "fault", ["lose-request", "lose-answer", "duplicate", "duplicate-later", "refuse"]
)
def test_commit_is_applied_once(client, proxy, names, fault, locked):
    if locked:
        proxy.inject("refuse", *READ, status=412, problem="moved", count=1)
    proxy.inject(fault, *COMMIT, count=1, status=408)
    assert client.update_all(names, blocking(Transfer(names))) == "paid"
    assert bool(proxy.requests(*ACQUIRE)) == locked

    client.update(names[1], lambda tx: tx.put("balance", tx.get("balance") + b"0"))
    proxy.deliver()
    assert balances(client, names) == [90, 1100]


def test_refusal_of_the_only_attempt_is_final(client, proxy, names):
    proxy.inject("refuse", *COMMIT, status=403, count=1)
    with pytest.raises(fencelock.DeniedError):
        client.update_all(names, blocking(Transfer(names)))
    assert balances(client, names) == [100, 100]
    assert len(proxy.requests(*COMMIT)) == 1


def cancel_transfer(client, proxy, names):
    async def main():
        task = asyncio.create_task(client.update_all_async(names, Transfer(names)))
        await asyncio.to_thread(rig.eventually, lambda: proxy.requests(*COMMIT))
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())


def interrupt_transfer(client, proxy, names):
    def interrupt():
        rig.eventually(lambda: proxy.requests(*COMMIT))
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            threading.Thread(target=interrupt).start()
            client.update_all(names, blocking(Transfer(names)))
    finally:
        signal.signal(signal.SIGUSR1, previous)


def read_as_holder(client, name):
    with client.lock(name) as lock:
        return lock.get("balance")


READERS = {
    "update": lambda client, name: client.update(name, lambda tx: tx.get("balance")),
    "peek": lambda client, name: client.peek(name, "balance"),
    "peek_all": lambda client, name: list(client.peek_all(name[:-1]))[1].value,
    "holder": read_as_holder,
}


@pytest.mark.parametrize("leave", [cancel_transfer, interrupt_transfer])
@pytest.mark.parametrize("reader", READERS)
def test_read_waits_for_an_abandoned_commit(
    client, other, proxy, names, threads, leave, reader
):
    proxy.inject("hang", *COMMIT)
    leave(client, proxy, names)
    reading = threads.submit(READERS[reader], client, names[1])

    # The commit is repeated in the background, and other locks are not affected.
    rig.eventually(lambda: len(proxy.requests(*COMMIT)) == 2)
    assert client.peek(f"{names[1]}/other", "balance") is None
    with pytest.raises(TimeoutError):
        reading.result(0.1)

    proxy.deliver()
    proxy.heal()
    seen = int(reading.result(rig.TIMEOUT))
    proxy.deliver()
    assert balances(other, names) == [200 - seen, seen]
    assert seen == 110 or reader == "holder"  # whose claim can refuse the commit


def test_waiting_caller_delays_no_read(client, proxy, names, threads):
    proxy.inject("hang", *COMMIT)
    updating = threads.submit(client.update_all, names, blocking(Transfer(names)))
    rig.eventually(lambda: proxy.requests(*COMMIT))
    assert balances(client, names) == [100, 100]

    proxy.heal()
    assert updating.result(rig.TIMEOUT) == "paid"


def test_refusal_after_a_lost_attempt(client, proxy, names, monkeypatch):
    held = client.acquire(f"{names[0]}/other")  # so the session cannot be ended
    proxy.inject("refuse", *COMMIT, status=403)
    proxy.inject("lose-request", *COMMIT, count=1)
    with pytest.raises(fencelock.UncertainError):
        client.update_all(names, blocking(Transfer(names)))

    with monkeypatch.context() as patch:
        patch.setattr("fencelock._pending.REFUSAL_TIMEOUT", 0.01)
        with pytest.raises(fencelock.UnavailableError, match="may still be applied"):
            client.peek(names[0], "balance")

    proxy.heal()
    assert balances(client, names) == [90, 110]
    held.release()


def test_endless_refusals_end_the_session(client, proxy, names, monkeypatch):
    monkeypatch.setattr("fencelock._peek.TIMEOUT", 30)  # less than the TTL
    proxy.inject("refuse", *COMMIT, status=403)
    proxy.inject("lose-request", *COMMIT, count=1)
    with pytest.raises(fencelock.UncertainError):
        client.update_all(names, blocking(Transfer(names)))

    assert balances(client, names) == [100, 100]
    assert proxy.deliver() == [410]


def test_full_store_delays_no_read(client, proxy, names):
    proxy.inject("refuse", *COMMIT, status=507, problem="full")
    with client.lock(f"{names[0]}/other"):  # so the session cannot be ended
        with pytest.raises(fencelock.UncertainError):
            client.update_all(names, blocking(Transfer(names)))
        proxy.heal()
        assert balances(client, names) == [100, 100]


def test_forgotten_commit_ends_no_lock(client, proxy, names):
    proxy.inject("refuse", *COMMIT, status=410, problem="gone", count=1)
    with client.lock(f"{names[0]}/other") as lock:
        with pytest.raises(fencelock.UncertainError):
            client.update_all(names, blocking(Transfer(names)))
        lock.put("k", "v")

        assert client.update_all(names, blocking(Transfer(names))) == "paid"
        assert len(proxy.requests("POST", "/v1/sessions")) == 2


def test_plain_etcd_refuses_an_id(client, proxy, names):
    proxy.inject("refuse", *READ, status=501, problem="plain-etcd", count=1)
    with pytest.raises(fencelock.FencelockError):
        client.update_once(names, new_request(names), blocking(Transfer(names)))


def test_session_ends_during_the_commit(client, proxy, names, threads):
    proxy.inject("hang", *COMMIT)
    updating = threads.submit(client.update_all, names, blocking(Transfer(names)))
    rig.eventually(lambda: proxy.requests(*COMMIT))
    query = dict(urllib.parse.parse_qsl(proxy.requests(*COMMIT)[0]["query"]))
    rig.call("DELETE", f"{rig.members()[0]}/v1/sessions/{query['session']}")

    proxy.heal()
    with pytest.raises(fencelock.UncertainError):
        updating.result(rig.TIMEOUT)
    proxy.deliver()
    assert balances(client, names) == [100, 100]
    assert client.update_all(names, blocking(Transfer(names))) == "paid"


def test_outage(call, client, proxy, names, monkeypatch):
    client.peek(names[0], "balance")  # so the endpoints are known to be right
    monkeypatch.setattr("fencelock._claim.ANSWER_TIMEOUT", 0.01)
    proxy.inject("refuse", *READ, count=2)
    assert call(client.update_all, names, Transfer(names)) == "paid"

    proxy.inject("refuse", *READ)
    with pytest.raises(fencelock.UnavailableError, match="written nothing"):
        call(client.update_all, names, Transfer(names), timeout=0.05)


def test_endpoint_that_never_answers(client, proxy, names, monkeypatch):
    monkeypatch.setattr("fencelock._claim.ANSWER_TIMEOUT", 0.05)
    proxy.inject("refuse")
    with pytest.raises(fencelock.UnavailableError):
        client.update(names[0], lambda tx: tx.get("balance"))
