"""The examples and the code blocks of docs/python.md and README.md run as they are."""

import asyncio
import contextlib
import datetime
import functools
import itertools
import os
import pathlib
import re
import subprocess
import sys
import types

import alembic.autogenerate
import alembic.migration
import alembic.operations
import apscheduler.events
import asyncpg
import django.db
import django.db.migrations.state
import django.test
import django.urls
import fastapi.testclient
import flask
import flask_sqlalchemy
import psycopg
import psycopg2
import pytest
import rig
import sqlalchemy.orm
import stacks

import fencelock

GUIDE = (rig.PACKAGE / "../../docs/python.md").read_text()
EXAMPLES = rig.PACKAGE / "examples"
# A fenced block in any language, or the first line of an indented one.
BLOCK = re.compile(r"^ *```\w*\n(.*?)^ *```|(?<=\n\n) {4}", re.MULTILINE | re.DOTALL)


@pytest.fixture(autouse=True)
def long_ttl(monkeypatch):
    for function in fencelock.lock, fencelock.semaphore:
        with_ttl = functools.partial(function, ttl=60)
        monkeypatch.setattr(fencelock, function.__name__, with_ttl)


def source(recipe):
    """Return an example file, or the first block under a heading of the guide."""
    if recipe.endswith(".py"):
        return (EXAMPLES / recipe).read_text()
    return BLOCK.search(GUIDE, GUIDE.index(f"# {recipe}")).group(1)


def load(recipe):
    module = types.ModuleType("bank.recipe")
    module.__package__ = "bank"
    exec(source(recipe), vars(module))
    return module


def provide_models(**names):
    package = types.SimpleNamespace(__path__=[], **names)
    sys.modules["bank"] = sys.modules["bank.models"] = package


@contextlib.contextmanager
def django_view(account, outcomes=False, **settings):
    provide_models(Account=stacks.DjangoAccount)
    recipe = load("django_outcomes.py") if outcomes else load("Django")
    urls = types.ModuleType("urls")
    urls.urlpatterns = [django.urls.path("<int:account_id>", recipe.withdraw)]
    connection = stacks.django_database(account.url, "default", **settings)
    with django.test.override_settings(ROOT_URLCONF=urls), contextlib.closing(
        connection
    ):
        yield lambda: django.test.Client().post(f"/{account.id}", {"amount": 10})


def django_view_with_atomic_requests(account):
    return django_view(account, ATOMIC_REQUESTS=True)


@contextlib.contextmanager
def django_view_with_a_replica(account):
    class Router:
        def db_for_read(self, model, **hints):
            return replica.handle.alias

    replica = stacks.Django("sqlite:///:memory:", False)  # it has nothing yet
    with contextlib.closing(replica), django_view(account) as withdraw:
        with django.test.override_settings(DATABASE_ROUTERS=[Router()]):
            yield withdraw


@contextlib.contextmanager
def fastapi_endpoint(account):
    provide_models(Account=stacks.Account, Session=sessions(account))
    browser = fastapi.testclient.TestClient(load("FastAPI").app)
    yield lambda: browser.post(f"/accounts/{account.id}/withdraw?amount=10")


@contextlib.contextmanager
def flask_view(account):
    app = flask.Flask(__name__)
    app.config.update(SQLALCHEMY_DATABASE_URI=account.url, TESTING=True)
    db = flask_sqlalchemy.SQLAlchemy(app)

    @app.before_request
    def log_in():  # a read that begins a transaction
        db.session.get(stacks.Account, account.id)

    provide_models(Account=stacks.Account, db=db)
    app.register_blueprint(load("Flask").accounts)
    path = f"/accounts/{account.id}/withdraw"
    yield lambda: app.test_client().post(path, data={"amount": 10})
    with app.app_context():
        db.engine.dispose()


@contextlib.contextmanager
def asyncio_worker(account):
    async def main():
        options = {"min_size": 0, "statement_cache_size": 0}
        async with asyncpg.create_pool(account.url, **options) as pool:
            await load("With asyncio").withdraw(pool, account.id, 10)

    yield lambda: asyncio.run(main())


def sessions(account):
    engine = sqlalchemy.create_engine(account.url, poolclass=sqlalchemy.pool.NullPool)
    return sqlalchemy.orm.sessionmaker(engine)


@contextlib.contextmanager
def transfer(account):
    target = type(account)(account.url)
    function = load("transfer.py").transfer
    yield lambda: function(sessions(account), stacks.Account, account.id, target.id, 10)


