// Two locks in one transaction.

import pg from "pg"
import { lock, transaction } from "fencelock"

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
// All callers take locks in the same order, or two transfers wait for each other.
const [first, second] = ["accounts/7", "accounts/42"].sort()

await lock(first, (a) =>
  lock(second, (b) =>
    transaction(pool, [a, b], async (tx) => {
      await tx.query("UPDATE accounts SET balance = balance - 10 WHERE id = 42")
      await tx.query("UPDATE accounts SET balance = balance + 10 WHERE id = 7")
    }),
  ),
)
await pool.end()
