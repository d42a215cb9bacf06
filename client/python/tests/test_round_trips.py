"""How many statements a fenced transaction sends to MariaDB or MySQL."""

import pytest
import stacks

from fencelock import SingleConnectionPool


@pytest.fixture
def database():
    return "mysql"


def statements_sent(pool):
    """Return the server's count of the client's statements, which includes this query."""
    with pool.connection() as db, db.cursor() as cursor:
        cursor.execute("SHOW SESSION STATUS LIKE 'Questions'")
        return int(cursor.fetchone()[1])


# The five are the check for an open transaction, the pass, the update, the end of the
# block, and COMMIT. Two more turn autocommit off and on.
@pytest.mark.parametrize("autocommit, want", [(False, 5), (True, 7)])
def test_pymysql(account, autocommit, want):
    with SingleConnectionPool(lambda: stacks.connect(account.url, autocommit)) as pool:
        before = statements_sent(pool)
        with account.holder(1).transaction(pool.connection) as db:
            db.cursor().execute(account.set(90))

        counting = 2  # the query, and the pool's commit after it
        assert statements_sent(pool) - before - counting == want
    assert account.balance == 90
