"""Django's transactions, and a project that is put together from the guide."""

import contextlib
import shutil
import sys

import django.db.transaction
import django.test
import pytest
import recipes
import rig
import stacks
from stacks import DjangoAccount

from fencelock import FenceError


@pytest.fixture
def stack(open_stack):
    return open_stack(stacks.Django)


def test_hook_that_writes_after_the_commit(account, long_ttl):
    def enqueue(**_):
        cursor = django.db.connection.cursor()
        django.db.transaction.on_commit(lambda: cursor.execute(account.note))

    django.db.models.signals.post_save.connect(enqueue, DjangoAccount)
    try:
        with recipes.django_view(account) as withdraw:
            assert withdraw().status_code == 200
    finally:
        django.db.models.signals.post_save.disconnect(enqueue, DjangoAccount)
    assert (account.balance, account.notes()) == (90, 1)


def test_hook_that_fails_is_no_failed_commit(client, account, stack):
    def hook():
        with stack.transaction(lock):
            stack.execute(account.set("balance - 10"))
        lock.release()
        raise KeyError

    lock = client.acquire(account.name)
    with pytest.raises(KeyError), stack.transaction(lock):
        stack.execute(account.set(90))
        django.db.transaction.on_commit(hook, stack.handle.alias)
    assert account.balance == 80


@stacks.every_database
def test_nested_atomic(account, stack):
    with stack.transaction(account.holder(1)):
        with contextlib.suppress(django.db.IntegrityError), stack.own_transaction():
            stack.execute(account.set(0))
            DjangoAccount.objects.using(stack.handle.alias).create(
                id=account.id, balance=0
            )
        stack.execute(account.set("balance - 10"))
    assert account.balance == 90


def test_autocommit_that_was_turned_off(account, stack):
    django.db.transaction.set_autocommit(False, stack.handle.alias)
    with pytest.raises(FenceError, match="AUTOCOMMIT"):
        with stack.transaction(account.holder(1)):
            pass


def test_model_selects_the_database(account, stack):
    class Router:
        def db_for_write(self, model, **hints):
            return stack.handle.alias

    with django.test.override_settings(DATABASE_ROUTERS=[Router()]):
        with account.holder(1).transaction(
            django.db.connection, model=DjangoAccount
        ) as db:
            assert db is stack.handle
            DjangoAccount.objects.filter(id=account.id).update(balance=90)
    assert account.balance == 90


@stacks.every_database
def test_project(databases, database, tmp_path):
    """Run the tests in project/, with the guide's view, admin, migration and test."""
    shutil.copytree(rig.PACKAGE / "tests/project", tmp_path, dirs_exist_ok=True)
    for path, text in {
        "views.py": recipes.source("Django"),
        "admin.py": recipes.source("The admin"),
        "migrations/0002_fence.py": recipes.source("A migration for Django"),
        "test_guide.py": recipes.source("Test a Django view"),
    }.items():
        (tmp_path / "bank" / path).write_text(text)
    connection = stacks.django_settings(databases[database])
    with (tmp_path / "settings.py").open("a") as settings:
        print("DATABASES =", {"default": connection}, file=settings)
    save = recipes.source("Migrations").replace("postgresql", database)
    rig.run(["sh", "-ec", save], cwd=tmp_path / "bank/migrations")

    options = ["--settings=settings", f"--pythonpath={tmp_path}"]
    command = [sys.executable, "-m", "django", "test", *options]
    assert "Ran 7 tests" in rig.run(command, cwd=tmp_path)
