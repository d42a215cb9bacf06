// The transaction call itself, on plain pools. scenarios.js has what each library must pass.

import assert from "node:assert/strict"
import { once } from "node:events"
import { describe, it } from "node:test"
import { FenceError, FenceLostError, Sequencer, StaleError } from "fencelock"
import { UncertainError, transaction } from "fencelock"
import { database } from "./databases.js"
import { breakLock, newClient, startProgram } from "./support.js"

const TICK = new Date("2026-01-31T02:00:00Z")

const PRODUCTION = [
  "lock_timeout = '500ms'",
  "statement_timeout = '90s'",
  "idle_in_transaction_session_timeout = '120s'",
  "default_transaction_isolation = 'serializable'",
]

const declined = new RangeError("declined")
const decline = () => Promise.reject(declined)
const isDeclined = (error) => error === declined

// Breaks a lock, and lets its holder notice.
async function lose(lock) {
  await breakLock(lock.name)
  await assert.rejects(lock.get("any"), StaleError)
}

// Returns two holders, of which the given one passes its fence second.
const asSecond = (holder) => [new Sequencer(`a/${holder.name}`, 1n), holder]

// Starts a transaction that writes, and then waits until it is resumed.
async function startStalled(holder, pool, account) {
  const stalled = Promise.withResolvers()
  const resumed = Promise.withResolvers()
  const call = holder.transaction(pool, async (tx) => {
    await tx.query(account.set(90))
    stalled.resolve()
    await resumed.promise
  })
  await Promise.race([stalled.promise, call])

  return {
    resume() {
      resumed.resolve()
      return call
    },
  }
}

const everywhere = {
  async "keeps all 63 bits of a token"({ pool, account }) {
    await account.holder(2n ** 62n + 1n).transaction(pool, () => {})
    await assert.rejects(account.holder(2n ** 62n).transaction(pool, assert.fail), StaleError)
  },

  async "creates its row before its first transaction, or in one"({ pool, db }) {
    const [before, inside] = [db.newAccount(), db.newAccount()]
    await pool.query(before.upsert)
    await before.holder(1).transaction(pool, (tx) => tx.query(before.set(10)))

    for (const balance of [5, 10]) {
      await inside.holder(1).transaction(pool, async (tx) => {
        await tx.query(inside.upsert)
        await tx.query(inside.set(balance))
      })
    }
    assert.deepEqual([await before.balance(), await inside.balance()], [10, 10])
  },

  async "is refused after an insert between its transactions"({ pool, db }) {
    const account = db.newAccount()
    const write = () => account.holder(1).transaction(pool, (tx) => tx.query(account.set(10)))
    await write()
    await pool.query(account.upsert)

    await assert.rejects(write(), StaleError)
    assert.equal(await account.balance(), 0)
  },

  async "takes several locks in any order"({ pool, account, db }) {
    const other = await db.account()
    const holders = [account.holder(1), other.holder(1)]
    const transfer = async (tx) => {
      await tx.query(account.set(90))
      await tx.query(other.set(110))
    }

    const orders = [holders, [...holders].reverse()]
    await Promise.all(orders.map((locks) => transaction(pool, locks, transfer)))
    assert.deepEqual([await account.balance(), await other.balance()], [90, 110])
  },

  async "passes fences in the order of their names' bytes"({ pool, account }) {
    const names = [`${account.name}/\u{1f512}`, `${account.name}/\uff21`] // as UTF-16 sorts them
    const holders = (token) => names.map((name) => new Sequencer(name, token))
    await transaction(pool, holders(2n), () => {})
    await assert.rejects(transaction(pool, holders(1n), assert.fail), /\uff21 has refused/)
  },

  async "refuses a late statement through its callback"({ pool, account }) {
    const { tx } = await account.holder(1).transaction(pool, (tx) => ({ tx }))
    const error = await new Promise((resolve) => tx.query(account.set(90), resolve))
    assert.ok(error instanceof FenceError)
  },

  async "tells an evicted service that it is stale"({ pool, account }) {
    const older = await startStalled(account.holder(1), pool, account)
    await account.holder(2).transaction(pool, (tx) => tx.query(account.set(600)))
    await assert.rejects(older.resume(), StaleError)
    assert.equal(await account.balance(), 600)
  },

  async "tells a holder that its commit is gone"({ pool, account, db }) {
    const holders = asSecond(account.holder(1))
    await transaction(pool, holders, () => {})
    await db.query(`DELETE FROM ${db.fenceTable} WHERE guard = '${account.name}'`)
    await assert.rejects(transaction(pool, holders, assert.fail), FenceLostError)
  },

  async "reports a commit also if the function then throws"({ t, account, db }) {
    const pool = db.pool(t, 1)
    const committing = account.holder(1).transaction(pool, async (tx) => {
      await tx.query(account.set(90))
      await tx.query("COMMIT")
      await decline()
    })

    await assert.rejects(committing, (e) => e instanceof UncertainError && isDeclined(e.cause))
    await assert.rejects(pool.query(account.set(80)), /fencelock: .* refused/)
    assert.equal(await account.balance(), 90)
  },

  async "reports a commit also if the fence is then lost"({ pool, account, db }) {
    await account.holder(1).transaction(pool, () => {})
    const committing = account.holder(1).transaction(pool, async (tx) => {
      await tx.query("COMMIT")
      await db.query(`DELETE FROM ${db.fenceTable} WHERE guard = '${account.name}'`)
    })
    await assert.rejects(committing, UncertainError)
  },

  async "reports a commit also if the lock is then lost"({ t, pool, account }) {
    const lock = await newClient(t).acquire(account.name)
    const committing = lock.transaction(pool, async (tx) => {
      await tx.query("COMMIT")
      await lose(lock)
    })
    await assert.rejects(committing, UncertainError)
  },

  async "refuses the other branch of a Promise.all that has failed"({ pool, account }) {
    const failed = Promise.withResolvers()
    let late
    const failing = account.holder(1).transaction(pool, (tx) => {
      late = failed.promise.then(() => tx.query(account.note))
      return Promise.all([late, decline()])
    })
    await assert.rejects(failing, isDeclined)

    failed.resolve()
    await assert.rejects(late, FenceError)
    assert.equal(await account.notes(), 0)
  },

  async "names the cure if the fence is ahead of the cluster"({ t, pool, account }) {
    await account.holder(2n ** 62n).transaction(pool, () => {})
    const refused = newClient(t).lock(account.name, (lock) => lock.transaction(pool, assert.fail))
    await assert.rejects(refused, { name: "FenceError", message: /repair the fence/ })
  },
}

