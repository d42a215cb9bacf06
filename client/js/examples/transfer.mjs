// Two locks in one transaction.

import pg from "pg"
import { lockAll, transaction } from "fencelock"

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })

async function move(tx) {
  const debit = await tx.query("UPDATE accounts SET balance = balance - 10 WHERE id = 42")
  const credit = await tx.query("UPDATE accounts SET balance = balance + 10 WHERE id = 7")
  if (debit.rowCount + credit.rowCount !== 2) throw new Error("an account does not exist")
}

const names = ["accounts/42", "accounts/7"]
await lockAll(names, (locks) => transaction(pool, locks, move), { timeout: "30s" })
await pool.end()
