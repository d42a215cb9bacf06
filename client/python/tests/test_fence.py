"""The fence in the caller's own transaction, with every driver and database."""

import asyncio
import contextlib
import sqlite3

import aiosqlite
import asyncpg
import django.db
import psycopg
import psycopg2.pool
import psycopg_pool
import pytest
import rig
import sqlalchemy.ext.asyncio
import sqlalchemy.orm
import stacks
import wrapt
from stacks import every_stack, holder, with_stacks

import fencelock
from fencelock import (
    ConflictError,
    FenceError,
    FenceLostError,
    LostError,
    StaleError,
    UncertainError,
)


@with_stacks(*stacks.BY_DATABASE)
def test_late_write(client, other, account, stack):
    with pytest.raises(LostError), client.lock(account.name) as lock:
        with stack.transaction():
            stack.fence(lock)
            stack.execute(account.set(90))
        assert account.balance == 90
        account.overtake(other)
        # The sequencer leaves the decision to the database.
        for late in holder(lock.name, lock.token), lock:
            with pytest.raises(StaleError), stack.transaction():
                stack.fence(late)
                stack.execute(account.set(80))
    assert account.balance == 500


@with_stacks("postgresql", "pgbouncer", "mysql")
def test_stalled_holder(account, open_stack, kind, database):
    stalled, successor = open_stack(kind), open_stack(kind)
    overtaken = False
    with pytest.raises(Exception), stalled.transaction():
        stalled.fence(holder(account.name, 2**53))
        stalled.execute(account.set(90))
        if database == "mysql":  # the eviction ends the successor's transaction, too
            with pytest.raises(ConflictError), successor.transaction():
                successor.fence(holder(account.name, 2**53 + 1))
        with successor.transaction():
            successor.fence(holder(account.name, 2**53 + 1))
            successor.execute(account.set(500))
        overtaken = True
    assert overtaken
    assert account.balance == 500


@with_stacks(*stacks.BY_DATABASE)
def test_older_holder_that_passes_after_a_rollback(account, stack, open_stack):
    older, newer = holder(account.name, 1), holder(account.name, 2)
    for _ in range(2):  # a rollback alone is no reason to refuse
        with pytest.raises(KeyError), stack.transaction():
            stack.fence(newer)
            raise KeyError
    late = open_stack(stacks.DBAPI)
    with late.transaction():
        late.fence(older)
        late.execute(account.set(500))
    with pytest.raises(StaleError, match="may have written"), stack.transaction():
        stack.fence(newer)


@every_stack
def test_commit_that_is_gone(account, stack, database, kind):
    own = holder(account.name, 1)
    with stack.transaction():
        stack.fence(own)
    with pytest.raises(KeyError), stack.transaction():  # a rollback loses nothing
        stack.fence(own)
        raise KeyError
    with stack.transaction():
        stack.fence(own)
    table = "fencelock.fence" if database == "postgresql" else "fencelock_fence"
    go_back = f"UPDATE {table} SET passes = 1 WHERE guard = '{account.name}'"
    stacks.query(account.url, go_back)
    unseen = kind is stacks.DBAPI and database != "mysql"  # psycopg2 and sqlite3
    with contextlib.nullcontext() if unseen else pytest.raises(FenceLostError):
        with stack.transaction():
            stack.fence(own)


@every_stack
def test_commit_without_the_pass_is_no_loss(open_account, stack):
    first, second, third = (holder(open_account().name, 1) for _ in range(3))
    with fencelock.unfenced():
        with stack.transaction():
            stack.execute("UPDATE accounts SET balance = 0 WHERE id = -1")
            stack.execute("SAVEPOINT before_the_fence")
            stack.fence(first)
            stack.execute("ROLLBACK TO SAVEPOINT before_the_fence")
        with stack.transaction():
            stack.fence(second)
            stack.execute("SAVEPOINT between_the_fences")
            stack.fence(third)
            stack.execute("ROLLBACK TO SAVEPOINT between_the_fences")
    with stack.transaction():
        stack.fence(first, second, third)


