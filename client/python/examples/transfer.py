"""Two locks in one transaction of SQLAlchemy."""

import fencelock


def transfer(Session, Account, source, target, amount):
    # All callers take locks in the same order, or two transfers wait for each other.
    first, second = sorted([f"accounts/{source}", f"accounts/{target}"])
    with fencelock.lock(first) as a, fencelock.lock(second) as b:
        with Session() as session, fencelock.transaction(session, a, b):
            session.get(Account, source).balance -= amount
            session.get(Account, target).balance += amount
