// The shared scenarios with each library, and what is special about some of them.

import assert from "node:assert/strict"
import { AsyncLocalStorage } from "node:async_hooks"
import { describe, it } from "node:test"
import connectPgSimple from "connect-pg-simple"
import { eq, gt, sql } from "drizzle-orm"
import { drizzle } from "drizzle-orm/node-postgres"
import { integer, pgTable, union } from "drizzle-orm/pg-core"
import express from "express"
import session from "express-session"
import knex from "knex"
import mysql from "mysql2"
import postgres from "postgres"
import postgres3 from "postgres-3"
import { Sequelize } from "sequelize"
import { FenceError, FencelockError, StaleError, UncertainError } from "fencelock"
import { database } from "./databases.js"
import { runScenarios } from "./scenarios.js"
import { connectAll, importLibraries, load, stackOf, stacks } from "./stacks.js"
import { breakLock, defer, newClient, serve } from "./support.js"

await importLibraries()

describe("the libraries", { concurrency: 3, timeout: 600_000 }, () => {
  for (const dialect of ["postgresql", "mysql"]) {
    it(`pass the scenarios in ${dialect}`, async (t) => {
      const shared = await database(t, dialect)
      for (const stack of stacks.filter((stack) => stack.dialect === dialect)) {
        await t.test(stack.title, (t) => runScenarios(t, stack, shared))
      }
    })
  }

  for (const dialect of ["postgresql", "mysql"]) {
    it(`release the lock after a reset that ${dialect} has not seen`, async (t) => {
      const shared = await database(t, dialect)
      const client = newClient(t)
      const all = await connectAll(t, dialect, shared.url)

      const retries = await Promise.all(all.map((one) => failByReset(t, one, shared, client)))
      await shared.unblocked()
      await Promise.all(retries.map((retry) => retry()))
    })
  }

  it("work as they do without the fence", async (t) => {
    const shared = await database(t, "postgresql")
    for (const [title, test] of Object.entries(tests)) {
      await t.test(title, async (t) => test(t, shared, await shared.account()))
    }
  })

  it("include the pool of mysql2 that takes callbacks", async (t) => {
    const { url, account } = await database(t, "mysql")
    const { holder, set, balance } = await account()
    const pool = mysql.createPool(url)
    defer(t, () => pool.promise().end())

    await holder(1).transaction(pool, (tx) => tx.query(set(90)))
    assert.equal(await balance(), 90)
  })

  it("may have defaults that change the form of results", async (t) => {
    const { url, account } = await database(t, "mysql")
    const { holder, set, balance } = await account()
    const pool = mysql.createPool({ uri: url, typeCast: false })
    defer(t, () => pool.promise().end())

    await holder(1).transaction(pool, (tx) => tx.query(set(90)))
    assert.equal(await balance(), 90)

    const db = new Sequelize(url, { logging: false, query: { raw: true, nest: true } })
    defer(t, () => db.close())
    await holder(1).transaction(db, (transaction) =>
      db.query(set(80), { transaction, type: "UPDATE" }),
    )
    assert.equal(await balance(), 80)
  })
})

const accounts = pgTable("accounts", { id: integer().primaryKey(), balance: integer() })

// Leaves an orphaned transaction at the fence, and returns a function that acts as the next holder.
async function failByReset(t, { stack, link, db, withdraw }, shared, client) {
  const { id, name, balance } = await shared.account()
  const run = (work) => client.lock(name, (lock) => lock.transaction(db, work))

  let resetAt
  const failing = run(async (tx) => {
    await withdraw(tx, id, 1)
    link.reset()
    resetAt = performance.now()
    await withdraw(tx, id, 1)
  })
  await assert.rejects(failing, (error) => !(error instanceof FencelockError))

  const elapsed = Math.round(performance.now() - resetAt)
  t.diagnostic(`${stack.title} failed after ${elapsed} ms`)
  assert(elapsed < 50_000, `${stack.title} has waited as long as for a first pass`)

  return async () => {
    await run((tx) => withdraw(tx, id, 10))
    assert.equal(await balance(), 90, stack.title)
  }
}

