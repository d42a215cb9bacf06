"""Which tasks and threads a call waits for. test_outcomes.py has the main cases."""

import asyncio
import contextlib
import contextvars
import dataclasses
import functools
import importlib
import logging
import os
import py_compile
import shutil
import sqlite3
import subprocess
import sys
import threading
import types

import asyncpg
import fastapi
import httpx
import pytest
import rig
import sqlalchemy.ext.asyncio
import stacks

from fencelock import FenceError, _reach
from fencelock._reach import Caution


@pytest.fixture(autouse=True)
def long_wait(monkeypatch):
    monkeypatch.setattr("fencelock._transaction.STRAGGLER_WAIT", rig.TIMEOUT)


@pytest.fixture
def no_wait(long_wait, monkeypatch):
    monkeypatch.setattr("fencelock._transaction.STRAGGLER_WAIT", 0)


async def decline():
    raise KeyError


async def pause():
    """Outlast the block's own steps, as a request to another service would."""
    await asyncio.sleep(0.02)


@pytest.mark.parametrize("kind", stacks.ASYNCHRONOUS)
def test_sibling_in_gather_shares_the_rollback(account, stack):
    charged = []

    async def charge():
        await pause()
        await stack.send(account.set("balance - 10"))
        charged.append(True)

    async def fee():  # the sibling's own task counts too
        await pause()
        tasks.append(asyncio.create_task(charge()))

    async def main():
        with pytest.raises(KeyError):
            async with account.holder(1).transaction(stack.handle):
                await asyncio.gather(decline(), fee())
        assert charged

        async with account.holder(2).transaction(stack.handle):
            await asyncio.wait(tasks)

    tasks = []
    stack.run(main())
    assert account.balance == 100


def by_key(db):
    service, key = Service({"main": db}), "MAIN"
    return lambda: service.db[key.lower()]


def by_name(db):
    service, name = Service(db), "DB"
    return lambda: getattr(service, name.lower())


def by_import(db):
    def find():
        import virtual

        return virtual.current

    sys.modules["virtual"].current = db
    return find


def by_context(db):
    CURRENT.set(db)
    return lambda: CURRENT.get()


def far_away(db):
    rows = [[db], *([] for _ in range(20 * _reach.MAX_OBJECTS))]
    return lambda: rows[0][0]


def in_a_future(db):
    future = asyncio.Future()
    future.set_result(db)
    return future.result


def in_another_package(db):
    request = fastapi.Request({"type": "http", "state": {"dbs": {"MAIN": db}}})
    return lambda: request.state.dbs["main".upper()]


async def gathered(work):
    await asyncio.gather(decline(), work)


async def beside_a_future(work):
    declined = asyncio.Future()
    declined.set_exception(KeyError())
    await asyncio.gather(declined, work)


async def awaited_in_turn(work):
    for task in [asyncio.create_task(decline()), asyncio.create_task(work)]:
        await task


async def translated(work):
    try:
        await awaited_in_turn(work)
    except KeyError:
        raise KeyError("declined") from None


async def without_the_factory(work):
    await gathered(asyncio.Task(work))


async def forgotten(work):
    asyncio.create_task(work)  # noqa: RUF006
    raise KeyError


async def with_another_factory(work):
    asyncio.get_running_loop().set_task_factory(None)
    await forgotten(work)


@pytest.mark.parametrize(
    "start, hide",
    [
        *((forgotten, hide) for hide in (by_key, by_name, by_import, by_context)),
        *((gathered, hide) for hide in (by_context, in_a_future, in_another_package)),
        (forgotten, far_away),
        (beside_a_future, in_another_package),
        (awaited_in_turn, in_another_package),
        (translated, in_another_package),
        (without_the_factory, by_key),
        (with_another_factory, by_key),
    ],
)
@pytest.mark.parametrize("kind", [stacks.Asyncpg])
def test_failed_block_with_a_hidden_connection(
    account, stack, start, hide, monkeypatch
):
    monkeypatch.setattr("virtual.current", None, raising=False)
    charged = asyncio.Event()

    async def charge(find, sql):
        await pause()
        await find().execute(sql)  # without a fenced transaction, this fails
        charged.set()

    async def main():
        with pytest.raises(KeyError):
            async with account.holder(1).transaction(stack.handle) as db:
                try:
                    await start(charge(hide(db), account.set(90)))
                finally:
                    CURRENT.set(None)
        assert charged.is_set()

    stack.run(main())
    assert account.balance == 100


class Repository:
    def __init__(self, db):
        self.db = db

    async def add(self, sql):
        await self.db.execute(sql)


@dataclasses.dataclass
class Orders:
    db: object
    pool: object

    async def audit(self, sql):
        async with self.pool.acquire() as other:
            await Repository(other).add(sql)

    async def notify(self, url):
        await pause()
        await self.pool.release(await self.pool.acquire())
        if url:
            async with httpx.AsyncClient() as http:
                await http.post(url)


