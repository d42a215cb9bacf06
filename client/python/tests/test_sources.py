"""What transaction takes its connection from, and the pool of one."""

import asyncio
import contextlib
import os
import sqlite3
import threading

import asyncpg
import psycopg
import psycopg2.pool
import psycopg_pool
import pytest
import rig
import sqlalchemy.ext.asyncio
import sqlalchemy.orm
import stacks

from fencelock import ConflictError, FenceError, SingleConnectionPool


def test_connection_is_refused_with_the_new_call(account):
    engine = stacks.engine(account.url)
    sessions = sqlalchemy.ext.asyncio.async_sessionmaker()
    with psycopg.connect(account.url) as connection, contextlib.closing(
        sqlite3.connect("")
    ) as lite:
        for refused in (
            None,
            connection,
            connection.cursor(),
            lite,
            engine,
            sqlalchemy.orm.Session(engine),
            sessions(),
            sqlalchemy.ext.asyncio.async_scoped_session(sessions, asyncio.current_task),
            SingleConnectionPool(list),
            SingleConnectionPool(list).connection(),
        ):
            with pytest.raises(FenceError, match=r"transaction\(pool.connection\) as"):
                account.holder(1).transaction(refused)


def test_function_of_another_kind(account):
    def dependency():
        yield

    for source, message in [
        (dependency, "has returned a generator"),
        (lambda: asyncpg.connect(account.url), "use 'async with'"),
        (stacks.async_engine(account.url).connect, "use 'async with'"),
        (stacks.engine(account.url).begin, "begins none"),
    ]:
        with pytest.raises(FenceError, match=message):
            with account.holder(1).transaction(source):
                pass


@stacks.every_database
@pytest.mark.parametrize("fails", [False, True])
def test_connection_without_a_pool_is_closed(account, fails):
    def connect():
        opened.append(stacks.connect(account.url))
        return opened[-1]

    opened = []
    with contextlib.suppress(KeyError), account.holder(1).transaction(connect):
        if fails:
            raise KeyError

    with pytest.raises(opened[0].Error):
        opened[0].cursor().execute("SELECT 1")


def test_getconn_is_followed_by_putconn(account):
    pool = psycopg2.pool.SimpleConnectionPool(1, 1, account.url)
    for token in 1, 2:
        with account.holder(token).transaction(pool.getconn) as db:
            db.cursor().execute(account.set("balance - 10"))
    pool.closeall()
    assert account.balance == 80


def test_source_learns_of_a_failure_but_cannot_hide_the_outcome(account, caplog):
    @contextlib.contextmanager
    def connect():
        with psycopg.connect(account.url) as db:
            try:
                yield db
            except KeyError as error:
                seen.append(error)
            else:
                raise OSError("the pool is closed")

    seen = []
    with pytest.raises(KeyError) as raised, account.holder(1).transaction(connect):
        raise KeyError
    assert seen == [raised.value]

    with account.holder(1).transaction(connect) as db:
        db.execute(account.set(90))
    assert account.balance == 90 and "the pool is closed" in caplog.text


def test_wait_for_an_asynchronous_pool_ends(account, monkeypatch):
    async def main():
        async with asyncpg.create_pool(account.url, min_size=1, max_size=1) as pool:
            async with pool.acquire():
                with pytest.raises(ConflictError, match="its pool has not answered"):
                    async with account.holder(1).transaction(pool.acquire):
                        pass

    monkeypatch.setattr("fencelock._sources.CONNECT_TIMEOUT", 0.01)
    asyncio.run(main())


def test_stale_holder_gives_the_connection_back(account):
    account.write(account.holder(2), 500)
    with psycopg_pool.ConnectionPool(account.url, min_size=1, max_size=1) as pool:
        with pytest.raises(Exception, match="stale"):
            with account.holder(1).transaction(pool.connection):
                pass
        with pool.connection(timeout=rig.TIMEOUT) as db:
            assert db.info.transaction_status == psycopg.pq.TransactionStatus.IDLE