@contextlib.contextmanager
def celery_function(account):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DATABASE_URL", account.url)
        recipe = load("celery_task.py")
    yield lambda: recipe.withdraw.apply(
        [account.id, 10], retries=3, throw=True
    )  # the last try
    recipe.engine.dispose()


@contextlib.contextmanager
def plain_connection(account, connect=psycopg2.connect):
    with contextlib.closing(connect(account.url)) as connection:
        yield lambda: load("plain_connection.py").withdraw(connection, account.id, 10)


def plain_connection_of_psycopg_3(account):
    return plain_connection(account, psycopg.connect)


VIEWS = [django_view_with_atomic_requests, fastapi_endpoint, flask_view]
PORTABLE = [*VIEWS, django_view, django_view_with_a_replica, transfer]
RECIPES = [
    *PORTABLE,
    plain_connection,
    plain_connection_of_psycopg_3,
    asyncio_worker,
    celery_function,
]


@contextlib.contextmanager
def stalled_holder(client, account):
    """A holder that has written and lost its lock must not commit after the block."""
    with contextlib.closing(stacks.connect(account.url)) as connection:
        with pytest.raises(fencelock.LostError), client.lock(account.name) as lock:
            fencelock.fence(
                connection, stacks.holder(lock.name, lock.token)
            )  # as if the block went on
            connection.cursor().execute(account.set(0))
            rig.break_lock(account.name)
        yield
        with pytest.raises(connection.Error):
            connection.commit()


@pytest.mark.parametrize("database", ["postgresql", "pgbouncer"])
@pytest.mark.parametrize("recipe", RECIPES)
def test_stalled_holder(client, account, recipe):
    with recipe(account) as withdraw, stalled_holder(client, account):
        withdraw()
    assert account.balance == 90


@pytest.mark.parametrize(
    "database, recipe",
    [
        *itertools.product(["postgresql", "pgbouncer"], RECIPES),
        *itertools.product(["mysql", "sqlite"], PORTABLE),
    ],
)
def test_late_write(other, account, recipe, monkeypatch):
    real = fencelock._fence._Fences.__init__

    def pause_before_the_fence(*arguments):
        monkeypatch.setattr("fencelock._fence._Fences.__init__", real)
        real(*arguments)
        account.overtake(other)

    monkeypatch.setattr("fencelock._fence._Fences.__init__", pause_before_the_fence)
    with recipe(account) as withdraw:
        with pytest.raises(fencelock.StaleError):
            withdraw()
        assert account.balance == 500
        withdraw()
    assert account.balance == 490


@pytest.mark.parametrize("database", ["postgresql", "mysql", "sqlite"])
@pytest.mark.parametrize("view", VIEWS)
def test_views_under_contention(account, view, threads):
    def request():
        try:
            return withdraw().status_code
        finally:
            django.db.connections.close_all()

    with view(account) as withdraw:
        futures = [threads.submit(request) for _ in range(4)]
        assert [future.result(rig.TIMEOUT) for future in futures] == [200] * 4
    assert account.balance == 60


@pytest.mark.parametrize("database", ["mysql"])
@pytest.mark.parametrize("atomic_requests", [False, True])
def test_view_after_an_eviction(client, account, atomic_requests):
    with django_view(
        account, outcomes=True, ATOMIC_REQUESTS=atomic_requests
    ) as withdraw:
        with stalled_holder(client, account):
            assert [withdraw().status_code for _ in range(2)] == [409, 200]
    assert account.balance == 90


@pytest.mark.parametrize("evicted, status, balance", [(0, 200, 90), (1, 500, 500)])
def test_view_that_loses_its_lock(
    other, account, monkeypatch, evicted, status, balance
):
    real = stacks.DjangoAccount.save

    def save(self):
        real(self)
        if evicted:
            account.overtake(other)
        else:
            rig.break_lock(account.name)

    monkeypatch.setattr(stacks.DjangoAccount, "save", save)
    with django_view(account, outcomes=True) as withdraw:
        assert withdraw().status_code == status
    assert account.balance == balance


