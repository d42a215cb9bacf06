"""Each driver and framework behind one synchronous interface, as its users drive it."""

import asyncio
import contextlib
import contextvars
import json
import sqlite3
import urllib.parse
import uuid

import asyncpg
import django.conf
import django.db
import django.db.models
import django.db.transaction
import MySQLdb
import psycopg
import psycopg2
import pymysql
import pytest
import rig
import sqlalchemy
import sqlalchemy.ext.asyncio
import sqlalchemy.orm

import fencelock

django.conf.settings.configure(
    DATABASES={"default": {}}, ALLOWED_HOSTS=["*"], SECRET_KEY="test"
)
django.setup()


class Account(sqlalchemy.orm.declarative_base()):
    __tablename__ = "accounts"
    id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)
    balance = sqlalchemy.Column(sqlalchemy.Integer)


class DjangoAccount(django.db.models.Model):
    id = django.db.models.IntegerField(primary_key=True)
    balance = django.db.models.IntegerField()

    class Meta:
        app_label = "bank"
        db_table = "accounts"


class DjangoEntry(django.db.models.Model):
    id = django.db.models.IntegerField(primary_key=True)
    account = django.db.models.ForeignKey(
        DjangoAccount, django.db.models.CASCADE, related_name="entries"
    )

    class Meta:
        app_label = "bank"


def holder(name, token):
    """Return a sequencer whose block lasts for the rest of the test."""
    return fencelock.Sequencer(name, token).__enter__()


def dialect(url):
    return url.partition(":")[0]


def connect(url, mysql=pymysql, autocommit=False):
    parts = urllib.parse.urlsplit(url)
    if parts.scheme == "sqlite":
        level = None if autocommit else ""
        return sqlite3.connect(parts.path[1:], rig.TIMEOUT, isolation_level=level)
    if parts.scheme == "mysql":
        address = {"host": parts.hostname, "port": parts.port, "db": parts.path[1:]}
        return mysql.connect(user="root", autocommit=autocommit, **address)
    connection = psycopg2.connect(url)
    connection.autocommit = autocommit
    return connection


def query(url, *statements):
    """Commit each statement, and return the first value of the last one."""
    with contextlib.closing(connect(url, autocommit=True)) as connection:
        cursor = connection.cursor()
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None


def install(url, *options):
    schema = rig.command("sql", dialect(url), *options, "--output", "json")
    query(url, *json.loads(schema)["statements"])


def django_database(url, alias, **settings):
    parts = urllib.parse.urlsplit(url)
    backend = {"sqlite": "sqlite3"}.get(parts.scheme, parts.scheme)
    settings.update(ENGINE=f"django.db.backends.{backend}", NAME=parts.path[1:])
    settings.update(HOST=parts.hostname, PORT=parts.port, USER=parts.username)
    django.db.connections.databases[alias] = settings
    with contextlib.suppress(AttributeError):
        del django.db.connections[alias]
    return django.db.connections[alias]


class Stack:
    """handle is what a program passes to the fence."""

    def fence(self, *locks):
        fencelock.fence(self.handle, *locks)

    def block(self, *locks):
        return fencelock.fence(self.handle, *locks)

    def execute(self, sql):
        self.handle.cursor().execute(sql)

    def commit(self):
        self.handle.commit()

    def close(self):
        self.handle.close()


class DBAPI(Stack):
    def __init__(self, url, autocommit):
        self.handle = connect(url, autocommit=autocommit)

    @contextlib.contextmanager
    def transaction(self):
        try:
            yield
            self.handle.commit()
        except BaseException:
            self.handle.rollback()
            raise


class Mysqlclient(DBAPI):
    def __init__(self, url, autocommit):
        self.handle = connect(url, MySQLdb, autocommit)


class Psycopg(DBAPI):
    def __init__(self, url, autocommit):
        self.handle = psycopg.connect(url, autocommit=autocommit)


class Django(Stack):
    def __init__(self, url, autocommit):
        self.handle = django_database(url, uuid.uuid4().hex)

    def transaction(self):
        return django.db.transaction.atomic(self.handle.alias)

    def commit(self):
        self.execute("COMMIT")  # atomic refuses commit()
        self.execute("BEGIN")

    def close(self):
        del django.db.connections.databases[self.handle.alias]
        self.handle.close()