@with_stacks("postgresql")
def test_commit_that_rolls_back_is_no_loss(account, stack):
    own = holder(account.name, 1)
    with stack.transaction():
        stack.fence(own)
        with pytest.raises(Exception, match="division by zero"):
            stack.execute("SELECT 1 / 0")
    with stack.transaction():
        stack.fence(own)


@pytest.mark.parametrize("database", ["pgbouncer"])
@pytest.mark.parametrize("kind", [stacks.Psycopg, stacks.AsyncPsycopg])
def test_nothing_is_prepared_behind_pgbouncer(account, open_stack, kind):
    for stack in open_stack(kind), open_stack(kind):  # they share a server connection
        for _ in range(7):  # psycopg prepares what it has run five times
            with stack.transaction(), stack.block(holder(account.name, 1)):
                pass


def test_fence_in_another_schema(monkeypatch):
    url = rig.control("/databases/postgresql")["url"]
    stacks.install(url, "--schema", "public")
    with psycopg.connect(url, row_factory=psycopg.rows.dict_row) as connection:
        with pytest.raises(FenceError, match="SQL_SCHEMA"), connection.transaction():
            fencelock.fence(connection, holder("a", 2))
        with fencelock.fence(connection, holder("a", 2), schema="public"):
            monkeypatch.setenv("FENCELOCK_SQL_SCHEMA", "public")
        with pytest.raises(StaleError):
            fencelock.fence(connection, holder("a", 1))
        with pytest.raises(ValueError):
            fencelock.fence(connection, holder("a", 2), schema='a"b')


@every_stack
def test_large_tokens(account, stack):
    with stack.transaction():
        stack.fence(holder(account.name, 2**53 + 1))
    with pytest.raises(StaleError), stack.transaction():
        stack.fence(holder(account.name, 2**53))  # the same, as a float


@every_stack
def test_autocommit(account, open_stack, kind):
    with pytest.raises(FenceError, match="no transaction"):
        open_stack(kind, autocommit=True).fence(holder(account.name, 1))


def test_autocommit_that_the_database_does_not_recognize(account):
    class Traced(psycopg2.extensions.cursor):
        def execute(self, sql, parameters):
            super().execute("SELECT 'traced'; " + sql, parameters)

    with contextlib.closing(stacks.connect(account.url, autocommit=True)) as connection:
        connection.cursor_factory = Traced
        with pytest.raises(FenceError, match="no transaction"):
            fencelock.fence(connection, holder(account.name, 1))


@every_stack
def test_transaction_stays_the_callers(account, open_account, stack):
    earlier = open_account()
    with pytest.raises(KeyError), stack.transaction():
        stack.execute(earlier.set(1))
        stack.fence(holder(account.name, 1))
        raise KeyError
    assert earlier.balance == 100
    with stack.transaction(), fencelock.unfenced():
        stack.execute(earlier.set(2))
        with stack.block(holder(account.name, 1)):
            with stack.block(holder(account.name, 1)):
                stack.execute(account.set(90))
    assert (earlier.balance, account.balance) == (2, 90)


@every_stack
def test_block_notices_a_rollback_to_a_savepoint(account, stack):
    with pytest.raises(UncertainError, match="ended"), stack.transaction():
        stack.execute(account.set(100))  # sqlite3 begins only now
        stack.execute("SAVEPOINT early")
        with stack.block(holder(account.name, 1)), fencelock.unfenced():
            stack.execute("ROLLBACK TO SAVEPOINT early")
            stack.execute(account.set(90))
    assert account.balance == 100


@every_stack
def test_block_notices_a_commit(client, other, account, stack):
    with pytest.raises(LostError), client.lock(account.name) as lock:
        with pytest.raises(UncertainError, match="ended"), stack.transaction():
            with stack.block(lock), fencelock.unfenced():
                stack.commit()
                account.overtake(other)
                stack.execute(account.set(90))
    assert account.balance == 500


