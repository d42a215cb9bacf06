// Handles that die with the caller's function, for the libraries whose own go on working: pg,
// mysql2, Drizzle, and the nested transactions of TypeORM. The function gets a proxy, and the
// library's object stays as it is.
//
// A late statement fails as any other does, with a rejected promise or through its callback.

import { FenceError } from "./errors.js"

// The methods with which Drizzle's queries are awaited, and those that send them directly.
const AWAITING = ["then", "catch", "finally"]
const SENDING = ["execute", "transaction", "next"]

/** Calls work with a connection of pg or mysql2. */
export async function lendConnection(connection, work) {
  let ended = false
  const handle = forward(connection, (name, args) => {
    if (name === "release") throw new FenceError("the transaction releases its connection itself")
    if (name === "prepare") {
      throw new FenceError("a prepared statement would outlive the transaction: use execute")
    }
    if (!ended) return connection[name](...args)
    const callback = args.at(-1)
    if (typeof callback !== "function") return tooLate()
    tooLate().catch(callback)
  })
  try {
    return await work(handle)
  } finally {
    ended = true
  }
}

/**
 * Calls work with a transaction of Drizzle. A query is sent only when its builder is awaited, which
 * may be long after it was made. So whatever is built from the handle dies with it.
 */
export async function lendDrizzle(tx, work) {
  let ended = false
  const nested = []

  function lendTransaction(tx) {
    const tables = Object.entries(tx.query).map(([name, table]) => [name, lend(table)])
    return lend(tx, { query: Object.fromEntries(tables) })
  }

  function lend(object, properties) {
    const call = (name, args) => {
      if (ended && AWAITING.includes(name)) return tooLate()[name](...args)
      if (ended && SENDING.includes(name)) return tooLate()
      if (name === "transaction") return nest(object, ...args)
      const result = object[name](...args)
      return mayBeBuilder(result) ? lend(result) : result
    }
    return forward(object, call, properties)
  }

  async function nest(tx, work) {
    const result = tx.transaction((inner) => work(lendTransaction(inner)))
    nested.push(result)
    return result
  }

  try {
    return await work(lendTransaction(tx))
  } finally {
    ended = true
    // Drizzle ends each savepoint with a statement of its own, while the connection is still ours.
    await Promise.allSettled(nested)
  }
}

/**
 * Calls work with a manager of TypeORM, which refuses late statements by itself. But while a nested
 * transaction is open, it would end that one instead of ours, and leave ours open in the pool.
 */
export async function lendTypeORM(tx, work) {
  let ended = false
  const nested = []

  const handle = forward(tx, (name, args) => {
    if (name !== "transaction") return tx[name](...args)
    return ended ? tooLate() : nest(args.slice(0, -1), args.at(-1))
  })

  async function nest(isolationLevel, work) {
    const result = tx.transaction(...isolationLevel, () => work(handle))
    nested.push(result)
    return result
  }

  try {
    return await work(handle)
  } finally {
    ended = true
    await Promise.allSettled(nested)
  }
}

// Returns a proxy whose methods go through call(name, args), and that has these properties.
function forward(object, call, properties = {}) {
  return new Proxy(object, {
    get(_, name) {
      if (Object.hasOwn(properties, name)) return properties[name]
      const value = object[name]
      const isMethod = typeof value === "function" && name !== "constructor"
      return isMethod ? (...args) => call(name, args) : value
    },
  })
}

function mayBeBuilder(value) {
  const isObject = typeof value === "object" && value !== null
  return isObject && !Array.isArray(value) && !(value instanceof Promise)
}

async function tooLate() {
  throw new FenceError("the transaction has ended: await all its statements inside its function")
}
