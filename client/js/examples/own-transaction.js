// The fence in a transaction that the program begins and commits itself.

import pg from "pg"
import { lock } from "fencelock"

const db = new pg.Client({ connectionString: process.env.DATABASE_URL })
// A newer holder may end this connection. Without a listener, that crashes the process.
db.on("error", console.error)
await db.connect()

await lock("accounts/42", async (l) => {
  await db.query("BEGIN")
  try {
    await l.fence("postgresql", db)
    await db.query("UPDATE accounts SET balance = balance - 10 WHERE id = 42")
    await db.query("COMMIT")
  } catch (error) {
    await db.query("ROLLBACK")
    throw error
  }
})
await db.end()
