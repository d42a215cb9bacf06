"""Two faults in one call: the second never hides that a write may have been applied."""

import datetime

import pytest
import rig
import sqlalchemy
import stacks

from fencelock import FencelockError, UncertainError

TICK = datetime.datetime(2020, 1, 1, 12, tzinfo=datetime.UTC)

every_refusal = pytest.mark.parametrize(
    "status, problem",
    [
        (401, "login"),
        (403, "denied"),
        (409, "stale"),
        (409, "not-held"),
        (507, "full"),
    ],
)


@every_refusal
def test_lost_answer_then_refusal(new_client, proxy, name, status, problem):
    lock = new_client(proxy.url).acquire(name)
    proxy.inject("refuse", "POST", "/v1/commit", status=status, problem=problem)
    proxy.inject("lose-answer", "POST", "/v1/commit", count=1)

    with pytest.raises(UncertainError):
        lock.put("k", "v")


@every_refusal
def test_duplicate_then_refused_read(new_client, proxy, name, status, problem):
    lock = new_client(proxy.url).acquire(name)
    lock.get("k")
    proxy.inject("refuse", "GET", "/v1/kv/", status=status, problem=problem)
    proxy.inject("refuse", "POST", "/v1/commit", status=412, problem="moved")
    proxy.inject("lose-answer", "POST", "/v1/commit", count=1)

    with pytest.raises(UncertainError):
        lock.put("k", "v")


@pytest.mark.parametrize("fault", ["lose-answer", "hang"])
def test_no_answer_then_close(new_client, proxy, name, threads, fault):
    client = new_client(proxy.url)
    lock = client.acquire(name)
    proxy.inject(fault, "POST", "/v1/commit")
    writing = threads.submit(lock.put, "k", "v")
    rig.eventually(lambda: proxy.requests("POST", "/v1/commit"))

    client.close()
    with pytest.raises(UncertainError):
        writing.result(rig.TIMEOUT)


def test_lost_answer_then_another_writer(new_client, proxy, name, threads):
    lock = new_client(proxy.url).acquire(name)
    proxy.inject("lose-answer", "POST", "/v1/commit")
    writing = threads.submit(lock.put, "k", "1")
    rig.eventually(
        lambda: any(r["status"] == 412 for r in proxy.requests("POST", "/v1/commit"))
    )

    rig.command("kv", "put", name, "k", "2", "--sequencer", str(lock.sequencer))
    proxy.heal()
    with pytest.raises(UncertainError, match="another service"):
        writing.result(rig.TIMEOUT)


@every_refusal
def test_outcome_of_a_run(new_client, proxy, name, status, problem):
    proxy.inject("refuse", "PUT", "/v1/runs/", status=status, problem=problem)
    proxy.inject("lose-answer", "PUT", "/v1/runs/", count=1)

    with pytest.raises(UncertainError, match="has run"):
        new_client(proxy.url).once(name, print, tick=TICK)


def test_outcome_of_a_run_that_fills_the_store(new_client, proxy, name):
    proxy.inject("refuse", "PUT", "/v1/runs/", status=507, problem="full")

    with pytest.raises(UncertainError, match="has run"):
        new_client(proxy.url).once(name, print, tick=TICK)


def test_uncertain_block_then_loss(client, name):
    def work(*_):
        rig.break_lock(name)
        raise UncertainError("of the work")

    with pytest.raises(UncertainError, match="of the work"), client.lock(name):
        work()
    with pytest.raises(UncertainError, match="of the work"):
        client.once(name, work, tick=TICK)


@pytest.mark.parametrize("kind", [stacks.Plain])
@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("lost", ["fence", "lock"])
def test_early_commit_then_loss(client, account, stack, skip_time, lost, fails):
    lock = client.acquire(account.name)
    with stack.transaction(lock):
        pass

    with pytest.raises(UncertainError), stack.transaction(lock):
        stack.execute(account.set(90))
        stack.handle.commit()

        if lost == "fence":
            remove = f"DELETE FROM fencelock.fence WHERE guard = '{account.name}'"
            stacks.query(account.url, remove)
        else:
            skip_time(60)
        if fails:
            raise FencelockError("of the block")

    assert account.balance == 90


@pytest.mark.parametrize("kind", [stacks.AlchemySession])
def test_failed_commit_and_loss(client, account, stack, skip_time):
    def fail(session):
        skip_time(60)
        raise ConnectionError

    lock = client.acquire(account.name)
    sqlalchemy.event.listen(stack.handle, "before_commit", fail)
    with pytest.raises(UncertainError), stack.transaction(lock):
        stack.execute(account.set(90))