@pytest.mark.parametrize("database", ["postgresql", "mysql", "sqlite"])
@pytest.mark.parametrize("kind", [stacks.AlchemySession])
def test_protected_table_catches_what_the_client_admits(account, stack):
    table = f"protected_{account.id}"
    stacks.query(account.url, f"CREATE TABLE {table} (id int PRIMARY KEY)")
    stacks.install(
        account.url, "--protect", table, "--guard", "accounts/", "--column", "id"
    )
    if stacks.dialect(account.url) == "sqlite":
        pragma = "PRAGMA recursive_triggers = on"
        listen = sqlalchemy.event.listen
        listen(stack.handle.bind, "connect", lambda raw, _: raw.execute(pragma))
    with stack.transaction(), stack.block(holder(account.name, 1)):
        stack.execute(f"INSERT INTO {table} VALUES ({account.id})")
    with pytest.raises(Exception, match="fencelock: "), stack.transaction():
        stack.fence(holder(account.name, 1))
        stack.commit()
        with fencelock.unfenced():
            stack.execute(f"DELETE FROM {table}")


@pytest.mark.parametrize("database", ["postgresql", "mysql", "sqlite"])
def test_several_locks(account, open_stack):
    stack = open_stack(stacks.DBAPI)
    a, b = account.name + "/a", account.name + "/ä"
    with stack.transaction():
        stack.fence(holder(b, 5), holder(a, 7))
    for stale in (6, 5), (7, 4):
        with pytest.raises(StaleError), stack.transaction():
            stack.fence(holder(a, stale[0]), holder(b, stale[1]))


def test_fences_are_passed_in_the_order_of_their_utf8(databases):
    names = ["z", "\uffff", "\U0001f512"]
    with contextlib.closing(stacks.connect(databases["sqlite"])) as connection:
        seen = []
        connection.set_trace_callback(seen.append)
        fencelock.fence(connection, *(holder(name, 1) for name in reversed(names)))
    assert sorted(names, key=lambda name: "".join(seen).index(f"'{name}'")) == names


@pytest.mark.parametrize("database", ["mysql"])
def test_savepoints_do_not_mask_a_refusal(account, open_stack):
    session, django = open_stack(stacks.AlchemySession), open_stack(stacks.Django)
    with session.transaction():
        session.fence(holder(account.name, 2))
    with pytest.raises(StaleError), session.handle.begin():
        with session.handle.begin_nested():
            session.fence(holder(account.name, 1))
    with pytest.raises(StaleError), django.transaction(), django.transaction():
        django.fence(holder(account.name, 1))
    with session.transaction():
        session.fence(holder(account.name, 3))


@pytest.mark.parametrize("database", ["postgresql", "mysql"])
def test_snapshot_from_before_the_previous_holder(account, open_stack, database):
    late, previous = open_stack(stacks.DBAPI), open_stack(stacks.DBAPI)
    with previous.transaction():
        previous.fence(holder(account.name, 1))
    with pytest.raises(ConflictError), late.transaction():
        late.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        late.execute("SELECT * FROM accounts")
        with previous.transaction():
            previous.fence(holder(account.name, 2))
        late.fence(holder(account.name, 3))


@pytest.mark.parametrize("kind", stacks.BY_DATABASE["postgresql"])
def test_commit_in_a_block_that_then_fails(account, stack):
    with pytest.raises(UncertainError) as uncertain, stack.transaction():
        with stack.block(holder(account.name, 1)):
            stack.commit()
            raise KeyError
    assert isinstance(uncertain.value.__cause__, KeyError)
    with pytest.raises(KeyError), stack.transaction():
        with stack.block(holder(account.name, 1)):
            raise KeyError


@pytest.mark.parametrize("kind", [*stacks.PORTABLE, stacks.Psycopg])
def test_second_connection_of_the_holder(client, account, open_stack, kind):
    first, second = open_stack(kind), open_stack(kind)
    with client.lock(account.name) as lock:
        with first.transaction(), first.block(lock):
            with pytest.raises(FenceError, match="your own"), second.transaction():
                second.fence(lock)
        with second.transaction():
            second.fence(lock)
            with pytest.raises(FenceError, match="your own"), first.transaction():
                first.fence(lock)


