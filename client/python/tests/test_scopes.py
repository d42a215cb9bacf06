"""From the fence to the end of the block, a write is fenced or refused."""

import asyncio
import concurrent.futures
import contextlib
import contextvars
import datetime

import asyncpg
import psycopg_pool
import pytest
import rig
import sqlalchemy.ext.asyncio
import stacks

import fencelock
from fencelock import FenceError, LostError, Sequencer

TICK = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
FRAMEWORKS = [stacks.Django, stacks.AlchemySession]

# The statements of psycopg2 and sqlite3 cannot be seen.
seen_stacks = pytest.mark.parametrize(
    "database, kind",
    [
        (database, kind)
        for database in ("postgresql", "mysql", "sqlite")
        for kind in stacks.BY_DATABASE[database]
        if kind is not stacks.DBAPI or database == "mysql"
    ],
)


@seen_stacks
def test_write_after_the_commit(client, account, stack):
    with client.lock(account.name) as lock:
        with stack.transaction():
            stack.fence(lock)
        with pytest.raises(FenceError, match="is not fenced"), stack.transaction():
            stack.execute("/* harmless */ SELECT count(*) FROM accounts")
            stack.execute(account.set(1))
        assert account.balance == 100
        with stack.transaction():
            stack.fence(lock)
            stack.execute(account.set(90))
    with stack.transaction():
        stack.execute(account.set("balance - 10"))
    assert account.balance == 80


@seen_stacks
def test_write_after_a_rollback_to_a_savepoint(client, account, stack):
    with client.lock(account.name) as lock:
        with pytest.raises(FenceError, match="is not fenced"), stack.transaction():
            stack.execute(account.set(100))  # sqlite3 begins only now
            stack.execute("SAVEPOINT early")
            stack.fence(lock)
            stack.execute("SAVEPOINT late")
            stack.execute("ROLLBACK TO late")
            stack.execute(account.set(2))
            stack.execute("ROLLBACK TO SAVEPOINT early")
            last = True
            stack.execute(account.set(1))
    assert last and account.balance == 100


@contextlib.asynccontextmanager
async def psycopg_connection(url):
    options = {"min_size": 1, "kwargs": {"autocommit": True}}
    async with psycopg_pool.AsyncConnectionPool(url, **options) as pool:
        async with pool.connection() as db:
            yield db, db.transaction, db.execute


@contextlib.asynccontextmanager
async def asyncpg_connection(url):
    async with asyncpg.create_pool(url, min_size=0) as pool, pool.acquire() as db:
        yield db, db.transaction, db.execute


@contextlib.asynccontextmanager
async def alchemy_session(url):
    engine = sqlalchemy.ext.asyncio.create_async_engine(
        url.replace(":", "+asyncpg:", 1)
    )
    async with sqlalchemy.ext.asyncio.AsyncSession(engine) as db:
        yield db, db.begin, lambda sql: db.execute(sqlalchemy.text(sql))
    await engine.dispose()


@pytest.mark.parametrize(
    "connect_to", [psycopg_connection, asyncpg_connection, alchemy_session]
)
def test_task_that_outlives_the_block(client, account, connect_to):
    async def main():
        resume = asyncio.Event()
        async with connect_to(account.url) as (db, begin, execute):

            async def straggler():
                await resume.wait()
                await execute(account.set(1))

            async with client.lock(account.name) as lock, begin():
                await lock.fence(db)
                task = asyncio.create_task(straggler())
            # It must not write in the next holder's transaction either.
            async with client.lock(account.name) as lock, begin():
                await lock.fence(db)
                resume.set()
                with pytest.raises(FenceError, match="outlived"):
                    await task
            async with begin():
                await asyncio.create_task(execute(account.set("balance - 10")))

    asyncio.run(main())
    assert account.balance == 90


@pytest.mark.parametrize("straggles", [False, True])
def test_context_that_leaks_through_a_callback(client, account, straggles):
    async def main():
        loop = asyncio.get_running_loop()
        arrival, requests = loop.create_future(), asyncio.Queue()
        resume = asyncio.Event()
        async with alchemy_session(account.url) as (db, begin, execute):

            async def request():
                async with begin():
                    await execute(account.set(90))

            async def straggler():
                await resume.wait()
                with pytest.raises(FenceError, match="outlived"):
                    await asyncio.create_task(request())

            async with client.lock(account.name) as lock, begin():
                await lock.fence(db)
                tasks = [asyncio.create_task(straggler())] if straggles else []
                arrival.add_done_callback(
                    lambda _: requests.put_nowait(loop.create_task(request()))
                )
            arrival.set_result(None)
            await (await requests.get())
            resume.set()
            await asyncio.gather(*tasks)

    asyncio.run(main())
    assert account.balance == 90