@pytest.mark.parametrize("evicted, balance", [(False, 90), (True, 490)])
def test_celery_task_that_loses_its_lock(other, account, monkeypatch, evicted, balance):
    def lose(_):
        if evicted:
            account.overtake(other)
        else:
            rig.break_lock(account.name)

    monkeypatch.setenv("DATABASE_URL", account.url)
    recipe = load("celery_task.py")
    sqlalchemy.event.listen(recipe.engine, "commit", lose, once=True)
    assert recipe.withdraw.apply([account.id, 10]).successful()
    recipe.engine.dispose()
    assert account.balance == balance


def empty_database(dialect, folder, *options):
    """Return a new database's URL, and save the fence in folder, as the guide says."""
    statements = rig.command("sql", dialect, *options, "--output", "json")
    (folder / f"fence-{dialect}.json").write_text(statements)
    if dialect == "sqlite":
        return f"sqlite:///{folder}/empty.db"
    return rig.control(f"/databases/{dialect}")["url"]


def assert_fences(url, schema=None):
    with contextlib.closing(stacks.connect(url)) as connection:
        fencelock.fence(connection, stacks.holder("a", 2), schema=schema)
        connection.commit()
        with pytest.raises(fencelock.StaleError):
            fencelock.fence(connection, stacks.holder("a", 1), schema=schema)


@pytest.mark.parametrize("dialect", ["postgresql", "mysql", "sqlite"])
def test_django_migration(dialect, tmp_path):
    url = empty_database(dialect, tmp_path)
    recipe = load("A migration for Django")
    recipe.__file__ = tmp_path / "0002_fence.py"
    with contextlib.closing(stacks.django_database(url, "default")) as connection:
        for name in "0002_fence", "0003_upgrade":
            with connection.schema_editor() as editor:
                state = django.db.migrations.state.ProjectState()
                recipe.Migration(name, "bank").apply(state, editor)
    assert_fences(url)


@pytest.mark.parametrize(
    "dialect, schema",
    [("postgresql", None), ("postgresql", "public"), ("mysql", None), ("sqlite", None)],
)
def test_alembic_migration(dialect, schema, tmp_path):
    url = empty_database(dialect, tmp_path, *(["--schema", schema] if schema else []))
    stacks.query(url, "CREATE TABLE obsolete (id int)")
    recipe = load("A migration for Alembic")
    recipe.__file__ = tmp_path / "1a2b_fence.py"
    options = {
        "include_name": load("Keep Alembic from dropping").include_name,
        "include_schemas": dialect == "postgresql",
    }
    engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.pool.NullPool)
    with engine.begin() as connection:
        context = alembic.migration.MigrationContext.configure(connection, opts=options)
        with alembic.operations.Operations.context(context):
            recipe.upgrade()
        changes = alembic.autogenerate.compare_metadata(context, sqlalchemy.MetaData())
    assert [table.name for _, table in changes] == ["obsolete"]
    assert_fences(url, schema)


def test_fence_as_a_block(client, account):
    def withdraw(session):
        session.get(stacks.Account, account.id).balance -= 10

    def commit_and_withdraw(session):
        session.commit()
        withdraw(session)

    function = load("The fence ends").import_statement
    with client.lock(account.name) as lock:
        function(sessions(account), lock, withdraw)
        with pytest.raises(fencelock.UncertainError):
            function(sessions(account), lock, lambda session: session.commit())
        with pytest.raises(fencelock.FenceError):
            function(sessions(account), lock, commit_and_withdraw)
    assert account.balance == 90


def test_lock_that_is_named_after_the_user(account):
    with sessions(account)() as session:
        user = session.get(stacks.Account, account.id)  # a commit expires it
        provide_models(Account=stacks.Account, Session=None)
        recipe = {"__package__": "bank", "user": user}
        exec(
            source("FastAPI").replace('f"accounts/{account_id}', 'f"{user.id}'), recipe
        )
        assert recipe["withdraw"](account.id, 10, session) == {"balance": 90}


def test_unrelated_database(client, databases, account):
    binds = {stacks.Account: sqlalchemy.create_engine(databases["sqlite"])}
    with client.lock(account.name) as lock:
        with sessions(account)(binds=binds) as session, session.begin():
            lock.fence(session)
            entry = stacks.Account(id=account.id, balance=1)
            load("What the fence refuses").audit(session, entry)
    select = f"SELECT balance FROM accounts WHERE id = {account.id}"
    assert stacks.query(databases["sqlite"], select) == 1


