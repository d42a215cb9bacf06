"""A lock's block contains the whole transaction, and the fence is where the data is."""

import asyncio
import contextlib
import datetime

import asyncpg
import django.db
import django.test
import psycopg
import pytest
import rig
import sqlalchemy.ext.asyncio
import sqlalchemy.orm
import stacks

import fencelock
from fencelock import FenceError, LostError, UncertainError

TICK = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)


def in_loop(stack, taking):
    """Enter a lock as the users of a stack do."""
    return stack.entered(taking) if isinstance(stack, stacks.AsyncStack) else taking


@stacks.with_stacks(*stacks.BY_DATABASE)
def test_transaction_that_outlives_the_block(client, account, stack):
    # The program ignores the error, and commits.
    with contextlib.suppress(Exception), stack.transaction():
        with pytest.raises(FenceError, match="will not commit"):
            with in_loop(stack, client.lock(account.name)) as lock:
                stack.fence(lock)
                stack.execute(account.set(90))
    assert account.balance == 100
    assert rig.claims(account.name) == (0, 0)


@stacks.every_stack
def test_later_transaction_is_left_alone(client, account, stack):
    lock = client.acquire(account.name)
    with pytest.raises(KeyError), stack.transaction():
        stack.fence(lock)
        raise KeyError
    with stack.transaction(), fencelock.unfenced():
        stack.execute(account.set(90))
        lock.release()
    assert account.balance == 90


@pytest.mark.parametrize("kind", [stacks.DBAPI, stacks.AlchemySession])
def test_block_that_fails_keeps_its_error(client, account, stack):
    with contextlib.suppress(sqlalchemy.exc.PendingRollbackError), stack.transaction():
        with pytest.raises(KeyError), client.lock(account.name) as lock:
            stack.fence(lock)
            stack.execute(account.set(90))
            raise KeyError
    assert account.balance == 100


def test_drivers_blocks_do_not_mask_the_error(client, account):
    async def main():
        async with asyncpg.create_pool(account.url, min_size=0) as pool:
            async with pool.acquire() as db, db.transaction():
                async with client.lock(account.name) as lock:
                    await lock.fence(db)

    with pytest.raises(FenceError, match="will not commit"):
        asyncio.run(main())
    with psycopg.connect(account.url) as db:
        with pytest.raises(FenceError, match="will not commit"):
            with db.transaction(), client.lock(account.name) as lock:
                lock.fence(db)
        db.execute("SELECT 1")


@pytest.mark.parametrize("kind", [stacks.Django])
def test_lost_lock_is_completed_only_after_the_commit(client, account, stack):
    with pytest.raises(FenceError, match="non_atomic_requests"):
        with stack.transaction(), client.lock(account.name) as lock:
            stack.fence(lock)
            rig.break_lock(account.name)
    with pytest.raises(LostError) as lost:
        with client.lock(account.name) as lock, stack.transaction():
            stack.fence(lock)
            rig.break_lock(account.name)
    assert lost.value.completed


@pytest.mark.parametrize("database", ["mysql"])
@pytest.mark.parametrize("kind", [stacks.DBAPI, stacks.Mysqlclient])
def test_connection_that_cannot_be_asked(client, account, stack):
    with pytest.raises(UncertainError), client.lock(account.name) as lock:
        stack.fence(lock)
        stacks.query(account.url, f"KILL {stack.handle.thread_id()}")


@pytest.mark.parametrize("kind", [stacks.Django])
def test_release_inside_a_later_savepoint(client, account, stack):
    lock = client.acquire(account.name)
    with stack.transaction():
        stack.fence(lock)
        stack.execute(account.set(90))
        with pytest.raises(FenceError), stack.transaction():
            lock.release()
    assert account.balance == 100


@pytest.mark.parametrize("kind", [stacks.Django])
def test_failed_commit_hook_keeps_no_lock(client, account, stack):
    with pytest.raises(KeyError) as kept:  # with its traceback
        with client.lock(account.name) as lock, stack.transaction():
            stack.handle.on_commit(lambda: {}["broker"])
            stack.fence(lock)
    assert kept.value and rig.claims(account.name) == (0, 0)


@pytest.mark.parametrize("kind", [stacks.DBAPI, stacks.Psycopg, stacks.AlchemySession])
def test_thread_that_outlives_the_block(client, account, stack, threads):
    with pytest.raises(FenceError), client.lock(account.name) as lock:
        threads.submit(stack.fence, lock).result(rig.TIMEOUT)
    with pytest.raises(Exception):  # after a rollback, this would succeed unfenced
        stack.execute(account.set(90))
        stack.commit()
    assert account.balance == 100


@pytest.mark.parametrize("kind", [stacks.Django, stacks.Psycopg, stacks.AlchemySession])
def test_repeated_fences_do_not_pile_up(client, account, stack):
    with client.lock(account.name) as lock:
        for _ in range(3):
            with stack.transaction():
                stack.fence(lock)
                stack.fence(lock)
        assert len(lock._scope.transactions) == 1


