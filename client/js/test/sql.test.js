import assert from "node:assert/strict"
import { AsyncResource } from "node:async_hooks"
import { describe, it } from "node:test"
import { promisify } from "node:util"
import { FenceError, LostError, Sequencer, StaleError, UncertainError } from "fencelock"
import { FenceLostError, fence, transaction, unfenced } from "fencelock"
import { database } from "./databases.js"
import { breakLock, connect, deferred, unique } from "./support.js"

const PRODUCTION = [
  "lock_timeout = '500ms'",
  "statement_timeout = '90s'",
  "idle_in_transaction_session_timeout = '120s'",
  "default_transaction_isolation = 'serializable'",
]

const setups = {
  PostgreSQL: { dialect: "postgresql" },
  "PgBouncer, as in production": { dialect: "postgresql", bouncer: true, settings: PRODUCTION },
  MariaDB: { dialect: "mysql" },
  SQLite: { dialect: "sqlite" },
}

const set = (balance) => `UPDATE accounts SET balance = ${balance}`
const held = (name, token) => new Sequencer(name, BigInt(token))

const TICK = new Date("2026-01-31T02:00:00Z")

// Sends a statement as a program does. The query functions of databases.js are not watched.
function direct(connection, sql) {
  if ("processID" in connection || "totalCount" in connection) return connection.query(sql)
  return promisify(connection.query ?? connection.all).call(connection, sql)
}

// The transaction of an ORM: it begins, commits, rolls back, and starts over after a conflict.
async function ownTransaction(query, work) {
  for (;;) {
    await query("BEGIN")
    try {
      await work()
      return await query("COMMIT")
    } catch (error) {
      await query("ROLLBACK").catch(() => {})
      if (error.errno !== 1213 && error.code !== "40001") throw error
    }
  }
}

// Runs the tests of one database one by one, each with a balance of 100.
function suite(title, setup, define) {
  it(title, async (t) => {
    const db = await database(t, setup)
    const client = connect(t)
    const tests = []
    define({ db, client, test: (name, run) => tests.push([name, run]) })
    for (const [name, run] of tests) {
      await t.test(name, async () => {
        await db.query(set(100))
        const opened = await db.open()
        // After a failure, an open transaction would make all later tests wait.
        await run(opened).finally(() => opened.query("ROLLBACK").catch(() => {}))
      })
    }
  })
}

