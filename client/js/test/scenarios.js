// What every library has to pass, on a protected table. Each scenario gets an account of 100.
// outcomes.test.js has those in which a statement could outlive its call.

import assert from "node:assert/strict"
import { inspect } from "node:util"
import { FenceError, StaleError, UncertainError } from "fencelock"
import { load } from "./stacks.js"
import { breakLock, newClient, serve } from "./support.js"

const declined = new RangeError("declined")
const decline = () => Promise.reject(declined)
const isDeclined = (error) => error === declined
const mentions = (pattern) => (error) => pattern.test(inspect(error, { depth: 5 }))

const scenarios = {
  async "commits the requests of an Express app one after the other"({ t, app, account }) {
    const url = `${await serve(t, app)}/accounts/${account.id}/withdrawals`
    const headers = { "Content-Type": "application/json" }
    const post = () => fetch(url, { method: "POST", headers, body: '{"amount": 10}' })

    for (const response of await Promise.all([post(), post(), post()])) {
      assert.equal(response.status, 204, await response.text())
    }
    assert.equal(await account.balance(), 70)
  },

  async "refuses a late writer"({ db, withdraw, account }) {
    await account.holder(2).transaction(db, withdraw)
    await assert.rejects(account.holder(1).transaction(db, withdraw), StaleError)
    assert.equal(await account.balance(), 90)
  },

  async "refuses a write that goes around the handle"({ db, withdraw, account, outside }) {
    const forgetful = account.holder(1).transaction(db, () => withdraw(outside(db)))
    await assert.rejects(forgetful, mentions(/fencelock: .* refused/))
    assert.equal(await account.balance(), 100)
  },

  async "rolls back, and keeps an older holder out afterwards"({ db, withdraw, account }) {
    const failing = (tx) => withdraw(tx).then(decline)
    await assert.rejects(account.holder(2).transaction(db, failing), isDeclined)
    await assert.rejects(account.holder(1).transaction(db, withdraw), StaleError)
    assert.equal(await account.balance(), 100)
  },

  async "notices an older holder that crosses its rollback"({ db, withdraw, account }) {
    await account.holder(1).transaction(db, () => {})

    let older
    const crossed = account.holder(2).transaction(db, async (tx) => {
      await withdraw(tx)
      older = await account.queueWrite(1, 600)
      await decline()
    })

    await assert.rejects(crossed, (error) => error instanceof StaleError && isDeclined(error.cause))
    await older.written

    await assert.rejects(account.holder(2).transaction(db, withdraw), StaleError)
    assert.equal(await account.balance(), 600)
  },

  async "evicts a stalled holder, whose process lives on"({ db, withdraw, account, client }) {
    const stalled = Promise.withResolvers()
    const overtaken = Promise.withResolvers()
    const older = client.lock(account.name, (lock) =>
      lock.transaction(db, async (tx) => {
        await withdraw(tx)
        stalled.resolve()
        await overtaken.promise
        await withdraw(tx)
      }),
    )
    await Promise.race([stalled.promise, older])

    await breakLock(account.name)
    const newer = client.lock(account.name, (lock) => lock.transaction(db, withdraw))
    await Promise.all([newer.finally(overtaken.resolve), assert.rejects(older, StaleError)])

    assert.equal(await account.balance(), 90)
  },

  async "lets an unrelated write through"({ db, withdraw, account, client, send, outside }) {
    const failing = async (tx) => {
      await withdraw(tx)
      await send(outside(db), account.note, db)
      await decline()
    }

    await client.lock(account.name, async (lock) => {
      await assert.rejects(lock.transaction(db, failing), isDeclined)
      assert.equal(await account.notes(), 1)
      await send(outside(db), `DELETE FROM notes WHERE id = ${account.id}`, db)
    })
    assert.equal(await account.notes(), 0)
  },

  async "refuses an open transaction"({ db, withdraw, account, own }) {
    await own(db, (open, options) =>
      assert.rejects(account.holder(1).transaction(open, withdraw, options), FenceError),
    )
  },

  async "is uncertain if its function commits"({ db, withdraw, account, send }) {
    const committing = async (tx) => {
      await withdraw(tx)
      await send(tx, "COMMIT", db)
    }

    await assert.rejects(account.holder(1).transaction(db, committing), UncertainError)
    assert.equal(await account.balance(), 90)
  },
}

const postgresqlScenarios = {
  async "takes the library's options"({ db, account, send, serializable }) {
    const level = (tx) => send(tx, "SELECT upper(current_setting('transaction_isolation'))", db)
    const result = await account.holder(1).transaction(db, level, serializable)
    assert.match(JSON.stringify(result), /SERIALIZABLE/)
  },

  async "starts over after a conflict at the fence"(scenario) {
    const { db, withdraw, account, serializable, database } = scenario
    const holder = account.holder(1)
    const passed = Promise.withResolvers()
    const first = holder.transaction(db, async (tx) => {
      await withdraw(tx)
      passed.resolve()
      await database.blocked()
    })
    await Promise.race([passed.promise, first])

    await Promise.all([first, holder.transaction(db, withdraw, serializable)])
    assert.equal(await account.balance(), 80)
  },

  async "is certain that a refused commit has written nothing"({ db, withdraw, account, send }) {
    const duplicating = async (tx) => {
      await withdraw(tx)
      await send(tx, account.note, db)
      await send(tx, account.note, db)
    }

    await assert.rejects(
      account.holder(1).transaction(db, duplicating),
      (error) => !(error instanceof UncertainError) && mentions(/unique/i)(error),
    )
    assert.equal(await account.balance(), 100)
  },
}

/** Runs the scenarios as subtests, one at a time. */
export async function runScenarios(t, stack, database) {
  const { db, withdraw, app } = await load(t, stack, database.url)
  const client = newClient(t)
  const all = { ...scenarios, ...(stack.dialect === "postgresql" && postgresqlScenarios) }

  for (const [title, scenario] of Object.entries(all)) {
    await t.test(title, async (t) => {
      const account = await database.account()
      const withdrawTen = (tx) => withdraw(tx, account.id, 10)
      await scenario({ ...stack, t, database, db, app, client, account, withdraw: withdrawTen })
    })
  }
}