@pytest.mark.parametrize("kind", [stacks.Psycopg])
def test_thread_whose_task_is_gone(client, account, stack):
    async def main():
        async with client.lock(account.name) as lock:
            with stack.transaction():
                fencelock.fence(stack.handle, lock)
                context = contextvars.copy_context()
                threads.submit(context.run, stack.execute, "SELECT 2").result()
        with pytest.raises(FenceError, match="outlived"):
            threads.submit(context.run, stack.execute, account.set(1)).result()

    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        asyncio.run(main())


@pytest.mark.parametrize("kind", [stacks.Psycopg, *FRAMEWORKS])
def test_fence_of_another_lock(client, account, stack):
    with client.lock(account.name) as outer:
        with stack.transaction():
            stack.fence(outer)
        with client.lock(account.name + "/ledger") as inner:
            with pytest.raises(FenceError, match="Pass both"), stack.transaction():
                stack.fence(inner)
                stack.execute(account.set(1))
            with stack.transaction():
                stack.fence(outer, inner)
                stack.execute(account.set("balance - 10"))
    assert account.balance == 90


@pytest.mark.parametrize("kind", [stacks.AlchemySession])
def test_acquired_locks_are_fenced_separately(client, account, stack):
    def withdraw(lock):
        with stack.transaction():
            stack.fence(lock)
            stack.execute(account.set("balance - 10"))

    first, second = (client.acquire(f"{account.name}/{shard}") for shard in "ab")
    for lock in first, second, first:
        withdraw(lock)
    rig.break_lock(first.name)
    with client.lock(account.name) as lock:
        withdraw(lock)
    with pytest.raises(FenceError, match="is not fenced"), stack.transaction():
        stack.execute(account.set(1))
    assert account.balance == 60


@pytest.mark.parametrize("database", ["mysql"])
@pytest.mark.parametrize("kind", stacks.BY_DATABASE["mysql"])
def test_implicit_commit(client, account, stack):
    with client.lock(account.name) as lock:
        with pytest.raises(KeyError), stack.transaction():
            stack.fence(lock)
            stack.execute("CREATE TEMPORARY TABLE scratch (note text)")
            stack.execute(
                "# it's a note\nINSERT INTO scratch VALUES ('a\\'; DROP it');"
            )
            stack.execute("SET STATEMENT max_statement_time = 60 FOR " + account.set(1))
            for sql in (
                "BEGIN",
                "DROP TABLE IF EXISTS absent",
                "# tidy up\nDROP TABLE IF EXISTS absent",
                "/*!40000 DROP TABLE IF EXISTS absent */",
                "SET STATEMENT max_statement_time = 60 FOR DROP TABLE IF EXISTS absent",
                "SET @a = 1, autocommit = 1",
                "EXECUTE IMMEDIATE 'COMMIT'",
                "SELECT 2; COMMIT",
            ):
                with pytest.raises(FenceError, match="might commit"):
                    stack.execute(sql)
            raise KeyError
        with pytest.raises(FenceError, match="is not fenced"), stack.transaction():
            stack.execute("SET STATEMENT max_statement_time = 60 FOR " + account.set(1))
    assert account.balance == 100


@pytest.mark.parametrize("kind", [stacks.Django])
def test_commit_hook_that_writes(client, account, stack):
    def hook():
        stack.execute(account.set("balance - 10"))

    with pytest.raises(FenceError, match="committed stays.*on_commit"):
        with client.lock(account.name) as lock, stack.transaction():
            stack.fence(lock)
            stack.handle.on_commit(fencelock.unfenced()(hook))
            stack.handle.on_commit(hook)
    assert account.balance == 90


def test_write_that_waits_behind_the_rollback(client, account):
    async def main():
        async with psycopg_connection(account.url) as (db, begin, execute):

            async def branch():
                await execute("SELECT pg_sleep(0.05)")
                await execute(account.set(1))

            async with client.lock(account.name) as lock:
                with pytest.raises(KeyError):
                    async with begin():
                        await lock.fence(db)
                        task = asyncio.create_task(branch())
                        await asyncio.sleep(0)
                        raise KeyError
                with pytest.raises(FenceError, match="is not fenced"):
                    await task

    asyncio.run(main())
    assert account.balance == 100


