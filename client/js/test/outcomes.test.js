// The situations of fencing/sqlfence/testdata/outcomes.json, with each library and database.

import assert from "node:assert/strict"
import { readFileSync } from "node:fs"
import { describe, it } from "node:test"
import { setTimeout as sleep } from "node:timers/promises"
import { inspect } from "node:util"
import { sql as kysely } from "kysely"
import { UncertainError } from "fencelock"
import { database } from "./databases.js"
import { importLibraries, load, queryTimeoutSwitch, stacks } from "./stacks.js"
import { newClient, root } from "./support.js"

const table = JSON.parse(
  readFileSync(new URL("../../fencing/sqlfence/testdata/outcomes.json", root), "utf8"),
)

const TIMEOUT = 150 // of a statement or a transaction, in the situations that set one
const LIMIT_STATEMENTS = queryTimeoutSwitch(TIMEOUT)

const declined = new RangeError("declined")
const decline = () => Promise.reject(declined)
const ignore = () => {}

// What the situations need besides stacks.js:
//
//   single                    the edit that gives the recipe a pool of one connection
//   build(tx, account)        builds a withdrawal, and returns a function that sends it
//   insert(tx, account)       adds an entry in a way that does not go through send
//   beginNested(tx, db)       begins a nested transaction by hand, and returns its handle and commit
//   rollBack(tx)              the library's own rollback
const libraries = {
  pg: { single: ["Pool({", "Pool({ max: 1,"] },
  postgres: {
    single: ["DATABASE_URL)", "DATABASE_URL, { max: 1 })"],
    build: (tx, { id }) => later(tx`UPDATE accounts SET balance = balance - 10 WHERE id = ${id}`),
    rollBack: (tx) => tx.rollback(),
  },
  mysql2: { rollBack: (tx) => tx.rollback() },
  Prisma: {
    single: ["PrismaPg({", "PrismaPg({ max: 1,"],
    build: (tx, { id }) =>
      later(tx.account.update({ where: { id }, data: { balance: { decrement: 10 } } })),
  },
  Drizzle: {
    single: [
      "drizzle(process.env.DATABASE_URL)",
      "drizzle({ connection: { connectionString: process.env.DATABASE_URL, max: 1 } })",
    ],
    async build(tx, { id }, dialect) {
      const { eq } = await import("drizzle-orm")
      const core = await import(`drizzle-orm/${dialect === "mysql" ? "mysql" : "pg"}-core`)
      const int = core.int ?? core.integer
      const accounts = (core.mysqlTable ?? core.pgTable)("accounts", { id: int(), balance: int() })
      return later(tx.update(accounts).set({ balance: 90 }).where(eq(accounts.id, id)))
    },
    rollBack: (tx) => tx.rollback(),
  },
  TypeORM: {
    single: ["entities:", "poolSize: 1, entities:"],
    build(tx, { id }) {
      const builder = tx.createQueryBuilder().update("accounts").set({ balance: 90 }).where({ id })
      return () => builder.execute()
    },
    insert: (tx, { id }) =>
      tx.createQueryBuilder().insert().into("entries", ["owner"]).values({ owner: id }).execute(),
    async beginNested({ queryRunner }) {
      await queryRunner.startTransaction()
      return { inner: queryRunner.manager, commit: () => queryRunner.commitTransaction() }
    },
    rollBack: (tx) => tx.queryRunner.rollbackTransaction(),
  },
  Knex: {
    single: ["connection:", "pool: { min: 0, max: 1 }, connection:"],
    build: (tx, { id }) => later(tx("accounts").where({ id }).decrement("balance", 10)),
    async beginNested(tx) {
      const inner = await tx.transaction()
      return { inner, commit: () => inner.commit() }
    },
    rollBack: (tx) => tx.rollback(),
  },
  Kysely: {
    send: (tx, text) => kysely.raw(text).execute(tx), // at once, without waiting for an import
    single: ["Pool({", "Pool({ max: 1,"],
    build(tx, { id }) {
      const builder = tx.updateTable("accounts").set({ balance: 90 }).where("id", "=", id)
      return () => builder.execute()
    },
  },
  Sequelize: {
    single: ["logging:", "pool: { max: 1 }, logging:"],
    async beginNested(transaction, db) {
      const inner = await db.transaction({ transaction })
      return { inner, commit: () => inner.commit() }
    },
    rollBack: (tx) => tx.rollback(),
  },
}

// What differs with another driver. mysql2 reads the size of its pool from the URL.
const variants = {
  "Drizzle over postgres": {
    single: [
      "drizzle(process.env.DATABASE_URL)",
      "drizzle({ connection: { url: process.env.DATABASE_URL, max: 1 } })",
    ],
  },
  "Drizzle over mysql2": { single: undefined },
  "Kysely over mysql2": { single: undefined },
}