class TestSingleConnectionPool:
    @pytest.fixture
    def opened(self):
        return []

    @pytest.fixture
    def pool(self, account, opened):
        def connect():
            opened.append(stacks.connect(account.url))
            return opened[-1]

        with SingleConnectionPool(connect) as pool:
            yield pool

    @stacks.every_database
    def test_keeps_its_connection_until_that_is_closed(self, account, pool, opened):
        with pytest.raises(KeyError), account.holder(1).transaction(pool.connection):
            raise KeyError
        with account.holder(1).transaction(pool.connection) as db:
            db.cursor().execute(account.set("balance - 10"))
        assert len(opened) == 1

        opened[0].close()
        with account.holder(1).transaction(pool.connection) as db:
            db.cursor().execute(account.set("balance - 10"))
        assert (len(opened), account.balance) == (2, 80)

    @stacks.every_database
    def test_connects_again_after_a_signal(self, account, database, pool, opened):
        with pytest.raises(KeyboardInterrupt), pool.connection() as db:
            db.cursor().execute(account.note)
            raise KeyboardInterrupt
        with pool.connection():
            assert len(opened) == (1 if database == "sqlite" else 2)
        assert account.notes() == 0

    def test_connects_again_after_an_eviction(self, account, pool):
        with pytest.raises(psycopg2.Error):
            with account.holder(1).transaction(pool.connection) as db:
                db.cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")

        with account.holder(2).transaction(pool.connection) as db:
            db.cursor().execute(account.set(90))
        assert account.balance == 90

    @stacks.every_database
    def test_block_without_a_lock_commits_or_rolls_back(self, account, pool):
        with pytest.raises(KeyError), pool.connection() as db:
            db.cursor().execute(account.note)
            raise KeyError
        with pool.connection() as db:
            db.cursor().execute(account.note)
        assert account.notes() == 1

    @pytest.mark.parametrize("database", ["sqlite"])
    def test_failed_rollback_costs_the_connection(self, account):
        class Stuck(sqlite3.Connection):
            def rollback(self):
                raise sqlite3.OperationalError("disk I/O error")

        path = account.url.removeprefix("sqlite:///")
        with SingleConnectionPool(lambda: sqlite3.connect(path, factory=Stuck)) as pool:
            with pytest.raises(KeyError), pool.connection() as db:
                db.execute(account.note)
                raise KeyError
            with pool.connection():
                pass
        assert account.notes() == 0

    def test_settings_of_connect_outlast_a_rollback(self, account):
        def connect():
            db = psycopg.connect(account.url)
            db.execute("SET TIME ZONE 'Asia/Tokyo'")
            return db

        with SingleConnectionPool(connect) as pool:
            with pytest.raises(KeyError):
                with account.holder(1).transaction(pool.connection):
                    raise KeyError
            with pool.connection() as db:
                assert db.execute("SHOW TIME ZONE").fetchone() == ("Asia/Tokyo",)

    def test_threads_take_turns(self, account, pool, opened, threads):
        def withdraw(_):
            together.wait(rig.TIMEOUT)
            with account.holder(1).transaction(pool.connection) as db:
                db.cursor().execute(account.set("balance - 10"))

        together = threading.Barrier(4)
        list(threads.map(withdraw, range(4)))
        assert (len(opened), account.balance) == (1, 60)

    def test_nested_use_is_refused(self, account, pool):
        with pool.connection(), pytest.raises(FenceError, match="only connection"):
            with account.holder(1).transaction(pool.connection):
                pass

    @pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
    def test_forked_child_has_its_own_connection(self, pool, opened):
        with pool.connection() as parents:
            if (child := os.fork()) == 0:
                shared = True
                try:
                    with pool.connection() as db:
                        shared = db is parents
                    pool.close()
                finally:
                    os._exit(shared)

            assert os.waitpid(child, 0)[1] == 0
            parents.cursor().execute("SELECT 1")

    def test_only_for_a_function_that_connects(self, account):
        with pytest.raises(TypeError, match="opens a new connection"):
            with contextlib.closing(sqlite3.connect("")) as lite:
                SingleConnectionPool(lite)

        for connect in lambda: asyncpg.connect(account.url), sqlalchemy.orm.Session:
            with pytest.raises(TypeError, match="library's own pool"):
                with SingleConnectionPool(connect).connection():
                    pass
