// How each library runs a transaction. The package imports none of them, so it tells them apart by
// their public methods. test/public.ts lists every name that is used.
//
// An adapter has three functions:
//
//   begin(body)     calls body(tx) in a new transaction, and commits unless it rejects
//   query(tx, sql)  sends a statement in that transaction, and returns its result in any form
//   lend(tx, work)  calls the caller's function with the handle
//
// If lend waits for anything after the function has failed, it first reports the error to its third
// argument. If closesConnection is set, begin closes a connection that it could not roll back. A
// plain pool also does so when the signal in the second argument of begin is aborted.
//
// Some adapters also have:
//
//   hookMayHaveFailed()  reports whether the last error of begin may be that of a hook that runs
//                        after the commit
//   functionEnded()      waits for the caller's function, if lend can fail before it ends

"use strict"

const { FenceError } = require("./errors.js")
const { endedEarly } = require("./failures.js")
const {
  lendConnection,
  lendDrizzle,
  lendKysely,
  lendPostgres,
  lendPrisma,
  lendTypeORM,
  loanOfKnex,
  loanOfSequelize,
} = require("./handles.js")
const { parseIsolationLevel } = require("./options.js")
const { mysqlTransaction, pgTransaction, typeormTransaction } = require("./pools.js")
const { MAX_TIMER, Timer } = require("./time.js")

/** Returns the adapter for a database. The options are those of the library's own transactions. */
function libraryOf(db, options) {
  if (db?.$queryRawUnsafe) return prisma(db, options)
  if (db?.unsafe) return postgres(db, options)
  if (db?.transactionProvider) return knex(db, options)
  if (db?.selectFrom) return kysely(db, options)
  if (db?.getQueryInterface) return sequelize(db, options)
  if (db?.getRepository) return typeorm(db, options)
  if (db?.selectDistinct) return drizzle(db, options)
  if (isPgPool(db)) return pool(pgTransaction, db, options)
  if (isMysqlPool(db)) return pool(mysqlTransaction, db.promise?.() ?? db, options)

  throw new FenceError(
    "pass a pool of pg, postgres or mysql2, or the database of Prisma, Drizzle, TypeORM, Knex, " +
      "Kysely or Sequelize. A single connection or a transaction will not do",
  )
}

const loans = new WeakMap() // for each transaction of Knex or Sequelize, from its beginning

const isPgPool = (db) => typeof db?.totalCount === "number"
const isMysqlPool = (db) => Boolean(db?.getConnection && db.execute)

// The commit of a transaction that is already open would not be ours, and on a single connection,
// other callers' statements would join the transaction.
function notAPool() {
  return new FenceError(
    "pass the database with its pool, not a transaction or a single connection: " +
      "this call begins and commits a transaction of its own",
  )
}

function pool(transact, db, options) {
  const isolationLevel = parseIsolationLevel(options)
  return {
    closesConnection: true,
    begin: (body, signal) => transact(db, isolationLevel, body, signal),
    query: (tx, sql) => tx.query(sql),
    lend: lendConnection,
  }
}

function postgres(db, options) {
  checkPostgres(db)
  return {
    begin: (body) => db.begin(options ?? "", body),
    query: (tx, sql) => tx.unsafe(sql),
    lend: lendPostgres,
  }
}

function checkPostgres(db) {
  if (!db.reserve || db.release) throw notAPool()
  if (!db.identifier) {
    throw new FenceError(
      "postgres 3 sends the rest of an evicted transaction on another connection: use postgres 4",
    )
  }
}

// At its own timeout, Prisma would roll back, and then send the rest of a nested write outside the
// transaction. So its timer is set beyond reach, and ours ends the loan instead.
function prisma(db, options) {
  if (!db.$connect) throw notAPool()

  const timeout = prismaTimeout(db, options)
  let running
  async function inTime(work, handle) {
    const { promise: expired, reject } = Promise.withResolvers()
    const timer = new Timer(timeout, () => reject(new PrismaTimeoutError(timeout)))
    try {
      running = Promise.resolve(work(handle))
      return await Promise.race([running, expired])
    } finally {
      timer.stop()
    }
  }

  return {
    begin: (body) => db.$transaction(body, { ...options, timeout: MAX_TIMER }),
    query: (tx, sql) => tx.$queryRawUnsafe(sql),
    lend: (tx, work, onFailure) => lendPrisma(tx, (handle) => inTime(work, handle), onFailure),
    functionEnded: () => Promise.allSettled([running]),
  }
}

