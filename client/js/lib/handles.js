// Handles that stop working when the caller's function ends. They are needed for pg, mysql2, Prisma,
// Drizzle and TypeORM, whose own handles stay usable. The function gets a proxy, and the library's
// object is left unchanged.
//
// A function can end before its work does, as when one branch of a Promise.all fails. A statement
// that it starts later fails as any other does, with a rejected promise or through its callback. An
// operation of several statements cannot be stopped halfway, so the transaction waits for it.

"use strict"

const { isPromise } = require("#node").util.types
const { FenceError } = require("./errors.js")

// The methods that send a query of Prisma or Drizzle by awaiting it.
const AWAITING = ["then", "catch", "finally"]
// The methods of Drizzle that send a query directly.
const SENDING = ["execute", "next"]
// The methods of TypeORM's manager that can write.
const WRITING = [
  ...["query", "sql", "save", "insert", "upsert", "update", "updateAll", "increment", "decrement"],
  ...["remove", "softRemove", "recover", "delete", "deleteAll", "softDelete", "restore", "clear"],
]

/** The time during which a function may use a handle. */
class Loan {
  #ended = false
  #underWay = new Set()

  get ended() {
    return this.#ended
  }

  /** Calls work(handle), ends the loan, and waits for the operations that are under way. */
  async run(work, handle, onFailure) {
    try {
      return await work(handle)
    } catch (error) {
      onFailure(error)
      throw error
    } finally {
      this.#ended = true
      await Promise.allSettled(this.#underWay)
    }
  }

  /** Starts an operation, unless the loan has ended. */
  async start(operation) {
    if (this.#ended) return tooLate()

    const result = Promise.resolve(operation())
    this.#underWay.add(result)
    try {
      return await result
    } finally {
      this.#underWay.delete(result)
    }
  }
}

/** Calls work with a connection of pg or mysql2, which sends its statements in order. */
function lendConnection(connection, work, onFailure) {
  const loan = new Loan()

  const handle = forward(connection, (name, args) => {
    if (name === "release") throw new FenceError("the transaction releases its connection itself")
    if (name === "prepare") {
      throw new FenceError("a prepared statement would outlive the transaction: use execute")
    }
    if (!loan.ended) return connection[name](...args)

    const callback = args.at(-1)
    if (typeof callback !== "function") return tooLate()
    tooLate().catch(callback)
  })

  return loan.run(work, handle, onFailure)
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
    const body = typeof work === "function" ? (inner) => work(lend(inner)) : work
    return loan.start(() => tx.$transaction(body, options))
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

  // Drizzle ends each savepoint with a statement of its own, which needs the connection.
  function nest(tx, work) {
    return loan.start(() => tx.transaction((inner) => work(lendTransaction(inner))))
  }

  return loan.run(work, lendTransaction(tx), onFailure)
}

/**
 * Calls work with a manager of TypeORM, which refuses statements only once ROLLBACK has been
 * answered. A statement sent just before that would run in autocommit mode. Also, while a nested
 * transaction is open, TypeORM would end it instead of ours, and return ours to the pool still open.
 */
function lendTypeORM(tx, work, onFailure) {
  const loan = new Loan()

  const handle = forward(tx, (name, args) => {
    if (name === "transaction") return nest(args.slice(0, -1), args.at(-1))
    if (WRITING.includes(name)) return loan.start(() => tx[name](...args))
    return tx[name].apply(handle, args) // a repository writes through the manager that made it
  })

  function nest(isolationLevel, work) {
    return loan.start(() => tx.transaction(...isolationLevel, () => work(handle)))
  }

  return loan.run(work, handle, onFailure)
}

// Returns a proxy whose methods go through call(name, args), with the proxy as "this". Its other
// properties go through read(name).
function forward(object, call, read = (name) => object[name]) {
  return new Proxy(object, {
    get(_, name, proxy) {
      const isMethod = typeof object[name] === "function" && name !== "constructor"
      return isMethod ? (...args) => call.call(proxy, name, args) : read(name)
    },
  })
}

function mayBeBuilder(value) {
  const isObject = typeof value === "object" && value !== null
  return isObject && !Array.isArray(value) && !isPromise(value)
}

async function tooLate() {
  throw new FenceError("the transaction has ended: await all its statements inside its function")
}

module.exports = { lendConnection, lendDrizzle, lendPrisma, lendTypeORM }
