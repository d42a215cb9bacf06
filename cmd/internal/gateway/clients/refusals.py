"""Checks which connections transaction refuses. The arguments are a driver and its database's address."""

import asyncio
import contextlib
import os
import sys
import unittest

import aiomysql
import aiosqlite
import fencelock
import psycopg
import psycopg2.pool
import psycopg_pool
from drivers import connect

driver, address = sys.argv[1:]


def transaction(connection):
    return fencelock.transaction(connection, "accounts/42", "accounts/42#1")


class Refusals(unittest.TestCase):
    def setUp(self):
        self.connection = connect(driver, address)
        self.addCleanup(self.connection.close)
        self.connection.cursor().execute("DELETE FROM notes")
        self.connection.commit()

    def assert_refused(self, connection, advice):
        with self.assertRaisesRegex(fencelock.FencelockError, advice), transaction(connection):
            self.fail("the block ran")

    def assert_committed(self, want):
        with contextlib.closing(connect(driver, address)) as other:
            cursor = other.cursor()
            cursor.execute("SELECT id FROM notes ORDER BY id")
            self.assertEqual([row[0] for row in cursor.fetchall()], want)

    def test_open_transaction_stays_the_callers(self):
        self.connection.cursor().execute("INSERT INTO notes VALUES (1)")
        self.assert_refused(self.connection, "commit or roll back")
        self.assert_committed([])
        self.connection.commit()
        for note in 2, 3:  # a fenced transaction leaves none open
            with transaction(self.connection) as cursor:
                cursor.execute(f"INSERT INTO notes VALUES ({note})")
        self.assert_committed([1, 2, 3])

    def test_transaction_without_writes(self):
        self.connection.cursor().execute("BEGIN" if driver == "sqlite3" else "SELECT * FROM notes")
        self.assert_refused(self.connection, "commit or roll back")

    def test_cursor_and_pool(self):
        self.assert_refused(self.connection.cursor(), "pass one connection")
        if driver == "psycopg":
            self.assert_refused(psycopg_pool.ConnectionPool(address, open=False), "pass one connection")
        if driver == "psycopg2":
            self.assert_refused(psycopg2.pool.SimpleConnectionPool(0, 1, address), "pass one connection")

    def test_asynchronous(self):
        async def check():
            if driver.startswith("psycopg"):
                connection = await psycopg.AsyncConnection.connect(address)
            elif driver == "sqlite3":
                connection = await aiosqlite.connect(address)
            else:
                host, port, database = address.split(",")
                connection = await aiomysql.connect(host=host, port=int(port), db=database, user="root")
            async with contextlib.AsyncExitStack() as stack:
                stack.push_async_exit(connection)
                self.assert_refused(connection, "use a synchronous")
                async with connection.cursor() as cursor:
                    self.assert_refused(cursor, "use a synchronous")

        asyncio.run(check())
        if driver == "psycopg":
            self.connection.cursor_factory = psycopg.AsyncCursor
            self.assert_refused(self.connection, "use a synchronous")
        if driver == "psycopg2":
            with contextlib.closing(psycopg2.connect(address, async_=True)) as connection:
                self.assert_refused(connection, "use a synchronous")

    def test_forked_child_leaves_the_transaction_alone(self):
        parent = os.getpid()
        for exits in True, False:
            try:
                with transaction(self.connection) as cursor:
                    cursor.execute("INSERT INTO notes VALUES (1)")
                    if os.fork():
                        os.wait()
                    elif exits:
                        sys.exit()
            finally:
                if os.getpid() != parent:
                    os._exit(0)
        self.assert_committed([1, 1])


unittest.main(argv=sys.argv[:1])
