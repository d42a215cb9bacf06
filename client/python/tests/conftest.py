import concurrent.futures
import contextlib
import functools
import os
import uuid

import pytest
import rig
import stacks
import virtual

import fencelock
from fencelock import _clock


def pytest_sessionstart():
    if "TEST_RIG" not in os.environ:
        pytest.exit("run: go run ../../test/integration/clients python -m pytest", 2)


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch):
    """Let a busy machine stall for longer than a real caller would wait."""
    monkeypatch.setattr("fencelock._claim.ANSWER_TIMEOUT", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._claim.BREAK_TIMEOUT", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._claim.RELEASE_TIMEOUT", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._cluster.EXPLAIN_TIMEOUT", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._multi.VERIFY_TIMEOUT", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._transaction.CANCEL_TIMEOUT", rig.TIMEOUT)


@pytest.fixture(autouse=True)
def unmasked_assertions(monkeypatch):
    """Let a failed assertion leave the block of a lock that is lost.

    Like any other error, it would become the LostError that many tests expect.
    """
    real = fencelock._locks._finishing

    def finishing(claim, error):
        passed_on = fencelock.FencelockError()
        return real(claim, passed_on if isinstance(error, AssertionError) else error)

    monkeypatch.setattr("fencelock._locks._finishing", finishing)


@pytest.fixture
def long_ttl(monkeypatch):
    """Let the locks of the default client, which the recipes use, outlast a stall."""
    for function in "lock", "lock_all", "semaphore", "acquire":
        with_ttl = functools.partial(getattr(fencelock, function), ttl=60)
        monkeypatch.setattr(fencelock, function, with_ttl)


@pytest.fixture
def skip_time(monkeypatch):
    """Return a function that moves the client's clock, as a suspend does."""
    real = _clock.now

    def skip(seconds):
        before = _clock.now() - real()
        monkeypatch.setattr(_clock, "now", lambda: real() + before + seconds)

    return skip


@pytest.fixture
def sim(monkeypatch):
    """Virtual time and scripted members, for a test with the decorator virtual.run."""
    with contextlib.closing(virtual.Simulation(monkeypatch)) as simulation:
        yield simulation


@pytest.fixture
def name():
    return f"python/{uuid.uuid4().hex}"


@pytest.fixture
def new_client(start_cluster):  # this dependency makes the clusters outlive the clients
    """Return a function that makes clients, whose locks have a long TTL by default."""
    clients = []

    def new_client(*arguments, **settings):
        client = fencelock.Client(*arguments, **settings)
        methods = "lock lock_all acquire acquire_async semaphore once once_async"
        for method in methods.split():
            setattr(client, method, functools.partial(getattr(client, method), ttl=60))
        clients.append(client)
        return client

    yield new_client
    for client in clients:
        client.close()


@pytest.fixture
def client(new_client):
    return new_client()


@pytest.fixture
def other(new_client):
    """A second client, which stands for another process."""
    return new_client()


@pytest.fixture
def proxy():
    proxy = rig.Proxy()
    yield proxy
    proxy.heal()


@pytest.fixture
def threads():
    pool = concurrent.futures.ThreadPoolExecutor(16)
    yield pool
    pool.shutdown(wait=False)


@pytest.fixture
def start_cluster():
    """Return a function that starts clusters for this test alone."""
    started = []

    def start_cluster(**options):
        started.append(rig.control("/clusters", **options))
        return started[-1]

    yield start_cluster
    for cluster in started:
        rig.call("DELETE", cluster["control"])


@pytest.fixture(scope="session")
def databases(tmp_path_factory):
    """Return the URLs of databases with protected accounts and unprotected notes."""
    postgresql = rig.control("/databases/postgresql")
    folder = tmp_path_factory.mktemp("sqlite")
    urls = {
        "postgresql": postgresql["url"],
        "mysql": rig.control("/databases/mysql")["url"],
        "sqlite": f"sqlite:///{folder}/bank.db",
        "second": f"sqlite:///{folder}/second.db",
    }

    for url in urls.values():
        stacks.query(
            url,
            "CREATE TABLE accounts (id int PRIMARY KEY, balance int)",
            "CREATE TABLE notes (account int)",
        )
        stacks.install(url, *stacks.PROTECTION)
    stacks.query(postgresql["url"], "CREATE TABLE finished_tasks (id text PRIMARY KEY)")

    alter = f"ALTER DATABASE {postgresql['url'].rpartition('/')[2]} SET"
    stacks.query(  # timeouts that are typical of production databases
        postgresql["url"],
        f"{alter} lock_timeout = '200ms'",
        f"{alter} statement_timeout = '60s'",
        f"{alter} idle_in_transaction_session_timeout = '120s'",
    )

    return {**urls, "pgbouncer": postgresql["pgbouncer"]}


@pytest.fixture
def database():
    """The key of the test's database. A parameter of this name overrides it."""
    return "postgresql"


class Account:
    """A row with a balance of 100."""

    def __init__(self, url):
        self.url = url
        self.id = uuid.uuid4().int % 2**31
        self.name = f"accounts/{self.id}"
        stacks.query(url, f"INSERT INTO accounts VALUES ({self.id}, 100)")

    def set(self, balance):
        return f"UPDATE accounts SET balance = {balance} WHERE id = {self.id}"

    @property
    def balance(self):
        return stacks.query(
            self.url, f"SELECT balance FROM accounts WHERE id = {self.id}"
        )

    @property
    def note(self):
        """A write that needs no lock."""
        return f"INSERT INTO notes VALUES ({self.id})"

    def notes(self, url=None):
        count = f"SELECT count(*) FROM notes WHERE account = {self.id}"
        return stacks.query(url or self.url, count)

    def holder(self, token):
        """Return a sequencer. With a small token, it is older than any lock."""
        return fencelock.Sequencer(self.name, token)

    def write(self, holder, balance):
        with contextlib.closing(stacks.Plain(self.url)) as stack:
            with stack.transaction(holder):
                stack.execute(self.set(balance))

    def overtake(self, client):
        """Break the account's lock, and set the balance to 500 as its next holder."""
        rig.break_lock(self.name)
        with client.lock(self.name) as lock:
            self.write(lock, 500)


@pytest.fixture
def open_account(databases, database):
    return lambda: Account(databases[database])


@pytest.fixture
def account(open_account):
    return open_account()


@pytest.fixture
def open_stack(account):
    opened = []

    def open_stack(kind, url=None, **options):
        opened.append(kind(url or account.url, **options))
        return opened[-1]

    yield open_stack
    for stack in opened:
        with contextlib.suppress(Exception):  # its session may have been ended
            stack.close()


@pytest.fixture
def stack(open_stack, kind):
    return open_stack(kind)