@pytest.mark.parametrize("kind", FRAMEWORKS)
def test_other_connection(client, account, stack, open_stack, kind):
    def in_thread(sql):
        def run():
            with contextlib.closing(kind(account.url, False)) as second:
                with second.transaction():
                    second.execute(sql)

        asyncio.run(asyncio.to_thread(run))

    with client.lock(account.name) as lock, stack.transaction():
        stack.fence(lock)
        for sql in account.set(1), "SELECT pay()", "BEGIN; " + account.set(1):
            with pytest.raises(FenceError, match=r"fencelock\.unfenced"):
                in_thread(sql)
        with fencelock.unfenced():
            in_thread(account.set(90))
    assert account.balance == 90


@pytest.mark.parametrize("database", ["mysql"])
@pytest.mark.parametrize("kind", [stacks.DBAPI, stacks.Mysqlclient])
def test_mysql_transaction_of_another_thread(client, account, stack, threads):
    with pytest.raises(FenceError), client.lock(account.name) as lock:
        threads.submit(stack.fence, lock).result(rig.TIMEOUT)
        stack.execute(account.set(1))
    with pytest.raises(FenceError, match="will not commit"), stack.transaction():
        pass
    with stack.transaction():
        stack.execute(account.set("balance - 10"))
    assert account.balance == 90


@pytest.mark.parametrize("kind", [stacks.Psycopg])
def test_release_inside_a_later_savepoint(client, account, stack):
    lock = client.acquire(account.name)
    with stack.handle.transaction():
        stack.fence(lock)
        stack.execute(account.set(1))
        with pytest.raises(FenceError), stack.handle.transaction():
            lock.release()
    assert account.balance == 100


@pytest.mark.parametrize("kind", [stacks.Django])
def test_own_error_does_not_hide_the_abort(client, account, stack):
    with stack.transaction(), pytest.raises(FenceError) as refusal:
        with client.lock(account.name) as lock:
            stack.fence(lock)
            raise KeyError
    assert isinstance(refusal.value.__cause__, KeyError)


@pytest.mark.parametrize("kind", [stacks.Django])
def test_djangos_test_case_survives(client, account, stack):
    with stack.transaction():  # that of the class
        with stack.transaction():  # that of a test
            with pytest.raises(FenceError, match="TransactionTestCase"):
                with client.lock(account.name) as lock, stack.transaction():
                    stack.fence(lock)
                    stack.execute(account.set(1))
        stack.execute(account.set("balance - 10"))
    assert account.balance == 90


