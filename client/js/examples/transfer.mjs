// Two locks in one transaction.

import pg from "pg"
import { lockAll, transaction } from "fencelock"

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })

await lockAll(["accounts/42", "accounts/7"], (locks) =>
  transaction(pool, locks, async (tx) => {
    await tx.query("UPDATE accounts SET balance = balance - 10 WHERE id = 42")
    await tx.query("UPDATE accounts SET balance = balance + 10 WHERE id = 7")
  }),
)
await pool.end()