def engine_options(autocommit):
    options = {"poolclass": sqlalchemy.pool.NullPool, "future": True}
    return {**options, "isolation_level": "AUTOCOMMIT"} if autocommit else options


class AlchemyConnection(DBAPI):
    def __init__(self, url, autocommit):
        self.handle = sqlalchemy.create_engine(
            url, **engine_options(autocommit)
        ).connect()

    def execute(self, sql):
        self.handle.execute(sqlalchemy.text(sql))


class AlchemySession(AlchemyConnection):
    def __init__(self, url, autocommit):
        engine = sqlalchemy.create_engine(url, **engine_options(autocommit))
        self.handle = sqlalchemy.orm.Session(engine, future=True)


class AsyncStack(Stack):
    def __init__(self, url, autocommit):
        self._runner = asyncio.Runner()
        self.handle = self.run(self.connect(url, autocommit))

    def run(self, awaitable):
        async def wait():
            return await awaitable

        # The program's blocks and its statements share one context.
        context = contextvars.copy_context()
        try:
            return self._runner.run(wait(), context=context)
        finally:
            for variable, value in context.items():
                variable.set(value)

    @contextlib.contextmanager
    def entered(self, manager):
        self.run(manager.__aenter__())
        try:
            yield
        except BaseException as error:
            self.run(manager.__aexit__(type(error), error, error.__traceback__))
            raise
        self.run(manager.__aexit__(None, None, None))

    def transaction(self):
        return self.entered(self.handle.transaction())

    def fence(self, *locks):
        self.run(fencelock.fence_async(self.handle, *locks))

    def block(self, *locks):
        return self.entered(fencelock.fence_async(self.handle, *locks))

    def execute(self, sql):
        self.run(self.handle.execute(sql))

    def commit(self):
        self.execute("COMMIT; BEGIN")

    def close(self):
        with contextlib.closing(self._runner):
            self.run(self.handle.close())


class AsyncPsycopg(AsyncStack):
    def connect(self, url, autocommit):
        return psycopg.AsyncConnection.connect(url, autocommit=autocommit)


class Asyncpg(AsyncStack):
    def connect(self, url, autocommit):
        return asyncpg.connect(url, statement_cache_size=0)


class AsyncAlchemyConnection(AsyncStack):
    def engine(self, url, autocommit):
        url = url.replace(":", "+asyncpg:", 1) + "?prepared_statement_cache_size=0"
        return sqlalchemy.ext.asyncio.create_async_engine(
            url, connect_args={"statement_cache_size": 0}, **engine_options(autocommit)
        )

    def connect(self, url, autocommit):
        return self.engine(url, autocommit).connect()

    @contextlib.contextmanager
    def transaction(self):
        try:
            yield
            self.commit()
        except BaseException:
            self.run(self.handle.rollback())
            raise

    def execute(self, sql):
        self.run(self.handle.execute(sqlalchemy.text(sql)))

    def commit(self):
        self.run(self.handle.commit())


class AsyncAlchemySession(AsyncAlchemyConnection):
    async def connect(self, url, autocommit):
        return sqlalchemy.ext.asyncio.AsyncSession(self.engine(url, autocommit))


ASYNCHRONOUS = [AsyncPsycopg, Asyncpg, AsyncAlchemyConnection, AsyncAlchemySession]
PORTABLE = [DBAPI, Django, AlchemyConnection, AlchemySession]
BY_DATABASE = {
    "postgresql": [*PORTABLE, Psycopg, *ASYNCHRONOUS],
    "pgbouncer": [*PORTABLE, Psycopg, *ASYNCHRONOUS],
    "mysql": [*PORTABLE, Mysqlclient],
    "sqlite": PORTABLE,
}


def with_stacks(*databases):
    cases = [
        pytest.param(database, kind, id=f"{database}-{kind.__name__}")
        for database in databases
        for kind in BY_DATABASE[database]
    ]
    return pytest.mark.parametrize("database, kind", cases)


every_stack = with_stacks("postgresql", "mysql", "sqlite")