@pytest.mark.parametrize("fails", [False, True])
def test_service_with_tasks_that_leave_its_connection_alone(account, no_wait, fails):
    async def main():
        async with asyncpg.create_pool(account.url, min_size=1, max_size=1) as pool:
            async with pool.acquire() as db:
                orders = Orders(db, pool)
                CURRENT.set(db)
                with contextlib.suppress(KeyError):
                    async with account.holder(1).transaction(db):
                        audit = asyncio.create_task(orders.audit(account.note))
                        notice = asyncio.create_task(orders.notify(None))
                        if fails:
                            raise KeyError
                assert await db.fetchval("SELECT 1")
            await audit
            await notice

    asyncio.run(main())
    assert account.notes() == 1


@pytest.mark.parametrize("kind", [stacks.Asyncpg])
def test_sibling_that_cannot_have_the_connection(account, stack, no_wait):
    async def main():
        with pytest.raises(KeyError):
            async with account.holder(1).transaction(stack.handle):
                await gathered(pause())

    stack.run(main())
    assert not stack.handle.is_closed()


@pytest.mark.parametrize("kind", [stacks.Asyncpg])
def test_many_tasks_share_a_search(account, stack, monkeypatch):
    visits = []
    visit = _reach.Search._visit
    monkeypatch.setattr(
        _reach.Search, "_visit", lambda *given: visits.append(1) or visit(*given)
    )

    async def notify():
        await asyncio.Event().wait()
        await httpx.AsyncClient().post(SETTINGS.address)

    async def main():
        async with account.holder(1).transaction(stack.handle):
            tasks.extend(asyncio.create_task(notify()) for _ in range(200))

    tasks = []
    stack.run(main())
    assert 200 < len(visits) < 5 * _reach.MAX_OBJECTS


def test_shared_search_reads_each_context():
    async def work():
        return CURRENT.get()

    async def main():
        search = _reach.Search([DB], __name__, Caution.LOW)
        for db in None, DB:
            CURRENT.set(db)
            assert search.from_task(asyncio.create_task(work())) == (db is DB)

    asyncio.run(main())


@pytest.mark.parametrize("kind", [stacks.Asyncpg])
def test_straggler_shares_the_commit(account, stack):
    async def charge():
        await pause()
        await stack.send(account.set(90))

    async def main():
        async with account.holder(1).transaction(stack.handle):
            task = asyncio.create_task(charge())
        assert task.done()

    stack.run(main())
    assert account.balance == 90


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("kind", [stacks.Asyncpg])
def test_closing_names_the_cure(account, stack, no_wait, caplog, fails):
    async def audit(db):
        await asyncio.Event().wait()

    async def main():
        async with account.holder(1).transaction(stack.handle) as db:
            tasks.append(asyncio.create_task(audit(db)))
            if fails:
                raise KeyError

    tasks = []
    with pytest.raises(KeyError if fails else FenceError) as raised:
        stack.run(main())

    assert "left audit() running" in (caplog.text if fails else str(raised.value))
    assert stack.handle.is_closed() and not tasks[0].done()


@pytest.mark.parametrize("kind", [stacks.AsyncAlchemySession])
def test_task_with_an_object_of_the_session(account, stack):
    session = stack.handle
    notified = asyncio.Event()

    async def charge(row):
        await pause()
        row.balance = 0

    async def notify(row):
        await notified.wait()

    async def main():
        with pytest.raises(KeyError):
            async with account.holder(1).transaction(session):
                row = await session.get(stacks.Account, account.id)
                charging = asyncio.create_task(charge(row))
                await asyncio.gather(decline(), charging)

        async with account.holder(2).transaction(session):
            await charging
            notifying = asyncio.create_task(notify(row))
        notified.set()
        await notifying

    stack.run(main())
    assert account.balance == 100


@pytest.mark.parametrize("shared", [False, True])
def test_scoped_session(account, no_wait, shared):
    maker = sqlalchemy.ext.asyncio.async_sessionmaker(stacks.async_engine(account.url))
    scope = (lambda: "request") if shared else asyncio.current_task
    scoped = sqlalchemy.ext.asyncio.async_scoped_session(maker, scope)

    async def work():
        await asyncio.Event().wait()
        await scoped.commit()

    async def main():
        async with account.holder(1).transaction(scoped):
            tasks.append(asyncio.create_task(work()))

    tasks = []
    with pytest.raises(FenceError) if shared else contextlib.nullcontext():
        asyncio.run(main())