// No public API tells the timeout in a client's transactionOptions, so this is the one private name
// that the package reads. If it goes away, calls without a timeout are refused.
function prismaTimeout(db, options) {
  const timeout = options?.timeout ?? db._engineConfig?.transactionOptions?.timeout
  if (typeof timeout === "number") return timeout
  throw new FenceError("pass Prisma's timeout, as in l.transaction(db, work, { timeout: 120_000 })")
}

class PrismaTimeoutError extends FenceError {
  code = "P2028" // as in Prisma's own error

  constructor(timeout) {
    const cure = "raise the option timeout, or do less in one transaction"
    super(`the transaction has exceeded its timeout of ${timeout} ms, and is rolled back: ${cure}`)
  }
}

function drizzle(db, options) {
  if (db.$client?.unsafe) checkPostgres(db.$client)
  else if (!isPgPool(db.$client) && !isMysqlPool(db.$client)) throw notAPool()

  return {
    begin: (body) => db.transaction(body, options),
    query: (tx, sql) => tx.execute(sql),
    lend: lendDrizzle,
  }
}

function typeorm(db, options) {
  if (db.queryRunner) throw notAPool()

  const dataSource = db.dataSource ?? db.connection ?? db // db may be its manager
  return {
    begin: (body) => typeormTransaction(dataSource.createQueryRunner(), options, body),
    query: (tx, sql) => tx.query(sql),
    lend: lendTypeORM,
    hookMayHaveFailed: () => dataSource.subscribers.some((each) => each.afterTransactionCommit),
  }
}

function knex(db, options) {
  if (db.isTransaction || options?.connection) throw notAPool()

  async function transact(tx, body) {
    const loan = loanOfKnex(tx)
    loans.set(tx, loan)
    try {
      await body(tx)
      loan.finish()
      await tx.commit()
    } catch (error) {
      loan.finish()
      await tx.rollback(error)
    }
  }

  return {
    // Knex reports the outcome of commit and rollback to its caller. It writes to its options.
    begin: (body) => db.transaction((tx) => void transact(tx, body), { ...options }),
    query: (tx, sql) => tx.raw(sql).options({ fencelock: true }),
    async lend(tx, work, onFailure) {
      const result = await loans.get(tx).run(work, onFailure)
      if (tx.isCompleted()) throw endedEarly()
      return result
    },
  }
}

function kysely(db, options) {
  if (db.isTransaction) throw notAPool()

  const isolationLevel = parseIsolationLevel(options)
  const builder = db.transaction()
  const configured = isolationLevel ? builder.setIsolationLevel(isolationLevel) : builder
  return {
    begin: (body) => configured.execute(body),
    query: (tx, sql) => tx.executeQuery(compiledQuery(sql)),
    lend: lendKysely,
  }
}

// Returns a CompiledQuery of Kysely.
function compiledQuery(sql) {
  const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] }
  return { sql, parameters: [], query, queryId: { queryId: "fencelock" } }
}

function sequelize(db, options) {
  if (options?.transaction) throw notAPool()

  let inHooks = false
  return {
    closesConnection: true,
    begin: (body) =>
      db.transaction({ ...options, fencelock: "end" }, async (tx) => {
        const loan = loanOfSequelize(db, tx)
        loans.set(tx, loan)
        await body(tx).finally(loan.finish)
        // The hooks run in order until one fails, and they also run after a refused commit.
        inHooks = true
        tx.afterCommit(() => (inHooks = false))
      }),
    // Without a type, the program's default options would decide the form of the result.
    query: (tx, sql) => db.query(sql, { transaction: tx, type: "RAW", fencelock: "fence" }),
    lend: (tx, work, onFailure) => loans.get(tx).run(work, onFailure),
    hookMayHaveFailed: () => inHooks,
  }
}

module.exports = { libraryOf }
