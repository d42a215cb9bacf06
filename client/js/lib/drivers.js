// Turns what the caller passes for a database into a function query(sql, parameters).
//
// Only what is known to be one connection is accepted as one. Queries cannot expose a pool: while
// it is idle, it runs them all on one connection, and later lends the open transaction to others.

import { inspect, promisify } from "node:util"
import { FenceError } from "./errors.js"

// mysql2/promise keeps its promise class in each pool and connection. mysql and mysql2 call back.
const call = (object, method) =>
  "Promise" in object ? object[method].bind(object) : promisify(object[method]).bind(object)

function knownDriver(dialect, connection) {
  if (dialect === "postgresql" && "processID" in connection) {
    return (...args) => connection.query(...args)
  }
  if (dialect === "mysql" && "threadId" in connection) return call(connection, "query")
  if (dialect === "sqlite" && "interrupt" in connection && "all" in connection) {
    return call(connection, "all")
  }
  return undefined
}

/** Returns the query function of one connection, or of the caller's own function or wrapper. */
export async function queryFunction(dialect, connection) {
  if (isPool(connection)) {
    throw new FenceError(
      "this is a pool, whose queries share no transaction: take one connection from it and " +
        "begin a transaction there, or pass the pool to transaction()",
    )
  }
  // A Knex instance is a function, too, but does not run what it is called with.
  if (typeof connection === "function" && !("raw" in connection)) return proven(connection)
  if (connection?.singleConnection === true) return proven((...args) => connection.query(...args))
  const query = typeof connection === "object" && connection && knownDriver(dialect, connection)
  if (!query) {
    throw new FenceError(
      `this is not known to be one connection to ${dialect}: pass one of pg, mysql, mysql2 or ` +
        "sqlite3. In an ORM's transaction, call fence() with a function that runs SQL there",
    )
  }
  return query
}

// A function that does not run its statement, or does not wait for it, reports no refusal either.
// So it has to return something that only the database computes.
async function proven(query) {
  const result = await query("SELECT UPPER('fencelock proof') AS proof")
  if (!textOf(result).includes("FENCELOCK PROOF")) {
    throw new FenceError(
      "the query function did not return the rows of its statement, so it would hide a refusal: " +
        "return the promise of the driver's or ORM's raw query",
    )
  }
  return async (...args) => query(...args)
}

/** Returns a result as text to search, since drivers and ORMs agree on no form for rows. */
export function textOf(result) {
  return inspect(result, { depth: 4, customInspect: false })
}

/** Closes a connection, which ends its transaction, and reports whether it knew how to. */
export function close(connection) {
  if ("processID" in connection) connection.end().catch(() => {})
  else if ("threadId" in connection) connection.destroy()
  else return false
  return true
}

export function isPool(database) {
  return database?.totalCount !== undefined || typeof database?.getConnection === "function"
}

/** Takes a connection from a pool. release(broken) gives it back, or closes it. */
export async function checkOut(pool) {
  if (pool.totalCount !== undefined) {
    const connection = await pool.connect()
    return { connection, release: (broken) => connection.release(broken) }
  }
  const connection = await call(pool, "getConnection")()
  return { connection, release: (broken) => (broken ? connection.destroy() : connection.release()) }
}