def test_second_connection_of_a_task(client, account):
    async def main():
        pool = asyncpg.create_pool(account.url, min_size=0)
        async with pool, client.lock(account.name) as lock, pool.acquire() as first:
            async with first.transaction(), lock.fence(first), pool.acquire() as second:
                with pytest.raises(FenceError, match="your own"):
                    async with second.transaction():
                        await lock.fence(second)

    asyncio.run(main())


def test_one_lock_in_two_databases(client, account, open_stack):
    url = rig.control("/databases/postgresql")["url"]
    stacks.install(url)
    first = open_stack(stacks.DBAPI)
    with contextlib.closing(stacks.connect(url)) as second:
        with client.lock(account.name) as lock, first.transaction(), first.block(lock):
            lock.fence(second)
            second.commit()


@pytest.mark.parametrize("database", ["mysql"])
def test_nested_blocks_through_djangos_proxy(account):
    sequencer = holder(account.name, 1)
    with contextlib.closing(stacks.django_database(account.url, "default")) as wrapper:
        with django.db.transaction.atomic():
            with fencelock.fence(django.db.connection, sequencer):
                with fencelock.fence(wrapper, sequencer):
                    pass


def test_new_grant_helps_after_a_restore(client, other, name):
    url = rig.control("/databases/postgresql")["url"]
    stacks.install(url)
    with contextlib.closing(stacks.connect(url)) as connection:
        with client.lock(name) as lock, other.lock(name + "/later") as later:
            stacks.query(url, f"SELECT fencelock.prune('', {later.token})")
            with pytest.raises(StaleError), connection:
                lock.fence(connection)
        with client.lock(name) as lock, connection:
            lock.fence(connection)


@pytest.mark.parametrize("delete", [False, True])
def test_session_with_changes_from_before_the_fence(account, open_stack, delete):
    session = open_stack(stacks.AlchemySession).handle
    loaded = session.get(stacks.Account, account.id)
    if delete:
        session.delete(loaded)
    else:
        loaded.balance += 1
    with pytest.raises(FenceError, match="before the fence"):
        fencelock.fence(session, holder(account.name, 1))


@pytest.mark.parametrize("kind", [stacks.DBAPI, stacks.Asyncpg])
def test_database_that_is_older_than_the_cluster(client, account, stack):
    with stack.transaction():
        stack.fence(holder(account.name, 2**62))
    with client.lock(account.name) as lock:
        with pytest.raises(FenceError, match="--token-floor"), stack.transaction():
            stack.fence(lock)


@pytest.mark.parametrize("dialect", ["postgresql", "mysql", "sqlite"])
def test_database_without_the_schema(dialect):
    url = "sqlite:///:memory:"
    if dialect != "sqlite":
        url = rig.control(f"/databases/{dialect}")["url"]
    with contextlib.closing(stacks.connect(url)) as connection:
        with pytest.raises(FenceError, match="fencelock sql"):
            fencelock.fence(connection, holder("a", 1))


class TestForgottenAwait:
    @pytest.mark.parametrize("kind", stacks.ASYNCHRONOUS)
    def test_nothing_is_written(self, client, account, stack, caplog):
        with pytest.raises(FenceError, match="not awaited"):
            with client.lock(account.name) as lock, stack.transaction():
                stack.execute("SELECT 1")
                fencelock.fence_async(stack.handle, lock)
                stack.execute(account.set(90))
        assert account.balance == 100
        assert "not awaited" in caplog.text

    @pytest.mark.parametrize("kind", stacks.ASYNCHRONOUS)
    def test_synchronous_call(self, account, stack):
        with pytest.raises(FenceError, match="asynchronous"):
            fencelock.fence(stack.handle, holder(account.name, 1))

    def test_awaited_in_another_task(self, client, account):
        async def main():
            async with await psycopg.AsyncConnection.connect(account.url) as connection:
                async with client.lock(account.name) as lock:
                    await asyncio.wait_for(lock.fence(connection), rig.TIMEOUT)
                    await asyncio.create_task(lock.fence(connection))
                    with pytest.raises(FenceError, match="is synchronous"):
                        lock.fence(sqlite3.connect(":memory:"))
                    await connection.commit()

        asyncio.run(main())