// Returns a function that sends a query which is sent when it is awaited.
function later(query) {
  return async () => await query
}

// A situation returns the reason why a library cannot express it, or the ways in which it can. A
// way is a function of the transaction, or an object with that block and some of these:
//
//   error    what the call must reject with
//   options  those of the call
//   idle     lets the remaining tasks finish before the next holder begins
//   query    more parameters for the database's URL
//   report   the only report that will do, among those that the table allows
const situations = {
  commit: ({ withdraw }) => [withdraw],

  failure: ({ withdraw }) => [{ block: (tx) => withdraw(tx).then(decline), error: declined }],

  "awaited-siblings": ({ withdraw }) => [
    { block: (tx) => Promise.all([withdraw(tx), withdraw(tx)]), report: "success" },
  ],

  "unrelated-task": ({ withdraw, send, outside, db, start }) =>
    endings(async (tx) => {
      await withdraw(tx)
      start(() => send(outside(db), "SELECT 1"), { mustSucceed: true })
    }).map((way) => ({ ...way, idle: true })),

  "caught-failure": ({ withdraw, fail }) => [
    (tx) => withdraw(tx).then(() => fail(tx).catch(ignore)),
  ],

  "unawaited-failure"({ withdraw, fail, send, start, library }) {
    const leaving = (task) => (tx) => withdraw(tx).then(() => start(() => task(tx)))
    const second = (failing) => (tx) => send(tx, "SELECT 1").then(() => failing(tx))
    const ways = [leaving(fail), leaving(second(fail))]

    if (library === "Kysely") {
      const compiled = (tx) => kysely.raw("SELECT missing").compile(tx)
      ways.push((tx) => {
        const query = compiled(tx)
        return leaving(second(() => tx.executeQuery(query)))(tx)
      })
      ways.push((tx) => leaving(second(fail))(tx.withoutPlugins()))
      for (const derive of ["withTables", "$extendTables", "$omitTables", "$pickTables"]) {
        ways.push((tx) => {
          const query = compiled(tx)
          const derived = tx[derive]()
          return leaving(second(() => derived.executeQuery(query)))(tx)
        })
      }
    }
    return ways
  },

  "statement-in-flight"({ withdraw, slow, note, insert, start, nest, account }) {
    const during = (run, write) => async (tx) => {
      const sent = Promise.withResolvers()
      async function task(tx) {
        const answer = slow(tx)
        sent.resolve()
        await answer
        // One of these would follow the rollback, where only a protected table refuses it.
        for (let i = 0; i < 10; i++) await write(tx, account())
        await withdraw(tx)
      }
      start(() => run(tx, task))
      await sent.promise.then(decline)
    }

    const directly = (tx, task) => task(tx)
    const blocks = [during(directly, note)]
    if (insert) blocks.push(during(directly, insert))
    if (nest) blocks.push(during(nest, note))
    return blocks.map((block) => ({ block, error: declined }))
  },

  "sibling-after-failure": ({ withdraw, leave }) => [
    { block: (tx) => leave(() => withdraw(tx)).then(decline), error: declined },
  ],

  "sibling-after-success"({ withdraw, leave, start, library }) {
    const blocks = [(tx) => withdraw(tx).then(() => leave(() => withdraw(tx)))]

    // The next statement is the check of the fence.
    const committing = (tx) => void tx.once("query", () => start(() => tx.commit()))
    if (library === "Knex") blocks.push((tx) => withdraw(tx).then(() => committing(tx)))
    return blocks.map((block) => ({ block, report: "success" }))
  },

  "sibling-in-no-transaction"({ note, leave, beginNested, db }) {
    const blocks = [(tx) => leave(() => note(tx))]
    if (beginNested) {
      blocks.push((tx) => beginNested(tx, db).then(({ inner }) => leave(() => note(inner))))
    }
    return blocks.map((block) => ({ block: (tx) => block(tx).then(decline), idle: true }))
  },

  "statement-built-earlier"({ build, leave, account, dialect, library }) {
    if (library === "mysql2") return [(tx) => tx.prepare(account().set(90))] // which is refused
    if (!build) return "it sends each statement as soon as it is made"
    return [async (tx) => leave(await build(tx, account(), dialect)).then(decline)]
  },

  "nested-rollback"({ withdraw, nest, send }) {
    const failing = (inner) => withdraw(inner).then(decline)
    const byHand = async (tx) => {
      await send(tx, "SAVEPOINT inner_one")
      await failing(tx).catch(() => send(tx, "ROLLBACK TO SAVEPOINT inner_one"))
    }
    const nested = (tx) => assert.rejects(nest(tx, failing), declined)
    const runs = nest ? [byHand, nested] : [byHand]
    return runs.map((run) => (tx) => withdraw(tx).then(() => run(tx)))
  },

  "nested-after-failure"({ withdraw, nest, beginNested, start, leave, resumed, db }) {
    if (!nest) return "it has no nested transactions, and its savepoints use the same handle"

    async function managed(tx) {
      const begun = Promise.withResolvers()
      start(() => nest(tx, (inner) => (begun.resolve(), resumed().then(() => withdraw(inner)))))
      await begun.promise
    }
    async function byHand(tx) {
      const { inner, commit } = await beginNested(tx, db)
      await leave(() => withdraw(inner).then(commit))
    }

    const blocks = beginNested ? [managed, byHand] : [managed]
    return blocks.map((block) => ({ block: (tx) => block(tx).then(decline), error: declined }))
  },

  "nested-left-open"({ withdraw, nest, beginNested, rollBack, send, start, db }) {
    const begin = beginNested ?? ((tx) => send(tx, "SAVEPOINT inner_one"))
    const ways = endings((tx) => withdraw(tx).then(() => begin(tx, db)), { mayFail: true })

    // A rollback to this savepoint would undo the withdrawal.
    async function beforeWithdrawal(tx) {
      const [begun, withdrawn] = [Promise.withResolvers(), Promise.withResolvers()]
      async function failLate(inner) {
        begun.resolve()
        await withdrawn.promise
        await send(inner, "SELECT 1").then(decline)
      }
      start(() => nest(tx, failLate))
      await begun.promise
      await withdraw(tx).finally(withdrawn.resolve)
    }
    if (nest) ways.push(beforeWithdrawal)

    // A commit would include this half of a nested transaction.
    const halfDone = (tx) =>
      withdraw(tx).then(() => begin(tx, db).then(({ inner }) => withdraw(inner)))
    if (beginNested) ways.push(halfDone)

    // So would a commit that overtakes this rollback.
    async function rollingBack(tx) {
      await withdraw(tx)
      const { inner } = await begin(tx, db)
      await withdraw(inner)
      start(() => rollBack(inner))
    }
    if (beginNested) ways.push(rollingBack)
    return ways
  },

  "rollback-by-block"({ withdraw, note, rollBack }) {
    if (!rollBack) return "its handle has no rollback"

    async function block(tx) {
      await withdraw(tx)
      await rollBack(tx)
      await note(tx).catch(ignore)
    }
    return [block]
  },

  "transaction-timeout"({ withdraw, library, account }) {
    if (library !== "Prisma") return "it has no timeout for a transaction"

    const pausing = (tx) => withdraw(tx).then(() => sleep(2 * TIMEOUT).then(() => withdraw(tx)))
    // This write has some 90 statements.
    const upsert = Array(30).fill({ where: { id: 0 }, create: {}, update: {} })
    const nestedWrite = (tx) =>
      tx.account.update({ where: { id: account().id }, data: { balance: 80, entries: { upsert } } })

    const error = { code: "P2028" }
    return [
      { block: pausing, options: { timeout: TIMEOUT }, error },
      { block: nestedWrite, options: { timeout: 5 }, error },
    ]
  },

  "statement-timeout"({ withdraw, slow, send, nest, title, dialect }) {
    if (dialect === "mysql") {
      const text = `DO SLEEP(${(4 * TIMEOUT) / 1000})`
      const limited = {
        mysql2: (tx) => tx.query({ sql: text, timeout: TIMEOUT }),
        "Knex over mysql2": (tx) => tx.raw(text).timeout(TIMEOUT),
      }[title]
      if (!limited)
        return "mysql2 has only a timeout for single statements, which its recipe cannot pass"
      return [(tx) => withdraw(tx).then(() => limited(tx))]
    }

    // postgres counts seconds, and cancels the statement.
    if (title.endsWith("postgres")) {
      return [
        { block: (tx) => withdraw(tx).then(() => slow(tx, 60_000)), query: "query_timeout=2" },
      ]
    }

    // pg lets it run on, for long enough to drop the statements that wait behind it.
    async function block(tx) {
      await withdraw(tx)
      await send(tx, LIMIT_STATEMENTS)
      await slow(tx, 4 * TIMEOUT)
    }
    if (!nest) return [block]

    // The rollback to the savepoint is dropped, and the nested transaction's error does not say so.
    async function declining(tx) {
      await withdraw(tx)
      await nest(tx, (inner) => block(inner).catch(decline)).catch(ignore)
      while (await send(tx, "SELECT 1").then(ignore, ({ message }) => /timeout/.test(message)));
    }
    return [block, (tx) => nest(tx, block), declining]
  },

  // A call takes no signal. It is stopped when its lock ends.
  cancellation: ({ withdraw, slow, release }) => [
    (tx) => withdraw(tx).then(() => Promise.all([slow(tx), release().catch(ignore)])),
  ],
}

