"""The fence on a connection of psycopg 2 or 3, without autocommit."""

import fencelock


def withdraw(connection, account_id, amount):
    with fencelock.lock(
        f"accounts/{account_id}"
    ) as lock, connection.cursor() as cursor:
        try:
            lock.fence(connection)
            cursor.execute(
                "UPDATE accounts SET balance = balance - %s WHERE id = %s",
                [amount, account_id],
            )
            connection.commit()
        except BaseException:
            connection.rollback()
            raise
