// Handles that stop working when the caller's function ends.
//
// A function can end before its work does, as when one branch of a Promise.all fails. What it has
// left behind must not reach the connection after the check of the fence. There, it could undo the
// transaction unnoticed, run in autocommit mode, or join the next holder's transaction. So the
// function has its handle on a Loan, whose rules are the same for every library:
//
//   - A statement that starts after the end fails as any other does, with a rejected promise or
//     through its callback.
//   - An operation of several statements cannot be stopped halfway, so the transaction waits for it.
//   - A nested transaction that is still running is rolled back. That also undoes what the function
//     has done since the savepoint, so the whole transaction fails. So it does if pg's
//     query_timeout may have dropped the rollback of a nested transaction.
//   - A rollback through the handle ends the loan, and the transaction fails. The connection stays
//     ours until the function has ended.
//
// The functions below only connect a Loan to the place that a library's statements pass: a proxy
// of the handle, or the library's own hook if its statements do not go through the handle.

"use strict"

const { randomUUID } = require("#node").crypto
const { isPromise } = require("#node").util.types
const { FenceError } = require("./errors.js")
const { isClientTimeout } = require("./failures.js")
const { isInSubscriber } = require("./pools.js")

// The methods that send a query of Prisma or Drizzle by awaiting it.
const AWAITING = ["then", "catch", "finally"]
// The methods of Drizzle that send a query directly.
const SENDING = ["execute", "next"]
// The methods of TypeORM's manager that can write.
const WRITING = [
  ...["query", "sql", "save", "insert", "upsert", "update", "updateAll", "increment", "decrement"],
  ...["remove", "softRemove", "recover", "delete", "deleteAll", "softDelete", "restore", "clear"],
]
// The methods of TypeORM's query runner that end its innermost transaction.
const ENDING = ["commitTransaction", "rollbackTransaction"]
// The methods of Kysely that return another handle of the same transaction.
const DERIVING = [
  ...["withPlugin", "withoutPlugins", "withSchema"],
  ...["withTables", "$extendTables", "$omitTables", "$pickTables"],
]
// A statement whose answer shows that the connection has nothing else to do.
const PROBE = "SELECT 1"

/** The time during which a function may use a handle. */
class Loan {
  #ended = false
  #failure // why the transaction must not commit, even if the function returns
  #underWay = new Set()
  #nested = new Set() // for each nested transaction that is running, a function that fails it

  get ended() {
    return this.#ended
  }