const inPostgreSQL = {
  async "fails after an error that was swallowed"({ pool, account }) {
    const swallowing = account.holder(1).transaction(pool, async (tx) => {
      await tx.query(account.set(90))
      await tx.query("SELECT 1 / 0").catch(() => {})
    })
    await assert.rejects(swallowing, { code: "25P02" })
  },

  async "is uncertain if its lock is lost and its commit fails"({ t, pool, account, db }) {
    const blocker = await pool.connect()
    await blocker.query(`BEGIN; ${account.note}`)

    const lock = await newClient(t).acquire(account.name)
    const committing = lock.transaction(pool, (tx) => tx.query(account.note))
    const failed = assert.rejects(committing, UncertainError)
    await db.blocked()

    await lose(lock)
    await db.query(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity
      WHERE datname = current_database() AND wait_event_type = 'Lock'`)
    await failed.finally(() => blocker.release(true))
  },

  async "is uncertain if its commit gets no answer"({ pool, account, db }) {
    const blocker = await pool.connect()
    await blocker.query(`BEGIN; ${account.note}`)

    const committing = account.holder(1).transaction(pool, (tx) => tx.query(account.note))
    const failed = assert.rejects(committing, UncertainError)
    await db.blocked()

    await db.query(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity
      WHERE datname = current_database() AND wait_event_type = 'Lock'`)
    await failed.finally(() => blocker.release(true))
  },

  async "tells a refused commit by its state"({ pool, account, db }) {
    await db.query(`CREATE TABLE failures (state text);
      CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN RAISE USING ERRCODE = NEW.state; END';
      CREATE CONSTRAINT TRIGGER fail AFTER INSERT ON failures
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fail()`)
    const failWith = (code) =>
      account
        .holder(1)
        .transaction(pool, (tx) => tx.query("INSERT INTO failures VALUES ($1)", [code]))

    for (const code of ["40001", "40P01", "P0001"]) await assert.rejects(failWith(code), { code })
    for (const code of ["40003", "57014"]) await assert.rejects(failWith(code), UncertainError)
  },

  async "notices a lost commit after a rollback"({ t, account, db }) {
    const pool = db.pool(t, 1)
    await account.holder(1).transaction(pool, () => {})

    let restored
    const failing = account.holder(1).transaction(pool, () => {
      // This gets the pool's only connection right after the rollback.
      restored = pool.query(`DELETE FROM ${db.fenceTable} WHERE guard = '${account.name}'`)
      return decline()
    })

    await assert.rejects(failing, (e) => e instanceof FenceLostError && isDeclined(e.cause))
    await restored
  },

  async "fails a lock's function that does not await it"({ t, pool, account }) {
    const client = newClient(t)
    const acquiring = async (work) => {
      const lock = await client.acquire(account.name)
      await work(lock)
      await lock.release()
    }

    for (const underLock of [
      (work) => client.lock(account.name, work),
      (work) => client.once(account.name, work, { tick: TICK }),
      acquiring,
    ]) {
      let running
      const forgetful = async (lock) => void (running = await startStalled(lock, pool, account))
      await assert.rejects(underLock(forgetful), FenceError)
      await assert.rejects(running.resume(), FenceError)
    }

    assert.equal(await account.balance(), 100)
    assert((await client.once(account.name, () => {}, { tick: TICK })).ran)
  },

  async "does not commit after a lock's function has given up"({ t, pool, account }) {
    let running
    const givingUp = newClient(t).lock(account.name, async (lock) => {
      running = await startStalled(lock, pool, account)
      await decline()
    })

    await assert.rejects(givingUp, isDeclined)
    await assert.rejects(running.resume(), FenceError)
    assert.equal(await account.balance(), 100)
  },

  async "is uncertain if a lock's function ends during the commit"({ t, pool, account, db }) {
    const blocker = await pool.connect()
    await blocker.query(`BEGIN; ${account.note}`)

    let committing
    const hasty = newClient(t).lock(account.name, async (lock) => {
      committing = lock.transaction(pool, (tx) => tx.query(account.note))
      await db.blocked()
    })

    await assert.rejects(hasty, UncertainError).finally(() => blocker.release(true))
    await committing
  },

  async "does not start after its lock's function"({ t, pool, account }) {
    let late
    const work = (expected) => (lock) => {
      const next = new Promise(setImmediate)
      late = assert.rejects(
        next.then(() => lock.transaction(pool, assert.fail)),
        expected,
      )
    }

    const client = newClient(t)
    await client.lock(account.name, work(StaleError))
    await late

    // A job still holds its lock while its outcome is recorded.
    await client.once(account.name, work(FenceError), { every: "1h" })
    await late
  },

  async "stops waiting for the pool when its lock is lost"({ t, account, db }) {
    const pool = db.pool(t, 1)
    const taken = await pool.connect()
    const client = newClient(t)
    const lock = await client.acquire(account.name)

    const refused = assert.rejects(lock.transaction(pool, assert.fail), StaleError)
    await client.close()
    await refused.finally(() => taken.release())

    await pool.query("SELECT 1") // the connection has come back
  },

  async "does not commit once its lock is known to be lost"({ t, pool, account }) {
    const lock = await newClient(t).acquire(account.name)
    const running = await startStalled(lock, pool, account)

    const lost = once(lock.signal, "abort")
    await breakLock(account.name)
    await assert.rejects(lock.put("key", "value"), StaleError) // which is how it finds out
    await lost

    await assert.rejects(running.resume(), StaleError)
    assert.equal(await account.balance(), 100)
  },

  async "does not commit once its second lock has ended"({ t, pool, account }) {
    const client = newClient(t)
    const first = await client.acquire(`a/${account.name}`)
    const release = (lock) => assert.rejects(lock.release(), FenceError)

    for (const [end, expected] of [
      [lose, StaleError],
      [release, FenceError],
    ]) {
      const second = await client.acquire(account.name)
      const ending = transaction(pool, [first, second], async (tx) => {
        await tx.query(account.set(90))
        await end(second)
      })
      await assert.rejects(ending, expected)
    }

    assert.equal(await account.balance(), 100)
  },

  async "refuses wrong arguments"({ t, pool, account }) {
    const holder = account.holder(1)
    const shared = await newClient(t).acquire(account.name, { shared: true })

    await assert.rejects(transaction(pool, shared, assert.fail), FenceError)
    await assert.rejects(transaction(pool, [], assert.fail), TypeError)
    await assert.rejects(transaction(pool, [holder, holder], assert.fail), TypeError)
    await assert.rejects(holder.transaction(undefined, assert.fail), FenceError)
    await assert.rejects(holder.transaction(pool, assert.fail, { isolationLevel: "1;" }), TypeError)
    await assert.rejects(
      holder.transaction(pool, (tx) => tx.release()),
      FenceError,
    )

    for (const text of ["other#1", `${account.name}#0`, `${account.name}#${2n ** 63n}`]) {
      assert.throws(() => Sequencer.parse(text, account), FenceError)
    }
  },

  async "refuses a connection that cannot write"({ t, account, db }) {
    const pool = db.pool(t, 1)
    await pool.query("SET default_transaction_read_only = on")
    const refused = account.holder(1).transaction(pool, assert.fail)
    await assert.rejects(refused, { name: "FenceError", message: /use the primary/ })
  },
}

