// What becomes of a failed transaction if the database does not answer in time.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { UncertainError } from "fencelock"
import { database, startNAT } from "./databases.js"
import { connectAll, load, stackOf } from "./stacks.js"
import { defer } from "./support.js"

const declined = new RangeError("declined")

async function failInSilence({ stack, link, db }, shared) {
  const account = await shared.account()

  const failing = account.holder(1).transaction(db, async (tx) => {
    await stack.send(tx, account.set(90), db)
    link.silence()
    await Promise.all([stack.send(tx, account.set(80), db), Promise.reject(declined)])
  })
  const error = await failing.catch((error) => error)
  link.resume()

  if (["pg", "mysql2"].includes(stack.library)) assert.equal(error, declined)
  else assert(error instanceof UncertainError && error.cause === declined, error)

  // The same token waits for the abandoned transaction, which is rolled back late.
  await account.holder(1).transaction(db, () => {})
  assert.equal(await account.balance(), 100)
}

// Drizzle never returns a connection whose BEGIN has failed, and then its pool cannot be closed.
function reclaimConnections(t, pool) {
  const unreturned = new Set()
  pool.on("acquire", (connection) => unreturned.add(connection))
  pool.on("release", (error, connection) => unreturned.delete(connection))
  defer(t, () => unreturned.forEach((connection) => connection.release(true)))
}

describe("the cleanup after a failure", { timeout: 300_000 }, () => {
  for (const dialect of ["postgresql", "mysql"]) {
    it(`is abandoned on a silent connection to ${dialect}`, async (t) => {
      const shared = await database(t, dialect)
      const all = await connectAll(t, dialect, shared.url)
      await Promise.all(all.map((one) => failInSilence(one, shared)))
    })

    it(`frees the place of a silent connection to ${dialect} in a plain pool`, async (t) => {
      const db = await database(t, dialect)
      const account = await db.account()
      const link = await startNAT(t, db.url)
      const pool = db.pool(t, 1, link.url)

      const failing = account.holder(1).transaction(pool, () => {
        link.silence()
        throw declined
      })
      await assert.rejects(failing, declined)
      await pool.query("SELECT 1")
    })
  }

  it("is uncertain, and sends no more, if query_timeout drops the rollback", async (t) => {
    const shared = await database(t, "postgresql")
    const account = await shared.account()
    const { db } = await load(t, stackOf("Drizzle"), shared.url)
    reclaimConnections(t, db.$client)

    const blocker = await shared.pool(t).connect()
    defer(t, () => blocker.release(true))
    await blocker.query("SELECT pg_advisory_lock(1)")

    const borrowed = []
    db.$client.on("acquire", (connection) => borrowed.push(connection))
    const failing = account.holder(1).transaction(db, async (tx) => {
      await tx.execute(account.set(90))
      borrowed[0].connectionParameters.query_timeout = 50 // only now, as the machine may be slow
      await tx.execute("SELECT pg_advisory_lock(1)")
    })

    await assert.rejects(failing, UncertainError)
    assert.equal(borrowed.length, 1)
    assert.equal(await account.balance(), 100)
  })
})