class TestOnce:
    @pytest.mark.parametrize("kind", [stacks.Django, stacks.AlchemySession])
    def test_inside_a_transaction(self, client, account, stack, kind):
        ran = []
        with pytest.raises(FenceError, match="once was called"), stack.transaction():
            if kind is not stacks.Django:  # the others are seen once they are fenced
                stack.fence(stacks.holder(account.name, 1))
            client.once(account.name, ran.append, tick=TICK)
        assert not ran

    @pytest.mark.parametrize("kind", [stacks.DBAPI, stacks.AlchemySession])
    def test_job_that_leaves_its_transaction_open(self, client, account, stack):
        with pytest.raises(FenceError, match="will not commit"):
            client.once(account.name, stack.fence, tick=TICK)
        assert not client.once(account.name, repr, tick=TICK).skipped

    def test_asynchronous_job(self, client, account):
        async def main():
            async with await psycopg.AsyncConnection.connect(account.url) as db:
                await client.once_async(
                    account.name, lambda lock: lock.fence(db), tick=TICK
                )

        with pytest.raises(FenceError, match="will not commit"):
            asyncio.run(main())
        assert not client.once(account.name, repr, tick=TICK).skipped


@pytest.mark.parametrize(
    "kind", [stacks.AsyncAlchemyConnection, stacks.AsyncAlchemySession]
)
def test_fence_that_is_kept_but_not_awaited(client, account, stack):
    with pytest.raises(FenceError, match="not awaited"):
        with client.lock(account.name) as lock, stack.transaction():
            kept = fencelock.fence_async(stack.handle, lock)
            stack.execute(account.set(90))
    assert kept and account.balance == 100


@pytest.mark.parametrize("kind", [stacks.Django])
def test_django_with_autocommit_turned_off(account, stack):
    stack.handle.set_autocommit(False)
    with pytest.raises(FenceError, match="AUTOCOMMIT"), stack.transaction():
        stack.fence(stacks.holder(account.name, 1))


class TestOtherDatabases:
    @pytest.mark.parametrize("other_database", ["postgresql", "mysql", "sqlite"])
    @pytest.mark.parametrize("kind", [stacks.Django, stacks.AlchemySession])
    def test_only_fenced_ones_are_used(
        self, databases, tmp_path, account, kind, other_database
    ):
        url = f"sqlite:///{tmp_path}/first.db"
        stacks.install(url)
        sequencer = stacks.holder(account.name, 1)
        read = "SELECT count(*) FROM accounts"
        with contextlib.closing(kind(url, False)) as first:
            with contextlib.closing(kind(databases[other_database], False)) as second:
                with pytest.raises(KeyError), first.transaction():
                    first.fence(sequencer)
                    for sql in read, account.set(90):
                        with pytest.raises(FenceError, match="a query goes to"):
                            second.execute(sql)
                    second.handle.close()
                    with second.transaction():
                        second.fence(sequencer)
                        second.execute(read)
                    raise KeyError
                with first.transaction():  # which is not fenced
                    second.execute(read)

    def test_routers_and_related_managers(self, account):
        class Router:
            def db_for_read(self, model, **hints):
                return replica.handle.alias

        primary, replica = (stacks.Django(account.url, False) for _ in range(2))
        accounts = stacks.DjangoAccount.objects
        with contextlib.closing(primary), contextlib.closing(replica):
            with django.test.override_settings(DATABASE_ROUTERS=[Router()]):
                with primary.transaction():
                    primary.fence(stacks.holder(account.name, 1))
                    loaded = accounts.using(primary.handle.alias).get(id=account.id)
                    for astray in (
                        lambda: accounts.get(id=account.id),
                        lambda: loaded.save(using=replica.handle.alias),
                        loaded.refresh_from_db,
                        loaded.entries.count,
                    ):
                        with pytest.raises(FenceError, match="db_for_write"):
                            astray()

    def test_binds(self, databases, account):
        default = sqlalchemy.create_engine(databases["sqlite"])
        routed = sqlalchemy.create_engine(account.url)

        class Routing(sqlalchemy.orm.Session):
            def get_bind(self, mapper=None, **_):
                return routed if mapper else default

        binds = {stacks.Account: routed}
        for session in Routing(), sqlalchemy.orm.Session(default, binds=binds):
            with session:
                session.get(stacks.Account, 0)  # it has connected before the fence
                fencelock.fence(session, stacks.holder(account.name, 1))
                with pytest.raises(FenceError, match="another connection"):
                    session.get(stacks.Account, account.id)
                session.add(stacks.Account(id=-account.id))
                with pytest.raises(FenceError, match="another connection"):
                    session.commit()
        with sqlalchemy.orm.Session(binds=binds) as session:
            with pytest.raises(FenceError, match="binds"):
                fencelock.fence(session, stacks.holder(account.name, 1))
            mapper = {"mapper": stacks.Account}
            fencelock.fence(session.connection(mapper), stacks.holder(account.name, 1))
            assert session.get(stacks.Account, account.id).balance == 100

    def test_branch_of_a_task(self, client, account):
        url = account.url.replace(":", "+asyncpg:", 1)
        engine = sqlalchemy.ext.asyncio.create_async_engine(url)

        async def branch():
            async with engine.begin() as second:
                await second.execute(sqlalchemy.text(account.set(90)))

        async def main():
            async with client.lock(account.name) as lock, engine.begin() as first:
                await asyncio.wait_for(lock.fence(first), rig.TIMEOUT)
                with pytest.raises(FenceError, match="another connection"):
                    await asyncio.gather(branch())
            await engine.dispose()

        asyncio.run(main())
        assert account.balance == 100