class TestRolledBackWork:
    @seen_stacks
    def test_once(self, client, account, stack):
        def job(lock, attempts):
            for fails in attempts:
                with contextlib.suppress(KeyError), stack.transaction():
                    stack.fence(lock)
                    stack.execute(account.set(90))
                    if fails:
                        raise KeyError
            with contextlib.suppress(KeyError), stack.transaction():
                stack.fence(lock)  # a read may end in a rollback
                raise KeyError

        with pytest.raises(FenceError, match="rolled back"):
            client.once(account.name, lambda lock: job(lock, [True]), tick=TICK)
        run = client.once(
            account.name, lambda lock: job(lock, [False, True]), tick=TICK
        )
        assert not run.skipped and account.balance == 90

    @pytest.mark.parametrize("kind", stacks.BY_DATABASE["postgresql"][1:])
    @pytest.mark.parametrize("savepoint", [False, True])
    def test_error_that_is_swallowed(self, client, account, stack, savepoint):
        with pytest.raises(LostError) as lost, client.lock(account.name) as lock:
            with stack.transaction():
                stack.fence(lock)
                stack.execute(account.set(90))
                stack.execute("SAVEPOINT mine")
                with contextlib.suppress(Exception):
                    stack.execute(f"INSERT INTO accounts VALUES ({account.id}, 0)")
                if savepoint:
                    stack.execute("ROLLBACK TO SAVEPOINT mine")
            rig.break_lock(account.name)
        assert account.balance == (90 if savepoint else 100)
        assert lost.value.completed == savepoint

    @seen_stacks
    def test_second_lock_in_the_job(self, client, account, stack):
        def job(lock):
            with client.lock(account.name + "/second") as second, stack.transaction():
                stack.fence(lock)
                stack.execute(account.set(90))
                stack.fence(second)

        assert client.once(account.name, job, tick=TICK).outcome == "succeeded"

    @pytest.mark.parametrize("kind", [stacks.Psycopg, *FRAMEWORKS])
    def test_job_that_fences_only_another_lock(self, client, account, stack):
        def job(fails):
            with client.lock(account.name + "/row") as inner:
                with contextlib.suppress(KeyError), stack.transaction():
                    stack.fence(inner)
                    stack.execute(account.set("balance - 10"))
                    if fails:
                        raise KeyError

        with pytest.raises(FenceError, match="rolled back"):
            client.once(account.name, lambda _: job(fails=True), tick=TICK)
        client.once(account.name, lambda _: job(fails=False), tick=TICK)
        assert account.balance == 90

    @pytest.mark.parametrize("kind", [stacks.AlchemySession])
    def test_job_that_only_reads(self, client, account, stack):
        def run(name, *statements):
            def job(lock):
                stack.fence(lock)
                for sql in statements:
                    stack.execute(sql)
                stack.handle.rollback()

            client.once(f"{account.name}/{name}", job, tick=TICK)

        run(
            "reads",
            "WITH a AS (SELECT 'x' AS action) SELECT 1 FROM a WHERE action <> 'delete'",
            "WITH a AS (SELECT * FROM accounts FOR UPDATE) SELECT * FROM a",
            "LOCK TABLE accounts IN ACCESS SHARE MODE",
            "DECLARE report CURSOR FOR SELECT * FROM accounts",
            "FETCH ALL FROM report",
        )
        for sql in (
            f"WITH a AS (SELECT 'x!') {account.set(1)} AND 'a' = 'a'",
            f"WITH a AS ({account.set(1)} RETURNING id) SELECT * FROM a FOR UPDATE",
            "DO 'BEGIN END'",
        ):
            with pytest.raises(FenceError, match="Commit .* even if it only reads"):
                run("writes", sql)

    @pytest.mark.parametrize("kind", FRAMEWORKS)
    def test_inner_lock_that_is_lost_in_a_transaction(self, client, account, stack):
        with client.lock(account.name) as lock:
            with pytest.raises(LostError) as lost, stack.transaction():
                stack.fence(lock)
                stack.execute(account.set(90))
                with client.lock(account.name + "/inner") as inner:
                    rig.break_lock(inner.name)
        assert not lost.value.completed and account.balance == 100

    def test_inner_lock_whose_loss_ends_the_outer_block(self, client, name):
        with pytest.raises(LostError) as lost, client.lock(name):
            with pytest.raises(LostError) as inner, client.lock(name + "/inner"):
                rig.break_lock(name + "/inner")
            assert inner.value.completed
            raise inner.value
        assert not lost.value.completed

    def test_finished_job_whose_lock_is_lost(self, client, name):
        def job(lock):
            rig.break_lock(name)
            assert lock.lost.wait(rig.TIMEOUT)

        with pytest.raises(LostError) as lost:
            client.once(name, job, tick=TICK, ttl=3)
        assert lost.value.completed


class TestSequencer:
    @pytest.mark.parametrize("kind", [stacks.AlchemySession])
    def test_needs_a_block(self, account, stack):
        sequencer = Sequencer(account.name, 1)
        with sequencer, stack.transaction():
            stack.fence(sequencer)
        with pytest.raises(FenceError, match="with sequencer"):
            stack.fence(sequencer)

    @pytest.mark.parametrize("kind", [stacks.Psycopg, *FRAMEWORKS])
    def test_transaction_that_outlives_it(self, account, stack):
        with contextlib.suppress(sqlalchemy.exc.SQLAlchemyError), stack.transaction():
            with pytest.raises(FenceError, match="will not commit"):
                with Sequencer(account.name, 1) as sequencer:
                    stack.fence(sequencer)
                    stack.execute(account.set(1))
        assert account.balance == 100

    def test_asynchronous(self, account):
        async def main():
            async with asyncpg_connection(account.url) as (db, begin, execute):
                async with begin(), Sequencer(account.name, 1) as sequencer:
                    await fencelock.fence_async(db, sequencer)
                    await execute(account.set(1))

        with pytest.raises(FenceError, match="will not commit"):
            asyncio.run(main())
        assert account.balance == 100


def test_accidental_names(client):
    for name in f"users/{None}", f"users/{object()}/cart", f"user:{None}:cart":
        with pytest.raises(ValueError, match="None or a memory address"):
            client.lock(name)
    client.lock("users/Nonesuch/0x1f")


def test_one_name_for_one_instant(client, name):
    @client.lock(name + "/{moment}")
    def locked(moment):
        return fencelock.current_lock().name

    elsewhere = datetime.timezone(datetime.timedelta(hours=2))
    assert locked(TICK) == locked(TICK.astimezone(elsewhere))