def test_celery_worker(client, account, tmp_path, monkeypatch):
    (tmp_path / "tasks.py").write_text(source("celery_task.py"))
    monkeypatch.setenv("DATABASE_URL", account.url)
    monkeypatch.setenv("CELERY_BROKER_URL", os.environ["TEST_REDIS"])
    monkeypatch.setenv("PYTHONPATH", f"{rig.PACKAGE}:{tmp_path}")
    queue = f"queue-{account.id}"
    command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "-Q", queue]
    command += ["--concurrency=2", "--without-mingle", "--without-gossip"]
    with load("celery_task.py").app as app, subprocess.Popen(command) as worker:
        try:
            with stalled_holder(client, account):
                for _ in range(5):
                    app.send_task("tasks.withdraw", [account.id, 10], queue=queue)
                rig.eventually(lambda: account.balance == 50, 2 * rig.TIMEOUT)
        finally:
            worker.terminate()


def test_apscheduler(monkeypatch):
    moment = datetime.datetime.now(datetime.UTC)
    tokens, finished = [], []
    recipe = load("scheduler.py")
    frozen = types.SimpleNamespace(time=moment.timestamp)
    monkeypatch.setattr(
        "fencelock._ticks.time", frozen
    )  # or the hour could end meanwhile
    recipe.fencelock = types.SimpleNamespace(
        once=lambda name, job, every: fencelock.once(
            f"{name}/{os.getpid()}", job, every=every, ttl=60
        )
    )
    with contextlib.ExitStack() as running:
        for _ in range(3):
            scheduler = recipe.start_scheduler(lambda lock: tokens.append(lock.token))
            running.callback(scheduler.shutdown)
            scheduler.add_listener(
                finished.append, apscheduler.events.EVENT_JOB_EXECUTED
            )
            scheduler.get_jobs()[0].modify(next_run_time=moment)
        rig.eventually(lambda: len(finished) >= 3)
    assert len(tokens) == 1


def test_other_services(client, other, account):
    stacks.query(account.url, "CREATE TABLE requests (name text PRIMARY KEY)")
    withdraw = load("service.py").withdraw
    with psycopg.connect(account.url) as connection:
        with pytest.raises(fencelock.LostError), client.lock(account.name) as lock:
            first, late = lock.headers, lock.headers
            withdraw(connection, first, account.id, 10)
            with pytest.raises(psycopg.errors.UniqueViolation):
                withdraw(connection, first, account.id, 10)
            assert account.balance == 90
            account.overtake(other)
        with pytest.raises(fencelock.StaleError):
            withdraw(connection, late, account.id, 10)
    assert account.balance == 500


def test_records(client, name, capsys):
    readme = BLOCK.search((rig.PACKAGE / "README.md").read_text()).group(1)
    for program in source("Acquire a lock"), readme:
        exec(program.replace("accounts/42", name), {})
    with client.lock(name) as lock:
        assert lock.get("balance") == b"20"
    assert capsys.readouterr().out == "10\n"


def test_lock_without_a_block(name):
    recipe = load("Hold a lock without")
    recipe.fencelock = types.SimpleNamespace(
        acquire=lambda _: fencelock.acquire(name, ttl=60)
    )
    held = []
    recipe.lead(lambda lock: held.append(rig.claims(name)))
    assert held + [rig.claims(name)] == [(1, 0), (0, 0)]


def test_limit_on_silence():
    uploaded = []
    load("Give up a lock whose work").export([1, 2], uploaded.append)
    assert uploaded == [1, 2]


def test_shared_locks():
    load("Share a lock")


def test_setup():
    url = rig.control("/databases/postgresql")["url"]
    clone = pathlib.Path(os.environ["FENCELOCK_BIN"]).parent
    variables = {**os.environ, "DATABASE_URL": url}
    command = ["sh", "-ec", source("Install the fence")]
    subprocess.run(command, cwd=clone, env=variables, check=True)
    with psycopg.connect(url) as connection:
        fencelock.fence(connection, stacks.holder("a", 1))


def test_nothing_is_left_out():
    """Each block and each example is named by a call of load or source above."""
    tests = pathlib.Path(__file__).read_text()
    recipes = set(re.findall(r'\b(?:load|source)\("(.+?)"\)', tests))
    examples = {path.name for path in EXAMPLES.glob("*.py")}
    assert examples <= recipes
    assert examples == set(re.findall(r"examples/(\w+\.py)", GUIDE))
    assert sorted(BLOCK.findall(GUIDE)) == sorted(map(source, recipes - examples))