  /** Calls work(handle), ends the loan, and waits for the operations that are under way. */
  async run(work, handle, onFailure) {
    try {
      const result = await work(handle)
      if (this.#nested.size > 0) this.fail(nestedLeftOpen())
      if (this.#failure) throw this.#failure
      return result
    } catch (error) {
      onFailure(error)
      throw error
    } finally {
      this.#ended = true
      for (const abort of this.#nested) abort(hasEnded())
      await Promise.allSettled(this.#underWay)
    }
  }

  /** Throws if the loan has ended. */
  check() {
    if (this.#ended) throw hasEnded()
  }

  /** Ends the loan early, and makes the transaction fail. */
  fail(reason) {
    this.#ended = true
    this.#failure ??= reason
  }

  /** Stands in for the rollback of a handle. */
  async rollBack(reason) {
    if (!this.#failure) this.check()
    this.fail(reason || new FenceError("the function has rolled its transaction back"))
  }

  /** Starts an operation, unless the loan has ended. */
  async start(operation) {
    this.check()

    const result = Promise.resolve(operation())
    this.#underWay.add(result)
    try {
      return await result
    } finally {
      this.#underWay.delete(result)
    }
  }

  /**
   * Precedes the rollback to a savepoint in the libraries that hide its failure. Behind a slow
   * statement, pg's query_timeout would drop it. So probe() waits there in its place.
   */
  async prepareRollback(probe) {
    try {
      if (!this.#ended) await probe()
    } catch (error) {
      if (isClientTimeout(error)) this.fail(error)
    }
  }

  /**
   * Runs work(inner) in the nested transaction that begin(body) makes. The library ends that with a
   * statement of its own, which needs the connection. So body fails as soon as the loan ends, even
   * if work is waiting for something else. probe is for prepareRollback.
   */
  async nest(begin, work, probe) {
    const { promise: aborted, reject: abort } = Promise.withResolvers()
    aborted.catch(() => {}) // body may never be called

    const body = async (inner) => {
      this.check()
      try {
        return await Promise.race([work(inner), aborted])
      } catch (error) {
        if (probe) await this.prepareRollback(probe)
        throw error
      }
    }

    this.#nested.add(abort)
    try {
      return await this.start(() => begin(body))
    } catch (error) {
      if (isClientTimeout(error)) this.fail(error) // pg may have dropped the ROLLBACK TO
      throw error
    } finally {
      this.#nested.delete(abort)
    }
  }
}

/** Calls work with a connection of pg or mysql2, which sends its statements in order. */
function lendConnection(connection, work, onFailure) {
  const loan = new Loan()

  const handle = forward(connection, (name, args) => {
    if (name === "release") throw releasesItself()
    if (name === "prepare") {
      throw new FenceError("a prepared statement would outlive the transaction: use execute")
    }
    if (name === "rollback") return loan.rollBack()
    if (!loan.ended) return connection[name](...args)

    const callback = args.at(-1)
    if (typeof callback !== "function") return tooLate()
    tooLate().catch(callback)
  })

  return loan.run(work, handle, onFailure)
}

/**
 * Calls work with a transaction of postgres. Its queries are lazy objects that cannot be refused
 * here. But postgres refuses them itself from COMMIT or ROLLBACK on, and notices if an earlier one
 * has turned the commit into a rollback.
 */
function lendPostgres(tx, work, onFailure) {
  const loan = new Loan()

  function lend(object) {
    return forward(object, (name, args) => {
      if (name === "rollback") {
        return object === tx ? loan.rollBack() : loan.start(() => object.rollback())
      }
      if (name !== "savepoint" && name !== "begin") return object[name](...args)

      const work = args.at(-1)
      if (typeof work !== "function") return loan.start(() => object[name](...args)) // a template
      return loan.nest((body) => object[name](...args.slice(0, -1), body), sending(work))
    })
  }

  // As in sql.begin, a function may return an array of queries, which have yet to be sent.
  const sending = (work) => (inner) => {
    const result = work(lend(inner))
    return Array.isArray(result) ? Promise.all(result) : result
  }

  return loan.run(sending(work), tx, onFailure)
}

/**
 * Calls work with a transaction of Prisma, which would send the rest of a nested write even after
 * it has given the connection back.
 *
 * A query extension would see every operation, too. But it gets a copy of the arguments without
 * their classes, so a JSON value with a toJSON method would fail, or be stored differently.
 */
function lendPrisma(tx, work, onFailure) {
  const loan = new Loan()

  // Lends a client, a model or a query, and returns any other value as it is.
  function lend(object) {
    const isQuery = object?.[Symbol.toStringTag] === "PrismaPromise"
    if (!isQuery && !object?.findMany && !object?.$queryRawUnsafe) return object

    function call(name, args) {
      if (AWAITING.includes(name)) return loan.start(() => object.then())[name](...args)
      if (name === "$transaction") return nest(object, ...args)
      return lend(object[name].apply(this, args)) // so that an extension's methods use the proxy
    }
    return forward(object, call, (name) => lend(object[name]))
  }

  function nest(tx, work, options) {
    const begin = (body) => tx.$transaction(body, options)
    if (typeof work !== "function") return loan.start(() => begin(work)) // an array of queries

    const probe = () => tx.$queryRawUnsafe(PROBE)
    return loan.nest(begin, (inner) => work(lend(inner)), probe)
  }

  return loan.run(work, lend(tx), onFailure)
}

/**
 * Calls work with a transaction of Drizzle. A query is sent only when its builder is awaited, which
 * may be long after it was made. So everything that is built from the handle ends with the loan.
 */
function lendDrizzle(tx, work, onFailure) {
  const loan = new Loan()

  function lendTransaction(tx) {
    const tables = Object.entries(tx.query).map(([name, table]) => [name, lend(table)])
    const query = Object.fromEntries(tables)
    return lend(tx, (name) => (name === "query" ? query : tx[name]))
  }

  function lend(object, read) {
    const call = (name, args) => {
      if (loan.ended && AWAITING.includes(name)) return tooLate()[name](...args)
      if (loan.ended && SENDING.includes(name)) return tooLate()
      if (name === "transaction") return nest(object, ...args)

      const result = object[name](...args)
      return mayBeBuilder(result) ? lend(result) : result
    }
    return forward(object, call, read)
  }

  function nest(tx, work) {
    const begin = (body) => tx.transaction(body)
    return loan.nest(begin, (inner) => work(lendTransaction(inner)))
  }

  return loan.run(work, lendTransaction(tx), onFailure)
}

/**
 * Calls work with a manager of TypeORM, which refuses statements only once ROLLBACK has been
 * answered. A statement sent just before that would run in autocommit mode.
 */
function lendTypeORM(tx, work, onFailure) {
  const loan = new Loan()
  const { queryRunner } = tx
  let depth = 0 // of the nested transactions that the function has begun by hand

  // The commit and the rollback wait for their subscribers, which may still need the handle, as
  // for a lazy relation of an entity.
  const start = async (call) => (isInSubscriber(queryRunner) ? call() : loan.start(call))

  // Subscribers get TypeORM's own runner, so the transaction waits for them.
  const broadcaster = forward(queryRunner.broadcaster, (name, args) => {
    const call = () => queryRunner.broadcaster[name](...args)
    return name === "broadcast" ? start(call) : call()
  })

  // Query builders send their statements through the runner that they get from the handle.
  function callRunner(name, args) {
    const call = () => queryRunner[name](...args)
    if (name === "release") throw releasesItself()
    if (name === "query" || name === "stream") return start(call)
    if (name === "startTransaction") return start(call).then(() => void depth++)
    if (name === "rollbackTransaction" && depth === 0) return loan.rollBack()
    if (ENDING.includes(name)) return start(call).then(() => void depth--)
    return queryRunner[name].apply(runner, args)
  }
  const runner = forward(queryRunner, callRunner, (name) => {
    if (name === "manager") return handle
    return name === "broadcaster" ? broadcaster : queryRunner[name]
  })

  function callManager(name, args) {
    if (name === "transaction") {
      const begin = (body) => tx.transaction(...args.slice(0, -1), body)
      const probe = () => tx.query(PROBE)
      return loan.nest(begin, () => args.at(-1)(handle), probe)
    }
    if (name === "getRepository" || name === "getTreeRepository") {
      // The one that the manager keeps is shared with subscribers, and writes around the handle.
      const { constructor: Repository, target } = tx[name](...args)
      return new Repository(target, handle, runner)
    }
    if (WRITING.includes(name)) return start(() => tx[name](...args))
    return tx[name].apply(handle, args)
  }
  const handle = forward(tx, callManager, (name) => (name === "queryRunner" ? runner : tx[name]))

  const leftOpen = () => depth > 0
  return loan.run(balanced(work, leftOpen), handle, onFailure)
}

/**
 * Returns a loan of a transaction of Knex. Every statement is announced before it is sent, also one
 * of a nested transaction or of transacting(tx), and it fails if a listener throws.
 */
function loanOfKnex(tx) {
  const loan = new Loan()

  // Our own statements have the option fencelock.
  const gate = ({ options: { fencelock } = {} }) => fencelock || loan.check()
  tx.on("query", gate)
  tx.on("query-error", (error, { sql }) => {
    if (isClientTimeout(error) && sql.startsWith("ROLLBACK TO")) loan.fail(error)
  })

  const handle = forward(tx, (name, args) => {
    if (name === "rollback") return loan.rollBack(...args)
    // If the gate refused COMMIT, Knex would pool the connection with its transaction open.
    if (name === "commit" && loan.ended) return tooLate()
    if (name === "transaction" || name === "savepoint") return nest(...args)
    return tx[name](...args)
  })

  const nested = new Set()
  const leftOpen = () => [...nested].some((inner) => !inner.isCompleted())

  // Without a function, Knex returns the handle of the nested transaction.
  function nest(work, options) {
    function record(inner) {
      nested.add(inner)
      return inner
    }
    if (typeof work !== "function") return tx.transaction(work, options).then(record)
    return tx.transaction((inner) => work(record(inner)), options)
  }

  return {
    run: (work, onFailure) => loan.run(balanced(work, leftOpen), handle, onFailure),
    /** Lets Knex's own COMMIT or ROLLBACK through. It must follow at once. */
    finish: () => tx.off("query", gate),
  }
}

/** Calls work with a transaction of Kysely, whose plugins see each query that is compiled. */
function lendKysely(tx, work, onFailure) {
  const loan = new Loan()
  const gate = {
    transformQuery({ node }) {
      loan.check()
      return node
    },
    transformResult: async ({ result }) => result,
  }

  function lend(tx) {
    const object = tx.withPlugin(gate)
    return forward(object, (name, args) => {
      if (name === "executeQuery") return loan.start(() => object.executeQuery(...args))
      const result = object[name](...args)
      return DERIVING.includes(name) ? lend(result) : result
    })
  }

  return loan.run(work, lend(tx), onFailure)
}

const SEQUELIZE_HOOK = `fencelock-${randomUUID()}` // a program may load two copies of this package
const sequelizeGates = new WeakMap() // for each transaction that has been lent

/**
 * Returns a loan of a transaction of Sequelize. Its handle is only an option of other calls, and a
 * savepoint keeps the connection for ever, so the loan is checked in a hook. The option fencelock
 * is "fence" in our own statements, and "end" in the COMMIT and ROLLBACK of the transaction itself.
 */
function loanOfSequelize(db, tx) {
  const loan = new Loan()
  let finished = false

  // Those that have had a statement, and no rollback. Committing one sends nothing.
  const savepoints = new Set()
  const leftOpen = () => [...savepoints].some((each) => each.finished !== "commit")

  sequelizeGates.set(tx, async ({ fencelock, completesTransaction }, nested) => {
    if (fencelock === "fence" || (fencelock === "end" && finished)) return
    loan.check()
    if (fencelock === "end") return loan.rollBack() // the check of the fence finds out a commit

    for (const each of nested) if (!isOfFindOrCreate(each)) savepoints.add(each)
    if (!completesTransaction) return

    await loan.prepareRollback(() => db.query(PROBE, { transaction: tx, logging: false }))
    loan.check()
    for (const each of savepoints) if (each.finished === "rollback") savepoints.delete(each)
  })

  // The hook stays last, so that no other can delay a statement that it has admitted.
  db.removeHook("beforeQuery", SEQUELIZE_HOOK)
  db.addHook("beforeQuery", SEQUELIZE_HOOK, checkSequelizeQuery)

  return {
    run: (work, onFailure) => loan.run(balanced(work, leftOpen), tx, onFailure),
    /** Lets Sequelize's own COMMIT or ROLLBACK through. */
    finish: () => (finished = true),
  }
}

// Sequelize 6 leaves a transaction's parent, options and finished out of its types, and
// completesTransaction too. Nothing else tells what becomes of a savepoint.
function checkSequelizeQuery(options) {
  const nested = []
  let outermost = options.transaction
  for (; outermost?.parent; outermost = outermost.parent) nested.push(outermost)
  return sequelizeGates.get(outermost)?.(options, nested)
}

// findOrCreate passes its own options on to a savepoint, which it never ends.
function isOfFindOrCreate({ options: { where } }) {
  return where !== undefined
}

// Returns a function that calls work, and fails if that leaves a nested transaction open.
function balanced(work, leftOpen) {
  return async (handle) => {
    const result = await work(handle)
    if (leftOpen()) throw nestedLeftOpen()
    return result
  }
}

// Returns a proxy whose methods go through call(name, args), with the proxy as "this". They keep
// their own properties, as Kysely's fn.count. Other properties go through read(name).
function forward(object, call, read = (name) => object[name]) {
  return new Proxy(object, {
    get(_, name, proxy) {
      const isMethod = typeof object[name] === "function" && name !== "constructor"
      if (!isMethod) return read(name)
      return new Proxy(object[name], { apply: (_, __, args) => call.call(proxy, name, args) })
    },
  })
}

function mayBeBuilder(value) {
  const isObject = typeof value === "object" && value !== null
  return isObject && !Array.isArray(value) && !isPromise(value)
}

function hasEnded() {
  return new FenceError("the transaction has ended: await all its statements inside its function")
}

async function tooLate() {
  throw hasEnded()
}

function nestedLeftOpen() {
  return new FenceError(
    "the function has returned while a nested transaction was open, so nothing is committed: " +
      "await or end that transaction inside the function",
  )
}

function releasesItself() {
  return new FenceError("the transaction releases its connection itself")
}

module.exports = {
  lendConnection,
  lendDrizzle,
  lendKysely,
  lendPostgres,
  lendPrisma,
  lendTypeORM,
  loanOfKnex,
  loanOfSequelize,
}