const inMySQL = {
  // They are the pass, the update, the end of the block and COMMIT, two that turn autocommit off
  // and on, and two for the savepoint.
  async "sends eight statements to update a row"({ t, account, db }) {
    const pool = db.pool(t, 1)
    const update = () => account.holder(1).transaction(pool, (tx) => tx.query(account.set(90)))
    const sent = async () => (await pool.query("SHOW SESSION STATUS LIKE 'Questions'"))[0][0].Value
    await update() // the first call also asks for the dialect

    const before = await sent()
    await update()
    assert.equal((await sent()) - before - 1, 8) // the query counts itself
  },

  async "does not read from a snapshot that the pool's last user has left"({ t, account, db }) {
    const pool = db.pool(t, 1)
    const select = `SELECT id FROM notes WHERE id = ${account.id}`
    await pool.query(`BEGIN; ${select}`)
    await db.query(account.note)

    const [notes] = await account.holder(1).transaction(pool, (tx) => tx.query(select))
    assert.equal(notes.length, 1)
  },

  async "closes the table of every lock"({ t, account, db }) {
    const pool = db.pool(t, 1)
    await transaction(pool, asSecond(account.holder(1)), () => {})
    await assert.rejects(pool.query(account.set(80)), /fencelock: .* refused/)
  },

  async "passes on a deadlock"({ pool, account }) {
    const victim = account.holder(1).transaction(pool, async (tx) => {
      await tx.query("ROLLBACK") // as the server does
      await tx.query("SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213")
    })
    await assert.rejects(victim, { code: "ER_LOCK_DEADLOCK" })
  },

  async "refuses to prepare a statement, which would outlive it"({ pool, account }) {
    const preparing = account.holder(1).transaction(pool, (tx) => tx.prepare(account.set(90)))
    await assert.rejects(preparing, { name: "FenceError", message: /use execute/ })
  },

  async "writes nothing after a rollback that was ignored"({ t, account, db }) {
    const pool = db.pool(t, 1)
    const ignoring = account.holder(1).transaction(pool, async (tx) => {
      await tx.query("ROLLBACK") // as the server does after a deadlock
      await tx.query(account.note)
    })
    await assert.rejects(ignoring, UncertainError)
    assert.equal(await account.notes(), 0)

    await pool.query(account.note)
    assert.equal(await account.notes(), 1, "autocommit is on again")
  },

  async "has the isolation level that was asked for"({ pool, account, db }) {
    const count = async (tx) => (await tx.query("SELECT id FROM notes"))[0].length
    const seesNewRow = async (tx) => {
      const before = await count(tx)
      await db.query(account.note)
      return (await count(tx)) > before
    }

    const options = { isolationLevel: "read committed" }
    assert(await account.holder(1).transaction(pool, seesNewRow, options))
  },
}