class TestRefusedObjects:
    def assert_refused(self, *objects):
        for refused in objects:
            for fence in fencelock.fence, fencelock.fence_async:
                with pytest.raises(FenceError):
                    fence(refused, holder("a", 1))

    def test_synchronous(self, account):
        engine = sqlalchemy.create_engine(account.url)
        with psycopg.connect(account.url) as connection:
            self.assert_refused(
                None,
                account.url,
                connection.cursor(),
                psycopg_pool.ConnectionPool(account.url, open=False),
                psycopg2.pool.SimpleConnectionPool(0, 1, account.url),
                psycopg2.connect(account.url, async_=True),
                engine,
                sqlalchemy.orm.sessionmaker(engine),
                django.db.connections,
            )
            connection.cursor_factory = psycopg.AsyncCursor
            self.assert_refused(connection)

    def test_asynchronous(self, account):
        async def main():
            engine = sqlalchemy.ext.asyncio.create_async_engine("postgresql+asyncpg://")
            async with asyncpg.create_pool(account.url, min_size=0) as pool:
                async with aiosqlite.connect(":memory:") as unknown:
                    self.assert_refused(pool, pool.acquire(), engine, unknown)

        asyncio.run(main())

    def test_what_is_no_exclusive_lock(self, client, name):
        connection = sqlite3.connect(":memory:")
        for locks in [], ["a#1"], [client.lock(name)]:
            with pytest.raises(TypeError):
                fencelock.fence(connection, *locks)
        with client.semaphore(name, 2) as permit, pytest.raises(FenceError):
            permit.fence(connection)

    def test_connection_that_commits_each_write(self, account):
        with sqlalchemy.create_engine(account.url).connect() as connection:
            if sqlalchemy.__version__.startswith("1."):
                with pytest.raises(FenceError, match="no transaction"):
                    fencelock.fence(connection, holder(account.name, 1))


@pytest.mark.parametrize("database", ["sqlite"])
def test_subclasses_and_tracing_proxies(account):
    class Mine(sqlite3.Connection):
        pass

    path = account.url.removeprefix("sqlite:///")
    engine = sqlalchemy.create_engine(account.url)
    for token, connection in enumerate(
        [
            sqlite3.connect(path, factory=Mine),
            wrapt.ObjectProxy(sqlite3.connect(path)),
            sqlalchemy.orm.scoped_session(sqlalchemy.orm.sessionmaker(engine)),
        ],
        start=2,
    ):
        fencelock.fence(connection, holder(account.name, token))
        connection.commit()
        with pytest.raises(StaleError):
            fencelock.fence(connection, holder(account.name, token - 1))
        connection.rollback()


def test_pipeline_mode(account):
    with psycopg.connect(account.url) as connection:
        fencelock.fence(connection, holder(account.name, 2))
        connection.commit()
        with connection.pipeline():
            with pytest.raises(StaleError):
                fencelock.fence(connection, holder(account.name, 1))
            connection.rollback()


def test_session_forgets_what_it_has_loaded(client, other, account):
    engine = sqlalchemy.create_engine(account.url)
    with sqlalchemy.orm.Session(engine, expire_on_commit=False) as session:
        loaded = session.get(stacks.Account, account.id)
        with pytest.raises(LostError), client.lock(account.name):
            account.overtake(other)
        with client.lock(account.name) as lock:
            lock.fence(session)
            loaded.balance -= 10
            lock.fence(session)  # as a helper would
            session.commit()
    assert account.balance == 490


@pytest.mark.parametrize("database", ["mysql"])
def test_forked_child_leaves_the_block_alone(account):
    program = """
        import os, sys
        import fencelock, pymysql
        connection = pymysql.connect(
            host="127.0.0.1", port=int(sys.argv[1]), user="root", database=sys.argv[4]
        )
        sequencer = fencelock.Sequencer(sys.argv[2], 1).__enter__()
        with fencelock.fence(connection, sequencer):
            connection.cursor().execute(sys.argv[3])
            if os.fork() == 0:
                sys.exit()
            os.wait()
        connection.commit()
    """
    port, _, database = account.url.rpartition(":")[2].partition("/")
    rig.run_python(program, port, account.name, account.set(90), database)
    assert account.balance == 90