// Returns the arguments of a nested write, for which Prisma sends more than 16 statements.
function nestedWrite({ id }) {
  const upsert = Array(8).fill({ where: { id: 0 }, create: {}, update: {} })
  return { where: { id }, data: { balance: 90, entries: { upsert } } }
}

// Fails a transaction one round trip after it has started a write, and checks that nothing stays.
async function failDuring(write, { db, send, account }) {
  let branch
  const failing = account.holder(1).transaction(db, (tx) => {
    branch = Promise.resolve(write(tx))
    const check = send(tx, "SELECT 1").then(() => Promise.reject(new RangeError("declined")))
    return Promise.all([branch, check])
  })
  await assert.rejects(failing, RangeError)

  await account.holder(1).transaction(db, () => Promise.allSettled([branch]))
  assert.deepEqual([await account.balance(), await account.entries()], [100, 0], String(write))
}

const tests = {
  async "Express acknowledges a commit whose lock is lost"(t, shared, account) {
    const { db, app } = await load(t, stackOf("TypeORM"), shared.url)
    db.subscribers.push({ afterTransactionCommit: () => breakLock(account.name) })
    const url = `${await serve(t, app)}/accounts/${account.id}/withdrawals`
    const headers = { "Content-Type": "application/json" }

    const response = await fetch(url, { method: "POST", headers, body: '{"amount": 10}' })
    assert.deepEqual([response.status, await account.balance()], [204, 90])
  },

  async "Express saves a session after an answer under the lock"(t, shared, account) {
    const pool = shared.pool(t)
    const client = newClient(t)
    const Store = connectPgSimple(session)
    const store = new Store({ pool, createTableIfMissing: true, pruneSessionInterval: false })

    const app = express()
    app.use(session({ store, secret: "secret", resave: false, saveUninitialized: false }))
    app.post("/pay", (request, response) =>
      client.lock(account.name, async (lock) => {
        await lock.transaction(pool, (tx) => tx.query(account.set(90)))
        request.session.paid = true
        response.json({ paid: true })
      }),
    )

    const response = await fetch(`${await serve(t, app)}/pay`, { method: "POST" })
    assert.deepEqual(await response.json(), { paid: true })

    const saved = await shared.query("SELECT sess -> 'paid' AS paid FROM session")
    assert.deepEqual(saved, [{ paid: true }])
  },

  async "Prisma finishes a nested write before the rollback"(t, shared, account) {
    const stack = stackOf("Prisma")
    const { db: plain } = await load(t, stack, shared.url)
    const args = nestedWrite(account)
    async function order() {
      await (this.account ?? this).update(args)
    }
    const db = plain.$extends({ client: { order }, model: { account: { order } } })

    for (const write of [
      (tx) => tx.account.update(args),
      (tx) => tx.account.update(args).entries(),
      (tx) => tx.$parent.account.update(args),
      (tx) => tx.$transaction((inner) => inner.account.update(args)),
      (tx) => tx.account.order(),
      (tx) => tx.order(),
    ]) {
      await failDuring(write, { ...stack, db, account })
    }
  },

  async "Prisma builds all kinds of queries from the handle"(t, shared, { id, holder }) {
    const { db } = await load(t, stackOf("Prisma"), shared.url)
    class Money {
      toJSON() {
        return "10 EUR"
      }
    }
    const data = { owner: id, details: { price: new Money() } }
    const queries = async (tx) => [
      await tx.entry.create({ data, select: { details: true } }),
      await tx.entry.findFirst({ where: { owner: id } }).account(),
      await tx.account.count({ where: { id: { gt: tx.account.fields.balance } } }),
      await tx.$queryRaw`SELECT balance FROM accounts WHERE id = ${id}`,
      await tx.$transaction((inner) => inner.account.findUnique({ where: { id } })),
      await tx.$transaction([tx.account.findUnique({ where: { id } })]),
      // The message quotes the line that has made the query.
      await tx.account.findUniqueOrThrow({ where: { id: 0 } }).catch((error) => error.message),
    ]

    const extended = db.$extends({ query: { $allOperations: ({ query, args }) => query(args) } })
    for (const each of [db, extended]) {
      assert.deepEqual(await holder(1).transaction(each, queries), await each.$transaction(queries))
    }
  },

  async "TypeORM finishes a save before the rollback"(t, shared, account) {
    const stack = stackOf("TypeORM")
    const columns = { id: { type: "int", primary: true, generated: true }, owner: { type: "int" } }
    const entities = `[new EntitySchema(${JSON.stringify({ name: "entries", columns })})]`
    const { db } = await load(t, { ...stack, edits: [["[Account]", entities]] }, shared.url)
    const entries = () => Array.from({ length: 20 }, () => ({ owner: account.id }))

    for (const write of [
      (tx) => tx.save("entries", entries(), { chunk: 1 }),
      (tx) => tx.getRepository("entries").save(entries(), { chunk: 1 }),
      (tx) => tx.withRepository(db.getRepository("entries")).save(entries(), { chunk: 1 }),
    ]) {
      await failDuring(write, { ...stack, db, account })
    }
  },

  async "Drizzle's next transaction may fail on the same connection"(t, shared, account) {
    const db = drizzle(shared.pool(t, 1))
    const failed = Promise.withResolvers()
    const unlocked = Promise.withResolvers()

    let next
    await newClient(t).lock(account.name, async (lock) => {
      await lock.transaction(db, (tx) => tx.execute(account.set(90)))
      next = db.transaction(async (tx) => {
        await tx.execute("SELECT 1 / 0").catch(failed.resolve)
        await unlocked.promise
      })
      await failed.promise
    })

    unlocked.resolve()
    await next
    assert.equal(await account.balance(), 90)
  },

  async "Drizzle builds all kinds of queries from the handle"(t, shared, { id, holder }) {
    const db = drizzle(shared.pool(t), { schema: { accounts } })
    const own = eq(accounts.id, id)

    async function queries(tx) {
      const select = () => tx.select().from(accounts).where(own)
      const subquery = select().as("subquery")
      const common = tx.$with("common").as(select())
      return [
        await tx.select({ id: subquery.id }).from(subquery),
        await tx.with(common).select().from(common).where(gt(common.balance, 0)),
        await union(select(), select()),
        await tx.execute(sql`SELECT count(*) FROM ${select()} AS s`).then(({ rows }) => rows),
        await tx.$count(accounts, own),
        await tx.query.accounts.findFirst({ where: own }),
        await select().prepare("prepared").execute(),
        await tx.transaction((inner) => inner.select().from(accounts).where(own)),
        select().toSQL(),
      ]
    }

    assert.deepEqual(await holder(1).transaction(db, queries), await db.transaction(queries))
  },

  async "Drizzle's builders die with the handle"(t, shared, account) {
    const db = drizzle(shared.pool(t, 1), { schema: { accounts } })
    const update = (tx) =>
      tx.update(accounts).set({ balance: 90 }).where(eq(accounts.id, account.id))

    const late = await account.holder(1).transaction(db, async (tx) => {
      const builders = [update(tx), tx.execute(account.set(90)), tx.query.accounts.findMany()]
      const prepared = update(tx).prepare("late")
      const inner = await tx.transaction(async (inner) => inner)
      return [
        ...builders.map((builder) => () => builder.then()),
        () => prepared.execute(),
        () => update(inner).execute(),
        () => tx.transaction(update),
      ]
    })

    await account.holder(2).transaction(db, async () => {
      for (const send of late) await assert.rejects(send(), FenceError)
    })
    assert.equal(await account.balance(), 100)
  },

  async "postgres sends an array of queries"(t, shared, account) {
    const db = postgres(shared.url)
    defer(t, () => db.end())
    await account.holder(1).transaction(db, (tx) => [tx.unsafe(account.set(90))])
    assert.equal(await account.balance(), 90)
  },

  async "postgres keeps its pool if a connection closes under the lock"(t, shared, account) {
    const closed = Promise.withResolvers()
    const db = postgres(shared.url, { max: 1, idle_timeout: 0.1, onclose: closed.resolve })
    defer(t, () => db.end())

    await newClient(t).lock(account.name, async (lock) => {
      await lock.transaction(db, (tx) => tx.unsafe(account.set(90)))
      await closed.promise
    })
    await db`SELECT 1`
  },

  async "postgres sends nothing of an evicted holder among other queries"(t, shared, account) {
    const db = postgres(shared.url, { max: 1 })
    defer(t, () => db.end())

    const evicted = account.holder(1).transaction(db, async (tx) => {
      const waiting = db`SELECT 1`.execute() // it gets the connection that replaces ours
      await account.holder(2).transaction(shared.pool(t), (tx) => tx.query(account.set(600)))
      await waiting
      await tx.unsafe(account.note)
    })

    await assert.rejects(evicted, StaleError)
    assert.deepEqual([await account.balance(), await account.notes()], [600, 0])
  },

  async "postgres 3 is refused"(t, shared, account) {
    const db = postgres3(shared.url)
    await assert.rejects(account.holder(1).transaction(db, assert.fail), /use postgres 4/)
  },

  async "Sequelize's failed hook is not taken for a failed commit"(t, shared, account) {
    const { db, withdraw } = await load(t, stackOf("Sequelize"), shared.url)
    const duplicate = `INSERT INTO accounts VALUES (${account.id}, 0)`
    const refusedAtCommit = `${account.note}; ${account.note}`

    for (const hook of [
      () => db.query(duplicate),
      () => shared.query(duplicate),
      () => db.transaction((transaction) => db.query(refusedAtCommit, { transaction })),
    ]) {
      const hooked = account.holder(1).transaction(db, async (transaction) => {
        transaction.afterCommit(hook)
        await withdraw(transaction, account.id, 10)
      })
      await assert.rejects(hooked, UncertainError)
    }

    assert.equal(await account.balance(), 70)
  },

  async "TypeORM's failed hook is not taken for a failed commit"(t, shared, account) {
    const { db, withdraw } = await load(t, stackOf("TypeORM"), shared.url)
    const refusedAtCommit = `${account.note}; ${account.note}`
    const afterTransactionCommit = () => db.transaction((tx) => tx.query(refusedAtCommit))
    db.subscribers.push({ afterTransactionCommit })

    const hooked = account.holder(1).transaction(db.manager, (tx) => withdraw(tx, account.id, 10))
    await assert.rejects(hooked, UncertainError)
    assert.equal(await account.balance(), 90)
  },

  async "TypeORM runs builders, subscribers and nested transactions"(t, shared, account) {
    const { db } = await load(t, stackOf("TypeORM"), shared.url)
    const { id } = account
    const note = ({ manager }) => manager.query(account.entry).then(() => {})
    db.subscribers.push({ afterUpdate: note, beforeTransactionCommit: note })

    await account.holder(1).transaction(db, async (tx) => {
      const accounts = tx.getRepository("accounts").extend({
        withdraw() {
          const balance = () => "balance - 10"
          return this.createQueryBuilder().update().set({ balance }).where({ id }).execute()
        },
      })
      await accounts.withdraw()
      for (const end of ["commitTransaction", "rollbackTransaction"]) {
        await tx.queryRunner.startTransaction()
        await accounts.withdraw()
        await tx.queryRunner[end]()
      }
      assert(await tx.queryRunner.hasTable("accounts"))
    })

    // Two updates are left, and there were two commits.
    assert.deepEqual([await account.balance(), await account.entries()], [80, 4])
  },

  async "TypeORM's subscribers may use the handle at the end"(t, shared, account) {
    const { db } = await load(t, stackOf("TypeORM"), shared.url)
    const balances = []
    async function report({ queryRunner }) {
      const read = await queryRunner.data.read?.() // as a lazy relation of an entity does
      if (read) balances.push(read.balance)
    }
    db.subscribers.push({
      beforeTransactionCommit: report,
      afterTransactionCommit: report,
      afterTransactionRollback: report,
    })

    async function work(tx) {
      tx.queryRunner.data.read = () => tx.findOneBy("accounts", { id: account.id })
      await tx.query(account.set("balance - 10"))
    }
    const failing = (tx) => work(tx).then(() => Promise.reject(new RangeError("declined")))
    await account.holder(1).transaction(db, work)
    await assert.rejects(account.holder(1).transaction(db, failing), RangeError)
    assert.deepEqual(balances, [90, 90, 90])
  },

  async "TypeORM's subscriber cannot hide a rollback at the commit"(t, shared, account) {
    const { db, withdraw } = await load(t, stackOf("TypeORM"), shared.url)
    const beforeTransactionCommit = ({ manager }) => manager.query("SELECT missing").catch(() => {})
    db.subscribers.push({ beforeTransactionCommit })

    const call = account.holder(1).transaction(db, (tx) => withdraw(tx, account.id, 10))
    await assert.rejects(call, { code: "25P02" })
    assert.equal(await account.balance(), 100)
  },

  async "TypeORM waits for a builder's subscriber before the rollback"(t, shared, account) {
    const stack = stackOf("TypeORM")
    const { db } = await load(t, stack, shared.url)
    async function beforeUpdate({ manager }) {
      for (let i = 0; i < 20; i++) await manager.query(account.entry)
    }
    db.subscribers.push({ beforeUpdate })

    const update = (builder) => builder.set({ balance: 90 }).where({ id: account.id }).execute()
    const write = (tx) => update(tx.getRepository("accounts").createQueryBuilder().update())
    await failDuring(write, { ...stack, db, account })
  },

  async "TypeORM pools no open transaction after a broken savepoint"(t, shared, account) {
    const { db, withdraw } = await load(t, stackOf("TypeORM"), shared.url)
    const breaking = account.holder(1).transaction(db, async (tx) => {
      await withdraw(tx, account.id, 10)
      await tx.transaction((inner) => inner.query("RELEASE SAVEPOINT typeorm_1"))
    })
    await assert.rejects(breaking, /typeorm_1/)

    await db.query(account.note)
    assert.deepEqual([await account.balance(), await account.notes()], [100, 1])
  },

  async "Knex, Kysely and postgres build all kinds of queries from the handle"(t, shared, account) {
    const { id } = account
    const kinds = {
      Knex: async (tx, db) => [
        await db("accounts").transacting(tx).where({ id }),
        await tx.select(tx.ref("id")).from("accounts").where({ id }),
        await tx.transaction((inner) => inner("accounts").where({ id })),
        await tx.batchInsert("entries", [{ owner: id }]).returning("owner"),
        await tx.schema.hasTable("accounts"),
        [tx.isTransaction, tx.fn.now().toString()],
      ],
      Kysely: async (tx) => [
        await tx.selectFrom("accounts").select(tx.fn.max("id").as("id")).execute(),
        await tx.withSchema("public").selectFrom("accounts").selectAll().execute(),
        await tx.executeQuery(tx.selectFrom("accounts").select("id").compile()),
        (await tx.introspection.getTables()).length,
        tx.isTransaction,
      ],
      postgres: async (tx) => [
        await tx`SELECT ${tx("id")} FROM accounts WHERE ${tx`id = ${tx.typed(id, 23)}`}`.values(),
        await tx.savepoint("named", (inner) => [inner`SELECT 1`, inner`SELECT 2`]),
        await tx.savepoint`SELECT 3`,
        await tx.begin((inner) => inner.rollback()),
      ],
    }

    for (const [title, queries] of Object.entries(kinds)) {
      const { db } = await load(t, stackOf(title), shared.url)
      let want
      await stackOf(title).own(db, async (tx) => void (want = await queries(tx, db)))
      assert.deepEqual(await account.holder(1).transaction(db, (tx) => queries(tx, db)), want)
    }
  },

  async "Sequelize finds its transaction through CLS, and runs its hooks"(t, shared, account) {
    // The namespace is global, so it stays empty for the tests that run beside this one.
    const storage = new AsyncLocalStorage()
    Sequelize.useCLS({
      run: (work) => storage.run(storage.getStore() && new Map(storage.getStore()), work),
      bind: (work) => work,
      get: (key) => storage.getStore()?.get(key),
      set: (key, value) => storage.getStore()?.set(key, value),
    })
    const { db, withdraw } = await load(t, stackOf("Sequelize"), shared.url)
    const Entry = db.define("entry", { owner: Sequelize.INTEGER }, { timestamps: false })

    const ended = Promise.withResolvers()
    let background
    async function work(transaction) {
      await withdraw(undefined, account.id, 10)
      await Entry.findOrCreate({ where: { owner: account.id } })
      await db.transaction({ transaction }, () => withdraw(undefined, account.id, 10))
      transaction.afterCommit(() => db.query(account.note))
      background = ended.promise.then(() => db.query(account.entry))
    }
    await storage.run(new Map(), () => account.holder(1).transaction(db, work))
    ended.resolve()
    await background

    const stored = [await account.balance(), await account.entries(), await account.notes()]
    assert.deepEqual(stored, [80, 2, 1])
  },

  async "Prisma's default timeout does not cut a nested write short"(t, shared, account) {
    const edits = [["timeout: 120_000", "timeout: 1"]]
    const { db } = await load(t, { ...stackOf("Prisma"), edits }, shared.url)

    for (const each of [db, db.$extends({})]) {
      const call = account
        .holder(1)
        .transaction(each, (tx) => tx.account.update(nestedWrite(account)))
      await assert.rejects(call, { name: "FenceError", code: "P2028" })
    }
    assert.deepEqual([await account.balance(), await account.entries()], [100, 0])
  },

  async "Prisma rolls back at the timeout, and waits for the function"(t, shared, account) {
    const { db } = await load(t, stackOf("Prisma"), shared.url)
    let ended = false
    async function outlast(tx) {
      await tx.$queryRawUnsafe(account.set(90)).catch(() => {}) // a busy machine is too late
      await shared.query(`SELECT FROM accounts WHERE id = ${account.id} FOR UPDATE`)
      await account
        .holder(1)
        .transaction(shared.pool(t), () => shared.query("SELECT pg_sleep(0.1)"))
      ended = true
    }

    const call = account.holder(1).transaction(db, outlast, { timeout: 100 })
    await assert.rejects(call, { name: "FenceError", code: "P2028" })
    assert.deepEqual([ended, await account.balance()], [true, 100])
  },

  async "pg's recipe survives the end of an idle connection"(t, shared) {
    const { db } = await load(t, stackOf("pg"), shared.url)
    const { rows } = await db.query("SELECT pg_backend_pid() AS pid")

    const removed = new Promise((resolve) => db.once("remove", resolve))
    await shared.query(`SELECT pg_terminate_backend(${rows[0].pid})`)
    await removed
    await db.query("SELECT 1")
  },

  async "a library's own commit inside the function is reported"(t, shared, account) {
    for (const library of ["Knex", "Sequelize"]) {
      const { db, withdraw } = await load(t, stackOf(library), shared.url)
      const committing = account.holder(1).transaction(db, async (tx) => {
        await withdraw(tx, account.id, 10)
        await tx.commit()
      })
      await assert.rejects(committing, UncertainError)
    }

    assert.equal(await account.balance(), 80)
  },

  async "Knex's own rollback keeps its reason"(t, shared, account) {
    const { db } = await load(t, stackOf("Knex"), shared.url)
    const cause = new RangeError("declined")
    const declining = account.holder(1).transaction(db, (tx) => tx.rollback(cause))
    await assert.rejects(declining, (error) => error === cause)
  },

  async "a commit needs no second connection from the pool"(t, shared, account) {
    const db = knex({ client: "pg", connection: shared.url, pool: { min: 0, max: 1 } })
    defer(t, () => db.destroy())

    let next
    const call = account.holder(1).transaction(db, async (tx) => {
      next = db.transaction() // it gets the only connection, and keeps it
      await tx.raw(account.set(90))
    })

    await call.finally(async () => (await next).rollback())
    assert.equal(await account.balance(), 90)
  },
}