def test_task_that_waits_for_the_same_pool(account, no_wait):
    async def note(pool):
        async with pool.acquire() as db:
            await db.execute(account.note)

    async def main():
        async with asyncpg.create_pool(account.url, min_size=1, max_size=1) as pool:
            async with pool.acquire() as db, account.holder(1).transaction(db):
                task = asyncio.create_task(note(pool))
                await db.execute(account.set(90))
            await task

    asyncio.run(main())
    assert (account.balance, account.notes()) == (90, 1)


@pytest.mark.parametrize("kind", [stacks.Asyncpg])
def test_other_tasks_are_not_examined(account, stack, no_wait, monkeypatch):
    created = []

    def own_factory(loop, coroutine, **options):
        created.append(coroutine.__name__)
        return asyncio.Task(coroutine, loop=loop, **options)

    async def next_user(db):
        await asyncio.Event().wait()

    async def server():
        tasks.append(asyncio.create_task(next_user(stack.handle)))

    async def main():
        loop = asyncio.get_running_loop()
        loop.set_task_factory(own_factory)
        outside = contextvars.copy_context()

        with monkeypatch.context() as patch:
            patch.delattr("asyncio.all_tasks")
            async with account.holder(1).transaction(stack.handle):
                await outside.run(asyncio.create_task, server())
        assert loop.get_task_factory() is own_factory

    tasks = []
    stack.run(main())
    assert "next_user" in created


@pytest.mark.parametrize("kind", [stacks.Psycopg, stacks.Plain])
def test_sibling_in_a_pool_of_threads(account, stack, threads):
    begun, charged = threading.Event(), threading.Event()

    def step(fails):
        if fails:
            begun.wait(rig.TIMEOUT)
            raise KeyError
        begun.set()
        stack.execute("SELECT pg_sleep(0.05)")
        stack.execute(account.set(90))
        charged.set()

    with pytest.raises(KeyError), stack.transaction(account.holder(1)):
        list(threads.map(step, [True, False]))
    assert charged.is_set()

    with stack.transaction(account.holder(2)):
        assert account.balance == 100


@pytest.mark.parametrize("kind", [stacks.Psycopg])
def test_threads_that_take_turns_on_one_connection(account, stack, no_wait, threads):
    turn = threading.Lock()
    waiting = threading.Semaphore(0)

    def withdraw():
        waiting.release()
        with turn, stack.transaction(account.holder(1)):
            stack.execute(account.set("balance - 10"))

    def request():
        withdraw()

    def serve():
        peers.append(threads.submit(request))

    def work():
        with turn:
            peers.append(threads.submit(withdraw))
            waiting.acquire()
            with stack.transaction(account.holder(1)):
                threads.submit(serve).result()  # as a server would, at any time
                waiting.acquire()

    peers = []
    work()
    for peer in peers:
        peer.result(rig.TIMEOUT)
    assert account.balance == 80


DB = sqlite3.connect(":memory:")
CURRENT = contextvars.ContextVar("CURRENT", default=DB)
SETTINGS = types.ModuleType("settings")
SETTINGS.db = DB
SETTINGS.address = "ann@example.com"


@dataclasses.dataclass
class Service:
    db: object

    def charge(self):
        self.write()

    def write(self):
        self.db.execute("")

    def notify(self):
        logging.getLogger().info("charged")

    @classmethod
    def shared(cls):
        return DB


def request():
    return fastapi.Request({"type": "http", "state": {"db": DB}, "route": with_global})


class Registry(frozendict):
    pass


def with_global():
    DB.execute("")


def reaches(use, argument, caution=Caution.LOW):
    async def work(use, argument):
        await asyncio.Event().wait()
        use(argument)

    async def main():
        task = asyncio.create_task(work(use, argument))
        before = _reach.Search([DB], __name__, caution).from_task(task)
        await asyncio.sleep(0)
        assert _reach.Search([DB], __name__, caution).from_task(task) == before
        return before

    return asyncio.run(main())


@pytest.mark.parametrize(
    "use, argument",
    [
        (print, DB),
        (print, DB.cursor()),
        (print, {"db": [DB]}),
        (print, Registry(db=DB)),
        (functools.partial(DB.execute), None),
        (lambda _: with_global(), None),
        (lambda _: SETTINGS.db, None),
        (lambda _: CURRENT.get(), None),
        (lambda _: Service.shared(), None),
        (lambda service: service.charge(), Service(DB)),
        (lambda state: state.db, types.SimpleNamespace(db=DB)),
        (lambda request: request.state.db, request()),
        (lambda service: service.db["main"], Service({"main": DB})),
    ],
)
def test_within_reach(use, argument):
    assert reaches(use, argument)