describe("the fence", { concurrency: 4, timeout: 300_000 }, () => {
  it("can be in another schema", async (t) => {
    const db = await database(t, { dialect: "postgresql", flags: ["--schema", "public"] })
    const { connection, query } = await db.open()
    const options = { schema: "public" }
    await connect(t).lock(unique(), async (lock) => {
      await assert.rejects(lock.transaction("postgresql", connection, () => {}), /option schema/)
      await lock.transaction("postgresql", connection, (tx) => tx.query(set(90)), options)
      await ownTransaction(query, () => lock.fence("postgresql", connection, options))
    })
  })

  for (const [title, setup] of Object.entries(setups)) {
    suite(`in ${title}`, setup, ({ db, client, test }) => {
      const { dialect } = setup
      const overtake = async (name) => {
        await breakLock(name)
        const { connection } = await db.open()
        await client.lock(name, (lock) =>
          lock.transaction(dialect, connection, (tx) => tx.query(set(500))),
        )
      }

      test("refuses a late write, however it is called", async ({ connection, query }) => {
        const ways = [
          (lock) => lock.transaction(dialect, connection, (tx) => tx.query(set(90))),
          (lock) => lock.transaction(dialect, { query, singleConnection: true }, () => {}),
          (lock) => ownTransaction(query, () => lock.fence(dialect, connection)),
          (lock) => ownTransaction(query, () => lock.fence(dialect, (sql) => query(sql))),
          (lock) => ownTransaction(query, () => lock.fence(dialect, query, () => query(set(90)))),
        ]
        for (const write of ways) {
          const lock = await client.acquire(`${unique()}/it's?$1 ü😀\\`)
          await write(lock)
          await overtake(lock.name)
          await assert.rejects(write(lock), StaleError)
          assert.equal(lock.held, false)
          await assert.rejects(write(lock), StaleError) // now without asking the database
          assert.equal(await db.balance(), 500)
        }
      })

      test("keeps all 63 bits of a token, and checks whose it is", async ({ connection }) => {
        const name = unique()
        const pass = (guard) => transaction(dialect, connection, guard, () => {})
        await pass(held(name, 2n ** 53n + 1n))
        await assert.rejects(pass(held(name, 2n ** 53n)), StaleError) // the same, as a Number
        await pass(held(name, "9223372036854775807"))
        await assert.rejects(pass(held(name, "9223372036854775806")), StaleError)
        const wrong = [undefined, "other#1", `${name}#1/shared`, `${name}#1);--`, "%#1"]
        for (const sequencer of [...wrong, `${name}#${2n ** 63n}`]) {
          assert.throws(() => Sequencer.parse(sequencer, { name }), /FenceError: got no sequencer/)
        }
        await assert.rejects(pass(await client.acquire(name, { shared: true })), FenceError)
      })

      test("names the cure if the cluster is newer than the database", async ({ connection }) => {
        const lock = await client.acquire(unique())
        await transaction(dialect, connection, held(lock.name, 2n ** 62n), () => {})
        await assert.rejects(
          lock.transaction(dialect, connection, assert.fail),
          (error) => error instanceof FenceError && /--token-floor/.test(error.message),
        )
      })

      test("refuses whatever would not be fenced", async ({ connection, query }) => {
        const lock = await client.acquire(unique())
        const refused = (tx, message) =>
          assert.rejects(lock.fence(dialect, tx), { name: "FenceError", message })
        await refused(connection, /no transaction/)
        await refused((sql) => query(sql), /no transaction/)
        await ownTransaction(query, async () => {
          await refused(async (sql) => void query(sql), /did not return the rows/)
          await refused((sql) => ({ sql }), /did not return the rows/)
          await refused({ query }, /not known to be one connection/)
          await refused(undefined, /not known to be one connection/)
          if (db.pool) await refused(db.pool(), /is a pool/)
        })
        if (db.pool) await assert.rejects(lock.transaction(dialect, db.pool(), () => {}), /handle/)
        await lock.release()
        await assert.rejects(lock.transaction(dialect, connection, assert.fail), /was released/)
      })

      test("leaves the caller's open transaction alone", async ({ connection, query }) => {
        const guard = held(unique(), 1)
        const refused = (why) =>
          assert.rejects(transaction(dialect, connection, guard, assert.fail), why)
        await ownTransaction(query, async () => {
          await query(set(90))
          await refused(/already in a transaction/)
        })
        assert.equal(await db.balance(), 90)
        await transaction(dialect, connection, held(unique(), 1), () => refused(/is using/))
        await query(set(80)) // autocommit is back
        assert.equal(await db.balance(), 80)
      })

      test("refuses the other branch of a Promise.all that has failed", async ({ connection }) => {
        const lock = await client.acquire(unique())
        const slow = deferred()
        let branch
        const failing = lock.transaction(dialect, db.pool?.() ?? connection, async (tx) => {
          await tx.query(set(95))
          branch = slow.promise.then(() => tx.query(set(90)))
          await Promise.all([branch, Promise.reject(new Error("the mail server is down"))])
        })
        await assert.rejects(failing, /mail server/)
        assert.equal(await db.balance(), 100)
        await overtake(lock.name)
        slow.resolve()
        await assert.rejects(branch, /has ended/)
        assert.equal(await db.balance(), 500)
      })

      test("allows savepoints after it, but notices one before", async ({ connection, query }) => {
        const guard = held(unique(), 1)
        await transaction(dialect, connection, guard, async (tx) => {
          await tx.query(set(90))
          await tx.query("SAVEPOINT later")
          await tx.query(set(0))
          await tx.query("ROLLBACK TO SAVEPOINT later")
        })
        const undone = ownTransaction(query, async () => {
          await query("SAVEPOINT earlier")
          await fence(dialect, connection, guard, async () => {
            await query("ROLLBACK TO SAVEPOINT earlier")
            await query(set(0))
          })
        })
        await assert.rejects(undone, UncertainError)
        assert.equal(await db.balance(), 90)
      })

      test("can be passed again inside its own block", async ({ connection, query }) => {
        const guard = held(unique(), 1)
        const fenced = (work) => fence(dialect, (sql) => query(sql), guard, work)
        const inner = () => fenced((tx) => tx.query(set("balance - 10")))
        const outer = () => fence(dialect, connection, guard, inner)
        await transaction(dialect, connection, guard, outer)
        await ownTransaction(query, () => fenced(inner))
        assert.equal(await db.balance(), 80)
      })

      test("refuses a transaction inside another of the same lock", async ({ connection }) => {
        const guard = held(unique(), 1)
        const pool = db.pool?.() ?? connection
        const run = (work) => transaction(dialect, pool, guard, (tx) => work(tx))
        await assert.rejects(run(() => run(assert.fail)), /FenceError.*inside another transaction/)
      })

      test("reports a commit also if the function then throws", async ({ connection, query }) => {
        const guard = held(unique(), 1)
        const cause = new Error("declined")
        const work = async (tx) => {
          await tx.query(set("balance - 10"))
          if (dialect === "postgresql") await tx.query("SELECT 1; COMMIT")
          else await query("COMMIT")
          throw cause
        }
        for (const run of [
          () => ownTransaction(query, () => fence(dialect, connection, guard, work)),
          () => transaction(dialect, connection, guard, work),
        ]) {
          await assert.rejects(run, { name: "UncertainError", cause })
          if (dialect === "postgresql") continue
          assert.equal((await query("SELECT * FROM fencelock_fence WHERE entered")).length, 0)
        }
        assert.equal(await db.balance(), 80)
      })

      test("refuses a commit in the block, or reports it", async ({ connection, query }) => {
        const lock = await client.acquire(unique())
        let refusal // an assertion that fails in the block would become the UncertainError
        const committing = lock.transaction(dialect, connection, async (tx) => {
          refusal = await tx.query("/* done */ commit").catch((error) => error)
          await query("COMMIT")
          await overtake(lock.name)
        })
        await assert.rejects(committing, UncertainError)
        assert.match(String(refusal), /would end/)
        assert.equal(await db.balance(), 500)
      })

      test("takes several locks in any order", async () => {
        const guards = [held(unique(), 2), held(unique(), 2)]
        const withdraw = async (locks) => {
          const { connection } = await db.open()
          // Equal tokens evict nobody, and so may meet the production lock_timeout.
          const attempt = () =>
            transaction(dialect, connection, locks, (tx) => tx.query(set("balance - 10"))).catch(
              (error) => (/55P03|40001/.test(error.code) ? attempt() : Promise.reject(error)),
            )
          return attempt()
        }
        const reversed = [...guards].reverse()
        await Promise.all([guards, reversed, guards, reversed].map(withdraw))
        await assert.rejects(withdraw([guards[0], held(guards[1].name, 1)]), StaleError)
        assert.equal(await db.balance(), 60)
      })

      test("is uncertain if it can neither roll back nor close", async ({ query }) => {
        const deaf = (sql) => (sql === "ROLLBACK" && written ? assert.fail("timeout") : query(sql))
        let written = false
        const connection = { query: deaf, singleConnection: true }
        const failing = transaction(dialect, connection, held(unique(), 1), () => {
          written = true
          throw new Error("declined")
        })
        await assert.rejects(failing, /UncertainError.*close the connection/)
        await query("ROLLBACK")
      })

      test("tells a live holder to take the lock again after a restore", async ({ connection }) => {
        const pass = (lock) => lock.transaction(dialect, connection, () => {})
        const lock = await client.acquire(unique())
        const { token } = await client.acquire(unique())
        const floor = dialect === "postgresql" ? "fencelock.floor" : "fencelock_floor"
        await db.query(`INSERT INTO ${floor} VALUES ('${lock.name}', ${token})`)
        await assert.rejects(pass(lock), StaleError)
        await lock.release()
        await client.lock(lock.name, pass)
      })

      test("notices an older holder after a rollback", async ({ connection, query }) => {
        const name = unique()
        await query("BEGIN")
        await fence(dialect, connection, held(name, 2))
        await query("ROLLBACK")
        await transaction(dialect, connection, held(name, 1), (tx) => tx.query(set(110)))
        await assert.rejects(
          transaction(dialect, connection, held(name, 2), assert.fail),
          /StaleError: another holder/,
        )
      })

      test("tells a holder that its commit is gone", async ({ connection, query }) => {
        const own = held(unique(), 1)
        await transaction(dialect, connection, own, () => {})
        await query("BEGIN")
        await fence(dialect, connection, own)
        await query("ROLLBACK") // which loses nothing
        await transaction(dialect, connection, own, () => {})
        const table = dialect === "postgresql" ? "fencelock.fence" : "fencelock_fence"
        await query(`UPDATE ${table} SET passes = 1 WHERE guard = '${own.name}'`)
        await assert.rejects(transaction(dialect, connection, own, assert.fail), FenceLostError)
      })

      test("stays raised after a function that throws", async ({ connection }) => {
        const name = unique()
        const declined = new Error("declined")
        const failing = transaction(dialect, connection, held(name, 2), () => {
          throw declined
        })
        await assert.rejects(failing, (error) => error === declined)
        await assert.rejects(transaction(dialect, connection, held(name, 1), () => {}), StaleError)
      })

      test("lets no transaction outlive its lock", async ({ connection, query }) => {
        const byHand = async (name, work) => {
          const lock = await client.acquire(name)
          await work(lock)
          await lock.release()
        }
        const name = unique()
        const ways = [
          (work) => client.lock(name, work),
          (work) => client.once(name, work, { tick: TICK }),
          (work) => byHand(name, work),
          (work) => client.lock(name, (lock) => work(lock).then(() => breakLock(name))),
        ]
        for (const underLock of ways) {
          for (const tx of [connection, query]) {
            await query("BEGIN")
            const write = (lock) => lock.fence(dialect, tx).then(() => query(set(90)))
            await assert.rejects(underLock(write), /FenceError.*Take the lock first/)
            await query("COMMIT")
            assert.equal(await db.balance(), 100)
          }
        }
        assert.equal((await client.once(name, () => {}, { tick: TICK })).ran, true)

        await query("BEGIN")
        const failing = client.lock(name, async (lock) => {
          await lock.fence(dialect, connection, (tx) => tx.query(set(90)))
          throw new Error("declined")
        })
        await assert.rejects(failing, /declined/)
        await assert.rejects(direct(connection, "COMMIT"), FenceError)
        await query("COMMIT")
        assert.equal(await db.balance(), 100)
      })

      test("does not harm the connection's next transaction", async ({ connection, query }) => {
        for (const tx of [connection, query]) {
          await client.lock(unique(), async (lock) => {
            await ownTransaction(query, () => lock.fence(dialect, tx))
            await query("BEGIN")
            await query(set("balance - 10"))
          })
          await direct(connection, "COMMIT")
        }
        assert.equal(await db.balance(), 80)
      })

      test("takes an ORM's refusal for the end of its transaction", async ({ query }) => {
        await client.lock(unique(), async (lock) => {
          let done = false
          const raw = (sql) => (done ? Promise.reject(new Error(`${sql} - too late`)) : query(sql))
          await ownTransaction(query, () => lock.fence(dialect, raw))
          done = true
        })
      })

      test("rolls back a transaction that is not awaited", async ({ connection }) => {
        const forgetful = client.lock(unique(), async (lock) => {
          const written = deferred()
          lock.transaction(dialect, db.pool?.() ?? connection, async (tx) => {
            written.resolve(await tx.query(set(90)))
            await deferred().promise
          })
          await written.promise
        })
        await assert.rejects(forgetful, /FenceError.*await the whole transaction/)
        await db.query(set("balance + 1")) // which would wait for an open transaction
        assert.equal(await db.balance(), 101)
      })

      test("refuses once inside a transaction", async ({ connection, query }) => {
        const job = () => client.once(unique(), assert.fail, { tick: TICK })
        const refused = (work) => assert.rejects(client.lock(unique(), work), /FenceError: once/)
        await refused((lock) => lock.transaction(dialect, connection, job))
        await refused((lock) => ownTransaction(query, () => lock.fence(dialect, query).then(job)))
        await client.lock(unique(), async (lock) => {
          await ownTransaction(query, () => lock.fence(dialect, query))
          await client.once(unique(), () => {}, { tick: TICK })
        })
      })

      test("refuses to be overtaken by a statement", async ({ connection, query }) => {
        const send = (sql) => direct(connection, sql)
        for (const [run, hasty] of [
          [send, (lock) => (lock.fence(dialect, connection), send(set(90)))],
          [send, (lock) => Promise.all([lock.fence(dialect, connection), send(set(90))])],
          [query, (lock) => (lock.fence(dialect, query), query(set(90)))],
        ]) {
          const work = (lock) => ownTransaction(run, () => hasty(lock))
          await assert.rejects(client.lock(unique(), work), /FenceError: the fence was not awaited/)
          assert.equal(await db.balance(), 100)
          await send(set(100)) // the connection is usable again
        }
      })

      test("refuses a late branch that uses the connection itself", async ({ connection }) => {
        const send = (sql) => direct(connection, sql)
        let slow, branch
        const work = () => {
          slow = deferred()
          branch = slow.promise.then(() => send(set(90)))
          return Promise.all([branch, Promise.reject(new Error("the mail server is down"))])
        }
        const arrives = () => {
          slow.resolve()
          return assert.rejects(branch, /FenceError: the fenced transaction has ended/)
        }
        const own = (lock) => ownTransaction(send, () => lock.fence(dialect, connection).then(work))
        for (const failing of [
          own,
          (lock) => lock.transaction(dialect, connection, work),
          (lock) => ownTransaction(send, () => lock.fence(dialect, connection, work)),
        ]) {
          await client.lock(unique(), (lock) => failing(lock).catch(arrives))
          await assert.rejects(client.lock(unique(), failing), /mail server/)
          await ownTransaction(send, arrives) // that of the connection's next user
          assert.equal(await db.balance(), 100)
        }
      })

      test("refuses a write after the commit, until it is fenced again", async ({ connection }) => {
        const send = (sql) => direct(connection, sql)
        const withdraw = () => send(set("balance - 10"))
        const ways = [
          (lock) => ownTransaction(send, () => lock.fence(dialect, connection).then(withdraw)),
          (lock) => ownTransaction(send, () => lock.fence(dialect, send).then(withdraw)),
          (lock) => lock.transaction(dialect, connection, withdraw),
        ]
        const late = /FenceError: the fenced transaction has ended/
        for (const order of [ways, [...ways].reverse()]) {
          await client.lock(unique(), async (lock) => {
            for (const fenced of order) {
              await fenced(lock)
              await assert.rejects(withdraw, late)
              await assert.rejects(ownTransaction(send, withdraw), late)
              await ownTransaction(send, () => send("SELECT 1"))
            }
          })
        }
        assert.equal(await db.balance(), 40)

        if (!db.pool) return
        const pool = db.pool()
        await client.lock(unique(), async (lock) => {
          await lock.transaction(dialect, pool, (tx) => tx.query(set(30)))
          await assert.rejects(direct(pool, set(0)), /FenceError: a query on the pool/)
          await direct(pool, "SELECT 1")
        })
        await direct(pool, set(20))
      })

      test("calls no work complete that was rolled back", async ({ connection }) => {
        const send = (sql) => direct(connection, sql)
        const own = async (lock, ...statements) => {
          await send("BEGIN")
          await lock.fence(dialect, connection)
          for (const statement of [set(90), ...statements]) await send(statement).catch(() => {})
        }
        const declined = (tx) => tx.query(set(90)).then(assert.fail)
        const read = (lock) => lock.transaction(dialect, connection, (tx) => tx.query("SELECT 1"))
        const jobs = [
          (lock) => own(lock, "ROLLBACK"),
          (lock) => lock.transaction(dialect, connection, declined).catch(() => read(lock)),
          () => client.lock(unique(), (inner) => own(inner, "ROLLBACK")),
        ]
        if (dialect !== "mysql") {
          jobs.push(async (lock) => {
            const write = `WITH a AS (SELECT 'x!') ${set(1)} WHERE 'a' = 'a'`
            const work = (tx) => tx.query(write).then(assert.fail)
            await lock.transaction(dialect, connection, work).catch(() => {})
          })
          const insert = dialect === "sqlite" ? "INSERT OR ROLLBACK" : "INSERT"
          jobs.push((lock) => own(lock, `${insert} INTO accounts VALUES (42, 0)`, "COMMIT"))
        }
        if (dialect === "postgresql") {
          const table = "CREATE TABLE twice (id INT UNIQUE DEFERRABLE INITIALLY DEFERRED)"
          const refused = [table, "INSERT INTO twice VALUES (1), (1)", "COMMIT"]
          jobs.push((lock) => own(lock, ...refused, "BEGIN", "COMMIT"))
        }
        const name = unique()
        for (const job of jobs) {
          const run = client.once(name, job, { tick: TICK })
          await assert.rejects(run, /FenceError.*has not committed/)
          const lost = client.lock(name, (lock) => job(lock).then(() => breakLock(name)))
          await assert.rejects(lost, { name: "LostError", completed: false })
        }
        assert.equal(await db.balance(), 100)
        const retrying = (lock) => own(lock, "ROLLBACK").then(() => own(lock, "COMMIT"))
        assert.equal((await client.once(name, retrying, { tick: TICK })).ran, true)
      })

      test("calls no inner lock's work complete in a transaction", async ({ connection }) => {
        const send = (sql) => direct(connection, sql)
        const inner = () => client.lock(unique(), ({ name }) => breakLock(name))
        await client.lock(unique(), async (lock) => {
          const own = () => ownTransaction(send, () => lock.fence(dialect, connection).then(inner))
          await assert.rejects(own, { name: "LostError", completed: false })
          const ours = lock.transaction(dialect, connection, inner)
          await assert.rejects(ours, { name: "LostError", completed: false })
          await assert.rejects(inner, { name: "LostError", completed: true })
        })
      })

      test("does not repeat a job that has committed, or only read", async ({ connection }) => {
        const send = (sql) => direct(connection, sql)
        const deposit = (lock) =>
          lock.transaction(dialect, connection, (tx) => tx.query(set("balance + 10")))
        const rolledBack = async (lock, statement) => {
          await send("BEGIN")
          await lock.fence(dialect, connection)
          await send(statement)
          await send("ROLLBACK")
        }
        for (const job of [
          (lock) => deposit(lock).then(() => rolledBack(lock, set(0))),
          (lock) => rolledBack(lock, "SELECT 1"),
          (lock) => rolledBack(lock, "WITH a AS (SELECT 'delete' AS action) SELECT * FROM a"),
        ]) {
          const name = unique()
          assert.equal((await client.once(name, job, { tick: TICK })).ran, true)
          assert.equal((await client.once(name, job, { tick: TICK })).ran, false)
        }
        assert.equal(await db.balance(), 110)
      })

      test("takes turns with the other users of a connection", async ({ connection }) => {
        const add = (amount) => direct(connection, set(`balance + ${amount}`))
        const bystander = AsyncResource.bind(add)
        const writes = Array.from({ length: 20 }, () => add(1)) // still under way at the BEGIN
        const declined = async (tx) => {
          writes.push(bystander(100))
          await tx.query(set(0))
          await add(5) // its own statement must not wait
          throw new Error("declined")
        }
        const deposit = (tx) => tx.query(set("balance + 1000"))
        const results = await Promise.allSettled(
          [declined, deposit, declined, deposit].map((work) =>
            transaction(dialect, connection, held(unique(), 1), work),
          ),
        )
        await Promise.all(writes)
        const failures = results.map(({ reason }) => reason?.message)
        assert.deepEqual(failures, ["declined", undefined, "declined", undefined])
        assert.equal(await db.balance(), 2320)
      })

      test("keeps others out of a transaction of the caller's", async ({ connection }) => {
        const send = (sql) => direct(connection, sql)
        const bystander = AsyncResource.bind(() => send(set(90)))
        await client.lock(unique(), async (lock) => {
          await ownTransaction(send, async () => {
            await lock.fence(dialect, connection)
            await assert.rejects(bystander, /FenceError.*somebody else's/)
          })
          await bystander()
        })
      })

      test("refuses a connection that cannot write", async ({ connection, query }) => {
        if (dialect === "sqlite") await query("PRAGMA query_only = 1")
        await query(dialect === "sqlite" ? "BEGIN" : "START TRANSACTION READ ONLY")
        await assert.rejects(fence(dialect, connection, held(unique(), 1)), /FenceError.*replica/)
        await query("ROLLBACK")
      })

      if (dialect === "sqlite") {
        test("refuses a prepared statement that would jump the queue", async ({ connection }) => {
          await transaction(dialect, connection, held(unique(), 1), () => {})
          const prepared = connection.prepare(set(90))
          const run = promisify(prepared.run).bind(prepared)
          const bystander = AsyncResource.bind(async () => {
            assert.throws(() => connection.prepare(set(90)).finalize(), /FenceError.*its turn/)
            await assert.rejects(run, /FenceError.*its turn/)
          })
          try {
            await transaction(dialect, connection, held(unique(), 1), bystander)
            assert.equal(await db.balance(), 100)
            await run()
            assert.equal(await db.balance(), 90)
          } finally {
            prepared.finalize()
          }
        })

        test("sends nothing after an error that has rolled back", async ({ connection }) => {
          const swallowing = transaction(dialect, connection, held(unique(), 1), (tx) =>
            Promise.allSettled([
              tx.query("INSERT OR ROLLBACK INTO accounts VALUES (42, 0)"),
              tx.query(set(0)),
            ]),
          )
          await assert.rejects(swallowing, UncertainError)
          assert.equal(await db.balance(), 100)
        })
        return
      }

      test("evicts a holder that has stalled in its transaction", async ({ connection, query }) => {
        const lock = await client.acquire(unique())
        const stalled = lock.transaction(dialect, db.pool(), async (tx) => {
          await tx.query(set(95))
          await breakLock(lock.name)
          const next = await client.acquire(lock.name)
          await ownTransaction(query, async () => {
            await next.fence(dialect, connection)
            await query(set(500))
          })
          await tx.query(set(90))
        })
        await assert.rejects(stalled, LostError)
        assert.equal(await db.balance(), 500)
      })

      test("evicts a holder from a transaction of its own", async ({ connection, query }) => {
        const lock = await client.acquire(unique())
        await query("BEGIN")
        await lock.fence(dialect, connection)
        await overtake(lock.name)
        await assert.rejects(query(set(90)))
        assert.equal(await db.balance(), 500)
      })

      test("does not roll back the writes of a pool's other users", async () => {
        const pool = db.pool()
        const write = () => new Promise((resolve) => pool.query(set(90), resolve))
        const otherUser = AsyncResource.bind(write)
        const declined = transaction(dialect, pool, held(unique(), 1), async (tx) => {
          await tx.query("SELECT 1")
          assert.match(String(await write()), /FenceError: a query on the pool/)
          await otherUser()
          throw new Error("declined")
        })
        await assert.rejects(declined, /declined/)
        assert.equal(await db.balance(), 90)
      })

      test("refuses a late branch's write on the pool, and nobody else's", async () => {
        const pool = db.pool(2)
        const slow = deferred()
        const add = (amount) => direct(pool, set(`balance + ${amount}`))
        let branch, audit
        await client.lock(unique(), async (lock) => {
          // Both sockets are opened in the lock's context, and only one is fenced.
          await Promise.all([direct(pool, "SELECT 1"), direct(pool, "SELECT 1")])
          await lock.transaction(dialect, pool, (tx) => tx.query("SELECT 1"))
          branch = slow.promise.then(() => add(1000))
          audit = slow.promise.then(() => unfenced(() => add(1)))
        })
        slow.resolve()
        await assert.rejects(branch, /FenceError: a query on the pool/)
        await audit

        // Both strangers update the same row, so a serializable database may refuse the later one.
        const addAgain = (error) => (error.code === "40001" ? add(10) : Promise.reject(error))
        const stranger = (resolve) =>
          (pool.getConnection ?? pool.connect).call(pool, (_, connection) =>
            connection.query("SELECT 1", () => {
              resolve(add(10).catch(addAgain))
              connection.release()
            }),
          )
        await Promise.all([new Promise(stranger), new Promise(stranger)])
        assert.equal(await db.balance(), 121)
      })

      test("leaves the events of a socket that it has opened to others", async () => {
        const pool = db.pool()
        await client.lock(unique(), (lock) => lock.transaction(dialect, pool, (tx) => tx))
        const connection = await promisify(pool.getConnection ?? pool.connect).call(pool)
        await new Promise((resolve) => {
          const write = () => resolve(direct(pool, set(90)))
          if (dialect === "mysql") connection.query("SELECT 1").once("result", write)
          else connection.once("notice", write).query("DO 'BEGIN RAISE NOTICE ''hello''; END'")
        }).finally(() => connection.release())
        assert.equal(await db.balance(), 90)
      })

      test("refuses a function that leads to a pool", async () => {
        const pool = db.pool()
        const query = (sql) => direct(pool, sql)
        await query("BEGIN")
        await assert.rejects(fence(dialect, query, held(unique(), 1)), /several connections/)
      })

      test("serves a pool's next users, in whatever context it calls them", async () => {
        const pool = db.pool(1)
        const take = promisify(pool.getConnection ?? pool.connect).bind(pool)
        const write = AsyncResource.bind(() => direct(pool, set("balance + 1")))
        const withCallback = AsyncResource.bind((resolve) =>
          (pool.getConnection ?? pool.connect).call(pool, (_, connection) =>
            resolve(direct(connection, set("balance + 1")).finally(() => connection.release())),
          ),
        )
        let waiting
        await client.lock(unique(), async (lock) => {
          const connection = await take()
          await direct(connection, "BEGIN")
          await lock.fence(dialect, connection)
          waiting = Promise.all([new Promise(withCallback), write()])
          await direct(connection, "ROLLBACK")
          connection.release()
        })
        await waiting
        await write()
        assert.equal(await db.balance(), 103)
      })

      test("does not call an evicted holder's work complete", async ({ connection, query }) => {
        await query("BEGIN")
        const evicted = client.lock(unique(), async (lock) => {
          await lock.fence(dialect, connection)
          await overtake(lock.name)
        })
        await assert.rejects(evicted, UncertainError)
      })

      test("reports a commit without an answer as uncertain", async ({ query }) => {
        const lossy = async (sql) => {
          const rows = await query(sql)
          if (sql === "COMMIT") throw new Error("connection reset")
          return rows
        }
        const connection = { query: lossy, singleConnection: true }
        const write = transaction(dialect, connection, held(unique(), 1), (tx) => tx.query(set(90)))
        await assert.rejects(write, UncertainError)
        assert.equal(await db.balance(), 90)
      })

      test("has the isolation level that was asked for", async ({ connection }) => {
        const read = async (tx) => {
          const result = await tx.query("SELECT balance FROM accounts")
          return (result.rows ?? result)[0].balance
        }
        const change = async (tx) => {
          const before = await read(tx)
          await db.query(set("balance + 1"))
          return (await read(tx)) - before
        }
        const at = (isolation) =>
          transaction(dialect, connection, held(unique(), 1), change, { isolation })
        assert.equal(await at("read committed"), 1)
        assert.equal(await at("repeatable read"), 0)
        await assert.rejects(at("serializable; COMMIT"), TypeError)
      })

      if (dialect === "mysql") {
        test("refuses a statement that might commit", async ({ connection }) => {
          const send = (sql) => direct(connection, sql)
          const drop = "DROP TABLE IF EXISTS absent"
          const limited = "SET STATEMENT max_statement_time = 60 FOR"
          const refused = [drop, `# tidy up\n${drop}`, `/*!40000 ${drop} */`, `${limited} ${drop}`]
          const work = async (query) => {
            await query(`# it's a note\n${limited} ${set(1)} WHERE 'a\\'; DROP it' <> '';`)
            for (const sql of [...refused, "EXECUTE IMMEDIATE 'COMMIT'", "SELECT 2; COMMIT"]) {
              await assert.rejects(query(sql), /FenceError.*might commit/)
            }
            throw new Error("declined")
          }
          for (const job of [
            (lock) => lock.transaction(dialect, connection, (tx) => work(tx.query)),
            (lock) => ownTransaction(send, () => lock.fence(dialect, connection, () => work(send))),
          ]) {
            await assert.rejects(client.lock(unique(), job), /declined/)
            assert.equal(await db.balance(), 100)
          }
          await send(drop)
        })

        test("takes a deadlock that was swallowed for a rollback", async ({ connection }) => {
          const send = (sql) => direct(connection, sql)
          await client.lock(unique(), async (lock) => {
            await send("BEGIN")
            await lock.fence(dialect, connection)
            await send("SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213").catch(() => {})
            await assert.rejects(send(set(90)), FenceError)
            await assert.rejects(send("COMMIT"), FenceError)
          })
        })
        return
      }

      test("fails a commit that has rolled back", async ({ connection }) => {
        const send = (sql) => connection.query(sql)
        for (const commit of [send, (sql) => promisify(connection.query).call(connection, sql)]) {
          await send("BEGIN")
          await fence(dialect, connection, held(unique(), 1))
          await send("SELECT 1 / 0").catch(() => {})
          await assert.rejects(commit("COMMIT"), /FenceError: the commit has rolled back/)
        }
      })

      test("closes a connection whose rollback has timed out", async ({ connection, query }) => {
        const failing = transaction(dialect, connection, held(unique(), 1), async (tx) => {
          await tx.query("CREATE TABLE abandoned ()")
          connection.connectionParameters.query_timeout = 100
          await tx.query("SELECT pg_sleep(30)")
        })
        await assert.rejects(failing, /timeout/)
        await assert.rejects(query("COMMIT"), /closed|not queryable/)
      })

      test("reports no success after an error that was swallowed", async ({ connection }) => {
        const swallowing = transaction(dialect, connection, held(unique(), 1), async (tx) => {
          await tx.query(set(90))
          await tx.query("SELECT 1 / 0").catch(() => {})
        })
        await assert.rejects(swallowing, { code: "25P02" })
      })
    })
  }
})
