"""A withdrawal with asyncpg. psycopg's AsyncConnection works the same way.

A task that timed out or was canceled may have committed, so read before you retry.
"""

import fencelock


async def withdraw(pool, account_id, amount):
    async with fencelock.lock(f"accounts/{account_id}", timeout=30) as lock:
        async with pool.acquire() as db, lock.transaction(db):
            balance = await db.fetchval(
                "SELECT balance FROM accounts WHERE id = $1", account_id
            )
            await db.execute(
                "UPDATE accounts SET balance = $1 WHERE id = $2",
                balance - amount,
                account_id,
            )