// Returns the two ways of a block that "returns or fails".
function endings(block, { mayFail } = {}) {
  return [
    { block, report: mayFail ? undefined : "success" },
    { block: (tx) => block(tx).then(decline), error: declined },
  ]
}

// One stack with a pool of one connection. It runs one way at a time, each with a new account.
class Rig {
  #stack
  #shared
  #connect
  #client
  #pools = new Map() // for each query of a URL
  #account
  #lock
  #tasks
  #resumed

  constructor(t, stack, shared) {
    this.#stack = { ...stack, ...libraries[stack.library], ...variants[stack.title] }
    this.#shared = shared
    this.#client = newClient(t)

    const { single, edits = [] } = this.#stack
    const size = single ? [] : ["connectionLimit=1"]
    const edited = { ...stack, edits: single ? [...edits, single] : edits }
    this.#connect = (query) =>
      load(t, edited, `${shared.url}?${[...size, query].filter(Boolean).join("&")}`)
  }

  async pool(query) {
    if (!this.#pools.has(query)) this.#pools.set(query, (await this.#connect(query)).db)
    return this.#pools.get(query)
  }

  /** Returns what a situation is made of. */
  parts(db) {
    const stack = this.#stack
    const send = async (tx, text) => await stack.send(tx, text, db)
    const sleeping = (seconds) =>
      stack.dialect === "mysql" ? `SELECT SLEEP(${seconds})` : `SELECT 1 FROM pg_sleep(${seconds})`

    const start = (task, { mustSucceed } = {}) => {
      const result = (async () => await task())()
      result.catch(ignore)
      this.#tasks.push(mustSucceed ? result : result.catch(ignore))
    }

    return {
      ...stack,
      db,
      send,
      start,
      nest: stack.nest && (async (tx, work) => await stack.nest(tx, work, db)),
      account: () => this.#account,
      release: () => this.#lock.release(),
      resumed: () => this.#resumed.promise,
      /** Starts a task that waits until the call has ended. */
      leave: async (task) => start(() => this.#resumed.promise.then(task)),
      withdraw: (tx) => send(tx, this.#account.set("balance - 10")),
      note: (tx) => send(tx, this.#account.entry),
      fail: (tx) => send(tx, "SELECT missing"),
      slow: (tx, duration = 50) => send(tx, sleeping(duration / 1000)),
    }
  }

  /** Runs a way, and returns its outcome. */
  async run(db, { block, options, idle, error: expected }) {
    const account = await this.#shared.account()
    this.#account = account
    this.#lock = await this.#client.acquire(account.name)
    this.#tasks = []
    this.#resumed = Promise.withResolvers()

    const call = this.#lock.transaction(db, block, options)
    const failure = await call.then(ignore, (error) => ({ error }))
    await this.#lock.release().catch(ignore) // it rejects if it has cancelled the call

    const finishTasks = () => (this.#resumed.resolve(), Promise.all(this.#tasks))
    if (idle) await finishTasks()
    await account.holder(BigInt(this.#lock.token) + 1n).transaction(db, finishTasks)

    assert(!(failure?.error instanceof UncertainError), failure?.error)
    if (expected) await assert.rejects(call, expected)
    if (failure) assert.equal(await account.entries(), 0, "a failed call has left entries")
    return { report: failure ? "failure" : "success", balance: await account.balance() }
  }
}

async function runSituation(t, rig, { name, allowed }) {
  assert(Object.hasOwn(situations, name), `this test does not know the situation ${name}`)
  const waysWith = async (query) => situations[name](rig.parts(await rig.pool(query)))

  const ways = await waysWith()
  if (typeof ways === "string") return t.diagnostic(`does not apply: ${ways}`)

  for (const [index, { query }] of ways.entries()) {
    const each = (await waysWith(query))[index]
    const way = typeof each === "function" ? { block: each } : each
    const got = await rig.run(await rig.pool(query), way)

    const want = allowed.filter(({ report }) => report === (way.report ?? report))
    assert(
      want.some(({ report, balance }) => got.report === report && got.balance === balance),
      `way ${index}: got ${inspect(got)}, want one of ${inspect(want)}`,
    )
  }
}

await importLibraries()

describe("the outcome of a transaction", { concurrency: true, timeout: 300_000 }, () => {
  for (const dialect of ["postgresql", "mysql"]) {
    it(`is the one reported in ${dialect}`, { concurrency: true }, async (t) => {
      const shared = await database(t, dialect)
      const all = stacks.filter((stack) => stack.dialect === dialect)

      const runStack = (stack) => async (t) => {
        const rig = new Rig(t, stack, shared)
        for (const situation of table) {
          await t.test(situation.name, (t) => runSituation(t, rig, situation))
        }
      }
      await Promise.all(all.map((stack) => t.test(stack.title, runStack(stack))))
    })
  }
})
