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
// argument. If ownsConnection is set, begin closes a connection that it could not roll back, at the
// latest when the signal in its second argument is aborted.
//
// If begin also rejects with the errors of hooks that run after the commit, the adapter also has:
//
//   hookMayHaveFailed()  reports whether the last error of begin may be such a hook's

"use strict"

const { FenceError } = require("./errors.js")
const { endedEarly } = require("./failures.js")
const { lendConnection, lendDrizzle, lendPrisma, lendTypeORM } = require("./handles.js")
const { parseIsolationLevel } = require("./options.js")
const { mysqlTransaction, pgTransaction } = require("./pools.js")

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

const isPgPool = (db) => typeof db?.totalCount === "number"
const isMysqlPool = (db) => Boolean(db?.getConnection && db.execute)

// For the libraries that refuse a handle after its transaction by themselves.
const lendAsItIs = (tx, work) => work(tx)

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
    ownsConnection: true,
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
    lend(tx, work) {
      // As in sql.begin, the function may return an array of queries, which have yet to be sent.
      const result = work(tx)
      return Array.isArray(result) ? Promise.all(result) : result
    },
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

function prisma(db, options) {
  if (!db.$connect) throw notAPool()
  return {
    begin: (body) => db.$transaction(body, options),
    query: (tx, sql) => tx.$queryRawUnsafe(sql),
    lend: lendPrisma,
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

// A query builder does not go through the handle, and no public API ends its query runner before
// the transaction. The guide warns of that.
function typeorm(db, options) {
  if (db.queryRunner) throw notAPool()

  const { subscribers } = db.dataSource ?? db.connection ?? db // of a manager or a data source
  return {
    begin: (body) => (options ? db.transaction(options, body) : db.transaction(body)),
    query: (tx, sql) => tx.query(sql),
    lend: lendTypeORM,
    hookMayHaveFailed: () => subscribers.some((subscriber) => subscriber.afterTransactionCommit),
  }
}

function knex(db, options) {
  if (db.isTransaction || options?.connection) throw notAPool()

  return {
    begin: (body) => db.transaction(body, { ...options }), // Knex writes to its options
    query: (tx, sql) => tx.raw(sql),
    async lend(tx, work) {
      const result = await work(tx)
      try {
        if (tx.isCompleted()) await tx.executionPromise
      } catch (cause) {
        throw endedEarly(cause) // what the function has passed to tx.rollback
      }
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
    lend: lendAsItIs,
  }
}

// Returns a CompiledQuery of Kysely.
function compiledQuery(sql) {
  const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] }
  return { sql, parameters: [], query, queryId: { queryId: "fencelock" } }
}

// The handle of a savepoint outlives the transaction, and no public API gives us access to it. The
// guide warns of that.
function sequelize(db, options) {
  if (options?.transaction) throw notAPool()

  let inHooks = false
  return {
    begin: (body) =>
      db.transaction({ ...options }, async (tx) => {
        await body(tx)
        // The hooks run in order until one fails, and they also run after a refused commit.
        inHooks = true
        tx.afterCommit(() => (inHooks = false))
      }),
    // Without a type, the program's default options would decide the form of the result.
    query: (tx, sql) => db.query(sql, { transaction: tx, type: "RAW" }),
    lend: lendAsItIs,
    hookMayHaveFailed: () => inHooks,
  }
}

module.exports = { libraryOf }