@pytest.mark.parametrize(
    "use, argument",
    [
        (print, sqlite3.connect(":memory:").cursor()),
        (lambda _: SETTINGS.address, None),
        (lambda service: service.notify(), Service(DB)),
        (lambda service: service.charge(), Service(None)),
        (lambda request: request.state.user, request()),
        (lambda _: httpx.post, types.SimpleNamespace(request=DB, close=DB, url=DB)),
        (print, [[] for _ in range(10 * _reach.MAX_OBJECTS)]),
    ],
)
def test_out_of_reach(use, argument):
    assert not reaches(use, argument)


def importer(style, statement, expression="None"):
    """Return a function of the module shop.views, whose import has not run yet."""
    source = {
        "lazy": f"lazy {statement}\ndef use(_): return {expression}",
        "local": f"def use(_):\n {statement}\n return {expression}",
        "inner": f"def use(_):\n def inner():\n  {statement}\n  return {expression}",
    }
    variables = {"__name__": "shop.views", "__package__": "shop"}
    exec(source[style], variables)
    return variables["use"]


@pytest.mark.parametrize("style", ["lazy", "local", "inner"])
@pytest.mark.parametrize(
    "statement, expression",
    [
        ("from shop.storage import main as handle", "handle"),
        ("from .storage import main as handle", "handle"),
        ("from shop import storage as module", "module.main"),
        ("from . import storage as module", "module.main"),
        ("import shop.storage as module", "module.main"),
        ("import shop.storage", "shop.storage.main"),
    ],
)
def test_import(monkeypatch, style, statement, expression):
    use = importer(style, statement, expression)

    def wants_caution():
        return not reaches(use, None) and reaches(use, None, Caution.MEDIUM)

    assert wants_caution()
    shop, storage = types.ModuleType("shop"), types.ModuleType("shop.storage")
    monkeypatch.setitem(sys.modules, "shop", shop)
    assert wants_caution()

    shop.storage = storage
    monkeypatch.setitem(sys.modules, "shop.storage", storage)
    for db in None, DB:
        storage.main = db
        for caution in Caution.LOW, Caution.MEDIUM:
            assert reaches(use, None, caution) == (db is DB)


@pytest.mark.parametrize("style", ["lazy", "local"])
def test_import_runs_no_hook(monkeypatch, style):
    asked = []
    hook = types.SimpleNamespace(find_spec=lambda name, *_: asked.append(name))
    monkeypatch.setattr(sys, "meta_path", [hook, *sys.meta_path])

    for module, doubted in ("turtle", False), ("mailer", True):
        use = importer(style, f"from {module} import send", "send")
        assert reaches(use, None, Caution.MEDIUM) == doubted
    assert not {"turtle", "mailer"} & set(asked)


@pytest.mark.parametrize("form", ["source", "zip", "compiled"])
@pytest.mark.parametrize("style", ["lazy", "local"])
def test_own_module_with_a_standard_name(monkeypatch, tmp_path, style, form):
    folder = tmp_path / "program"
    folder.mkdir()
    source = folder / "sched.py"
    source.write_text("db = None\ndef save(): db.execute('')")
    if form == "zip":
        folder = shutil.make_archive(folder, "zip", folder)
    elif form == "compiled":
        py_compile.compile(source, source.with_suffix(".pyc"))
        source.unlink()
    monkeypatch.setitem(sys.modules, "sched", None)  # restores it afterwards
    del sys.modules["sched"]
    use = importer(style, "import sched", "sched.save()")

    monkeypatch.setattr(sys, "path", [tmp_path, *sys.path, str(folder)])
    assert not reaches(use, None, Caution.MEDIUM)
    sys.path.insert(0, str(folder))
    assert reaches(use, None, Caution.MEDIUM)

    own = importlib.import_module("sched")
    for own.db in None, DB:
        for caution in Caution.LOW, Caution.MEDIUM:
            assert reaches(use, None, caution) == (own.db is DB)


@pytest.mark.parametrize("call", ["__import__(_)", "importlib.import_module(_)"])
def test_computed_import(call):
    use = importer("local", "import importlib", call)
    assert not reaches(use, "shop")
    assert reaches(use, "shop", Caution.MEDIUM)


def test_installed_program_that_runs_as_main(tmp_path):
    package = tmp_path / "site-packages/shop"
    package.mkdir(parents=True)
    (package / "storage.py").write_text("db = []\ndef save(): db.append(1)")
    (package / "__main__.py").write_text("""
import asyncio
from fencelock._stragglers import Stragglers
from . import storage

async def later():
    storage.save()

async def main():
    stragglers = Stragglers()
    asyncio.create_task(later())
    print(stragglers.find([storage.db]))

asyncio.run(main())
""")

    path = os.pathsep.join([str(package.parent), *sys.path])
    env = os.environ | {"PYTHONPATH": path}
    output = subprocess.check_output([sys.executable, "-m", "shop"], env=env, text=True)
    assert output == "later\n"
