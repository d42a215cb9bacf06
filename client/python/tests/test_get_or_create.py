"""A holder creates its lock's row if that is missing, and then deposits 10."""

import contextlib
import uuid

import pytest
import sqlalchemy.orm
import stacks

from fencelock import Sequencer, StaleError

pytestmark = pytest.mark.parametrize("database", ["postgresql", "mysql"])


class NewAccount:
    """An account that has no row yet, and the holder of its lock."""

    def __init__(self, url):
        self.url = url
        self.id = uuid.uuid4().int % 2**31
        self.holder = Sequencer(f"accounts/{self.id}", 1)

        self.upsert = f"INSERT INTO accounts VALUES ({self.id}, 0) " + (
            "ON DUPLICATE KEY UPDATE id = id"
            if stacks.dialect(url) == "mysql"
            else "ON CONFLICT DO NOTHING"
        )
        self.deposit = (
            f"UPDATE accounts SET balance = balance + 10 WHERE id = {self.id}"
        )

    @property
    def balance(self):
        query = f"SELECT balance FROM accounts WHERE id = {self.id}"
        return stacks.query(self.url, query)

    def transact(self, *statements):
        with self.holder.transaction(lambda: stacks.connect(self.url)) as db:
            for statement in statements:
                db.cursor().execute(statement)


@pytest.fixture
def new(databases, database):
    return NewAccount(databases[database])


def test_insert_before_the_first_transaction(new):
    stacks.query(new.url, new.upsert)
    new.transact(new.deposit)
    assert new.balance == 10


def test_upsert_in_every_transaction(new):
    new.transact(new.upsert, new.deposit)
    new.transact(new.upsert, new.deposit)
    assert new.balance == 20


def test_insert_between_transactions_could_be_anybodys(new):
    new.transact(new.deposit)
    stacks.query(new.url, new.upsert)
    with pytest.raises(StaleError, match="insert"):
        new.transact(new.deposit)
    assert new.balance == 0


@pytest.mark.parametrize("before", [True, False])
def test_django(new, before):
    with contextlib.closing(stacks.Django(new.url)) as stack:
        accounts = stacks.DjangoAccount.objects.using(stack.handle.alias)
        if before:
            accounts.get_or_create(id=new.id, defaults={"balance": 0})

        for _ in range(2):
            with new.holder.transaction(stack.handle):
                account, _ = accounts.get_or_create(id=new.id, defaults={"balance": 0})
                account.balance += 10
                account.save()
    assert new.balance == 20


@pytest.mark.parametrize("before", [True, False])
def test_sqlalchemy(new, before):
    sessions = sqlalchemy.orm.sessionmaker(stacks.engine(new.url))

    def get_or_create(session):
        account = session.get(stacks.Account, new.id)
        return account or session.merge(stacks.Account(id=new.id, balance=0))

    if before:
        with sessions.begin() as session:
            get_or_create(session)

    for _ in range(2):
        with new.holder.transaction(sessions) as session:
            get_or_create(session).balance += 10
    assert new.balance == 20
