"""Programs that FastAPI would let answer before their lock or transaction has ended."""

import contextlib

import fastapi
import fastapi.testclient
import pytest
import rig
import sqlalchemy.orm
import stacks

import fencelock


def get(endpoint):
    app = fastapi.FastAPI()
    app.get("/")(endpoint)
    return fastapi.testclient.TestClient(app).get("/")


def test_dependency_that_commits(client, account):
    engine = sqlalchemy.create_engine(account.url, poolclass=sqlalchemy.pool.NullPool)

    def begin():
        with sqlalchemy.orm.sessionmaker(engine).begin() as session:
            yield session

    def withdraw(session=fastapi.Depends(begin)):
        with client.lock(account.name) as lock:
            lock.fence(session)
            session.get(stacks.Account, account.id).balance -= 10

    with pytest.raises(fencelock.FenceError, match="FastAPI"):
        get(withdraw)
    assert account.balance == 100


def test_lock_in_a_dependency_that_yields(client, name):
    def plain():
        with client.lock(name) as lock:
            yield lock

    async def asynchronous():
        async with client.lock(name) as lock:
            yield lock

    def wrapped():
        with contextlib.ExitStack() as stack:
            yield stack.enter_context(contextlib.contextmanager(plain)())

    def by_hand():
        lock = client.acquire(name)
        yield lock
        lock.release()

    def delegated():
        with fencelock.Sequencer(name, 1) as sequencer:
            yield sequencer

    for dependency in plain, asynchronous, wrapped, by_hand, delegated:
        with pytest.raises(fencelock.FenceError, match="in the endpoint"):
            get(lambda lock=fastapi.Depends(dependency): None)
        assert rig.claims(name) == (0, 0)


def test_lock_in_a_streamed_response(client, name):
    def chunks():
        with client.lock(name):
            yield "a"

    with pytest.raises(fencelock.FenceError, match="in the endpoint"):
        get(lambda: fastapi.responses.StreamingResponse(chunks()))


def test_locks_that_end_before_the_response(client, name):
    @contextlib.contextmanager
    def locked():
        with client.lock(name):
            yield

    @client.lock(name)
    def decorated():
        pass

    def dependency():
        yield decorated()

    def endpoint(a=fastapi.Depends(dependency), b=fastapi.Depends(decorated)):
        with locked():
            pass

    assert get(endpoint).status_code == 200