const setups = [
  ["in PostgreSQL", "postgresql", {}, { ...everywhere, ...inPostgreSQL }],
  ["behind PgBouncer", "postgresql", { bouncer: true, settings: PRODUCTION }, everywhere],
  ["in MariaDB", "mysql", {}, { ...everywhere, ...inMySQL }],
]

describe("a transaction", { concurrency: true, timeout: 300_000 }, () => {
  for (const [where, dialect, options, tests] of setups) {
    it(where, async (t) => {
      const db = await database(t, dialect, options)
      const pool = db.pool(t)
      for (const [title, test] of Object.entries(tests)) {
        await t.test(title, async (t) => test({ t, db, pool, account: await db.account() }))
      }
    })
  }

  for (const dialect of ["postgresql", "mysql"]) {
    it(`does not wait for itself for ever in ${dialect}`, async (t) => {
      const db = await database(t, dialect)
      const nest = async (pool) => {
        const account = await db.account()
        const holder = account.holder(1)
        const write = (tx) => tx.query(account.set(90))
        const nested = holder.transaction(pool, () => holder.transaction(pool, write))
        await assert.rejects(nested, { name: "FenceError", message: /inside another transaction/ })
        assert.equal(await account.balance(), 100)

        let later
        await holder.transaction(pool, () => void (later = holder.transaction(pool, write)))
        await later
        assert.equal(await account.balance(), 90)
      }
      await Promise.all([nest(db.pool(t, 1)), nest(db.pool(t, 2))]) // at the pool, and at the fence
    })
  }

  it("gives up the pass after a rollback if the pool stays empty", async (t) => {
    const db = await database(t, "postgresql")
    const account = await db.account()
    const pool = db.pool(t, 1)

    let taken
    const failing = account.holder(2).transaction(pool, () => {
      taken = pool.connect()
      return decline()
    })
    await assert.rejects(failing, isDeclined)
    await taken.then((connection) => connection.release())

    // The abandoned pass has no effect, but the receipts still protect this process.
    await account.holder(1).transaction(pool, (tx) => tx.query(account.set(600)))
    await assert.rejects(account.holder(2).transaction(pool, assert.fail), StaleError)
  })

  it("waits a minute for the fence or the pool, but longer for its function", async (t) => {
    const db = await database(t, "postgresql")
    const account = await db.account()
    const stalled = await startStalled(account.holder(1), db.pool(t), account)

    const source = `import assert from "node:assert/strict"
      import net from "node:net"
      import { mock } from "node:test"
      import pg from "pg"
      import { ConflictError, Sequencer } from "fencelock"

      const pool = new pg.Pool({ connectionString: "${db.url}", max: 1, idleTimeoutMillis: 0 })
      const holder = new Sequencer("${account.name}", 1n)
      mock.timers.enable({ apis: ["setTimeout"] })
      // The client's timers are the timeouts of sockets. Put those on the fake clock.
      net.Socket.prototype.setTimeout = function (delay, callback) {
        clearTimeout(this.timer)
        this.timer = delay > 0 ? setTimeout(callback, delay) : undefined
      }

      const atFence = holder.transaction(pool, assert.fail)
      const { uptime } = process
      process.uptime = () => uptime() + 60
      await assert.rejects(atFence, (e) => e instanceof ConflictError && e.cause.code === "55P03")

      await new Sequencer("other", 1n).transaction(pool, async () => {
        const atPool = holder.transaction(pool, assert.fail)
        mock.timers.tick(62_000)
        await assert.rejects(atPool, ConflictError)
      })
      await pool.query("SELECT 1") // the connection has come back
      await pool.end()`

    await startProgram(t, source).exits().finally(stalled.resume)
  })

  it("finds a fence in another schema, and says if there is none", async (t) => {
    const db = await database(t, "postgresql", { schema: "public" })
    const account = await db.account()
    const missing = account.holder(1).transaction(db.pool(t), assert.fail)
    await assert.rejects(missing, { name: "FenceError", message: /FENCELOCK_SQL_SCHEMA/ })

    const source = `import pg from "pg"
      import { lock } from "fencelock"
      const pool = new pg.Pool({ connectionString: "${db.url}" })
      await lock("${account.name}", (l) => l.transaction(pool, (tx) => tx.query("${account.set(90)}")))
      await pool.end()`

    await startProgram(t, source, { env: { FENCELOCK_SQL_SCHEMA: "public" } }).exits()

    const misspelled = startProgram(t, source, { env: { FENCELOCK_SQL_SCHEMA: "Public" } })
    assert.match(await misspelled.exits(1), /want up to 63 lowercase letters/)
    assert.equal(await account.balance(), 90)
  })
})
