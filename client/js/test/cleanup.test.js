// What becomes of a failed transaction if the database does not answer in time.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { inspect } from "node:util"
import { database, startNAT } from "./databases.js"
import { connectAll, importLibraries, load, queryTimeoutSwitch, stackOf } from "./stacks.js"
import { defer } from "./support.js"

const LIMIT_STATEMENTS = queryTimeoutSwitch(100)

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

  assert.equal(error, declined)

  // The same token waits for the abandoned transaction, which is rolled back late.
  await account.holder(1).transaction(db, () => {})
  assert.equal(await account.balance(), 100)
}

await importLibraries()

describe("the cleanup after a failure", { concurrency: true, timeout: 300_000 }, () => {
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

  it("keeps a connection out of the pool while query_timeout could drop the rollback", async (t) => {
    const shared = await database(t, "postgresql")
    const account = await shared.account()
    const { db } = await load(t, stackOf("Drizzle"), shared.url)

    const blocker = await shared.pool(t).connect()
    defer(t, () => blocker.release(true))
    await blocker.query("SELECT pg_advisory_lock(1)")

    const failing = account.holder(1).transaction(db, async (tx) => {
      await tx.execute(account.set(90))
      await tx.execute(LIMIT_STATEMENTS)
      await tx.execute("SELECT pg_advisory_lock(1)")
    })
    await assert.rejects(failing, ({ cause }) => cause.message === "Query read timeout")

    await blocker.query("SELECT pg_advisory_unlock(1)")
    await account.holder(1).transaction(db, () => {})
    assert.equal(await account.balance(), 100)
  })

  it("does not commit after query_timeout has dropped a rollback to a savepoint", async (t) => {
    const shared = await database(t, "postgresql")

    async function catchTimeout(stack) {
      const { send, nest } = stack
      const { db } = await load(t, stack, shared.url)
      const account = await shared.account()
      const blocker = await shared.pool(t).connect()
      defer(t, () => blocker.release(true))
      await blocker.query(`SELECT pg_advisory_lock(${account.id})`)

      const call = account.holder(1).transaction(db, async (tx) => {
        await nest(tx, async (inner) => {
          await send(inner, account.set(90))
          await send(inner, LIMIT_STATEMENTS)
          await send(inner, `SELECT 1 FROM pg_advisory_lock(${account.id})`)
        }).catch(() => {})
        await blocker.query("SELECT pg_advisory_unlock_all()")
      })
      await assert.rejects(call, (error) => /Query read timeout/.test(inspect(error)))
      assert.equal(await account.balance(), 100, stack.title)
    }

    await Promise.all(["Prisma", "Drizzle", "TypeORM", "Knex"].map(stackOf).map(catchTimeout))
  })
})
