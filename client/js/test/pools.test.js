// What a transaction leaves in its pool, and when its timers end, in virtual time.

import assert from "node:assert/strict"
import { EventEmitter } from "node:events"
import { describe } from "node:test"
import { mysqlTransaction, pgTransaction } from "../node_modules/fencelock/lib/pools.js"
import { it, pass } from "./virtual.js"

// Returns a pool of one connection, whose statements fail if they match a pattern. Its list ends
// says what has become of the connection after each use.
function newPool(failing) {
  const ends = []
  const connection = Object.assign(new EventEmitter(), {
    async query(sql) {
      if (failing?.test(sql)) throw new RangeError(sql)
      return sql === "SELECT version()" ? "PostgreSQL" : "receipt:a:b:1"
    },
    release: (broken) => ends.push(broken ? "closed" : "reused"),
    destroy: () => ends.push("closed"),
  })

  const connect = async () => connection
  return { ends, connection, connect, getConnection: connect, totalCount: 1, idleCount: 1 }
}

describe("a pool's connection", () => {
  for (const [transaction, failing, want] of [
    [pgTransaction, /BEGIN/, "reused"],
    [pgTransaction, /COMMIT/, "reused"],
    [pgTransaction, /COMMIT|ROLLBACK/, "closed"],
    [mysqlTransaction, /autocommit = 0/, "reused"],
    [mysqlTransaction, /COMMIT/, "reused"],
    [mysqlTransaction, /COMMIT|ROLLBACK/, "closed"],
    [mysqlTransaction, /COMMIT|SET autocommit/, "closed"],
  ]) {
    it(`is ${want} if ${failing} fails in ${transaction.name}`, async () => {
      const pool = newPool(failing)
      const { signal } = new AbortController()
      const work = () => {}
      await assert.rejects(transaction(pool, undefined, work, signal), RangeError)

      assert.deepEqual(pool.ends, [want])
      assert.equal(pool.connection.listenerCount("error"), 0)
    })
  }
})

describe("a transaction", () => {
  it("leaves no timer behind, and nothing that the release would stop", async (sim) => {
    const pool = newPool()
    const lock = await sim.client().acquire("a")
    await pass(1)
    const before = sim.timerCount()

    await lock.transaction(pool, () => {})
    const decline = () => Promise.reject(new RangeError("declined"))
    await assert.rejects(lock.transaction(pool, decline), RangeError)
    assert.equal(sim.timerCount(), before)

    await lock.release()
  })

  for (const step of ["its wait", "its function"]) {
    it(`does not count as nested if only ${step} is slow`, async (sim) => {
      const lock = await sim.client().acquire("a")
      const pool = newPool()
      const slowPool = { ...pool, connect: () => pass(15).then(pool.connect) }

      let inner
      await lock.transaction(pool, async () => {
        if (step === "its wait") inner = lock.transaction(slowPool, () => {})
        else await lock.transaction(pool, () => pass(15))
      })
      await inner

      assert.deepEqual(pool.ends, ["reused", "reused"])
    })
  }
})
