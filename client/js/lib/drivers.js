// Turns what the caller passes for a database into a function query(sql, parameters).
//
// Only what is known to be one connection is accepted as one. Queries do not always expose a pool:
// while it is idle, it runs them on one connection, and later lends the open transaction to others.

import { AsyncResource } from "node:async_hooks"
import { inspect, promisify } from "node:util"
import { FenceError } from "./errors.js"
import { inTurn } from "./turns.js"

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

/**
 * Returns the query function of one connection, or of the caller's own function or wrapper. known
 * is set for a driver's connection; anything else has to be checked with prove.
 */
export function queryFunction(dialect, connection) {
  if (isPool(connection)) {
    throw new FenceError(
      "this is a pool, whose queries share no transaction: take one connection from it and " +
        "begin a transaction there, or pass the pool to transaction()",
    )
  }
  // A Knex instance is a function, too, but does not run what it is called with.
  if (typeof connection === "function" && !("raw" in connection)) return { query: connection }
  if (connection?.singleConnection === true) {
    return { query: (...args) => connection.query(...args) }
  }
  const query = typeof connection === "object" && connection && knownDriver(dialect, connection)
  if (!query) {
    throw new FenceError(
      `this is not known to be one connection to ${dialect}: pass one of pg, mysql, mysql2 or ` +
        "sqlite3. In an ORM's transaction, call fence() with a function that runs SQL there",
    )
  }
  return { query, known: true }
}

/**
 * Checks the caller's query function. One that does not run its statement, or does not wait for it,
 * reports no refusal either, so it has to return something that only the database computes. That
 * includes the value of an expression, which is returned.
 */
export async function prove(query, expression) {
  const text = expression ? `CONCAT('fencelock proof ', ${expression})` : "'fencelock proof 0'"
  const result = await query(`SELECT UPPER(${text}) AS proof`)
  const value = /FENCELOCK PROOF (\d+)/.exec(textOf(result))?.[1]
  if (value === undefined) {
    throw new FenceError(
      "the query function did not return the rows of its statement, so it would hide a refusal: " +
        "return the promise of the driver's or ORM's raw query",
    )
  }
  return value
}

/** Like prove, and refuses a function that leads to a pool, which two statements at once expose. */
export async function proveOneSession(query, session) {
  const [first, second] = await Promise.all([prove(query, session), prove(query, session)])
  if (first !== second) {
    throw new FenceError(
      "the query function uses several connections, as a pool or a router does, so no " +
        "transaction would be fenced: run its statement on the object of the ORM's transaction",
    )
  }
}

// MySQL runs what is in a comment that begins with "!".
const PREAMBLE = /^([\s;(]|(--|#).*\n|\/\*(?!M?!)[^]*?\*\/|set\s+statement\b[^]*?\bfor\b)*/i
const KINDS = {
  begin: /^(begin|start\s+transaction)\b/i,
  commit: /^(commit|end|prepare\s+transaction)\b/i,
  rollback: /^(abort|rollback(?!(\s+\w+)?\s+to\b))\b/i,
  select: /^(select|show|values|table|lock|describe|fetch|move|close)\b/i,
  set: /^set\b/i,
}
const CURSOR = /^declare\s[\w\s"]*\bcursor\s[\w\s]*\bfor\b/i
const WRITES = /\b(insert|update|delete|merge|into)\b/i
// Words in these do not write. Such a literal cannot span the parenthesis or the comment that
// precedes a real write, even if its quotes are paired wrongly.
const HARMLESS = /'[\w %.:-]*'|\bfor( no key)? update\b/gi

const MYSQL_LITERAL = /'[^'\\]*(?:\\.[^'\\]*)*'|"[^"\\]*(?:\\.[^"\\]*)*"/.source
const MYSQL_COMMENT = /\/\*(?!M?!).*?\*\/|(?:#|--\s)[^\n]*/.source
// A name is kept; literals and comments are not.
const MYSQL_TEXT = new RegExp(`(\`[^\`]*\`)|${MYSQL_LITERAL}|${MYSQL_COMMENT}`, "gs")
const MYSQL_CONTINUES = [
  /^(select|insert|update|delete|replace|with|values|call|do|show|explain|describe|desc)\b/i,
  /^(use|signal|savepoint|release|load\s+(data|xml))\b/i,
  /^(create(\s+or\s+replace)?|drop)\s+temporary\s+table\b/i,
  /^set\b(?!\s+(password|default|statement)\b|.*\bautocommit\b)/is,
]

const sqlOf = (statement) =>
  String(statement?.text ?? statement?.sql ?? statement).replace(PREAMBLE, "")

/** Reports whether a database might end the open transaction without being told to. */
export function mayCommit(dialect, statement) {
  if (dialect !== "mysql") return false
  const parts = sqlOf(statement).replace(MYSQL_TEXT, "$1 ").split(";").map(sqlOf).filter(Boolean)
  if (parts.length === 1 && /^(commit|rollback)\b/i.test(parts[0])) return false
  return !parts.every((part) => MYSQL_CONTINUES.some((pattern) => pattern.test(part)))
}

/** Returns a key of KINDS, or undefined, for a statement in any form that a driver takes. */
export function kindOf(statement) {
  const text = sqlOf(statement)
  if (/^with\b/i.test(text)) return WRITES.test(text.replace(HARMLESS, " ")) ? undefined : "select"
  if (CURSOR.test(text)) return "select"
  return Object.keys(KINDS).find((kind) => KINDS[kind].test(text))
}

const METHODS = {
  postgresql: ["query"],
  mysql: ["query", "execute"],
  sqlite: ["run", "get", "all", "each", "map", "exec"],
}

const PREPARED_METHODS = ["run", "get", "all", "each"] // of a statement of sqlite3

// Makes target[method](...args) call wrapper(original, args).
function replace(target, method, wrapper) {
  const original = target[method]
  if (typeof original !== "function") return
  const value = (...args) => wrapper((...sent) => original.apply(target, sent), args)
  Object.defineProperty(target, method, { value, writable: true, configurable: true })
}

const detached = (detach, value) =>
  typeof value === "function" ? (...args) => detach(() => value(...args)) : value

// Detaches a method's callbacks, and its call: a socket that it opens keeps that context for good.
function detachMethod(target, method, detach) {
  replace(target, method, (original, args) =>
    detach(() => original(...args.map((arg) => detached(detach, arg)))),
  )
}

function cannotWait() {
  return new FenceError(
    "a fenced transaction is using this connection, and a stream or a prepared statement cannot " +
      "wait for its turn: give transaction() a connection of its own",
  )
}

/** What admit returns for a statement that has to wait for its turn. It is then asked again. */
export const WAIT = Symbol("wait")

/**
 * Calls admit({ kind, commits, onBehalf, hasTurn }) before each statement that is sent through the
 * methods of a connection or pool; commits() is mayCommit for it. If admit throws, the statement
 * fails instead. If it returns a function, that is called with the statement's error and result,
 * and may return an error to fail it with.
 *
 * Drivers lose track of the async context in two ways. Callbacks run in the context of whoever
 * opened the socket, so they are bound to that of their statement. And a pool calls its next user
 * in the context of its last one, so that handover goes through detach. The pool of pg also sends
 * statements itself, always with a callback: that sets onBehalf.
 */
export function intercept(dialect, target, admit, detach) {
  const promises = dialect === "postgresql" || "Promise" in target

  const send = (original, args, { hasTurn = false, prepared } = {}) => {
    const callback = typeof args.at(-1) === "function" ? args.at(-1) : undefined
    const awaited = promises && !callback && !args[0]?.submit && !args[0]?.callback
    const onBehalf = dialect === "postgresql" && !awaited && isPooled(target)
    const chained = dialect === "sqlite" ? (prepared ?? target) : undefined
    let answered
    try {
      const commits = () => mayCommit(dialect, args[0])
      answered = admit({ kind: kindOf(prepared ?? args[0]), commits, onBehalf, hasTurn })
      const canWait = !prepared && (awaited || callback || chained)
      if (answered === WAIT && !canWait) throw cannotWait()
    } catch (error) {
      if (awaited) return Promise.reject(error)
      if (!callback) throw error
      process.nextTick(callback, error)
      return chained
    }

    if (answered === WAIT) {
      // The caller may have been inside serialize, whose effect has ended by now.
      const inOrder = chained ? (work) => target.serialize(work) : (work) => work()
      let result
      const resend = () => void inOrder(() => (result = send(original, args, { hasTurn: true })))
      const sent = inTurn(target, resend)
      if (awaited) return sent.then(() => result)
      const fail = callback ?? ((error) => target.emit("error", error))
      sent.catch((error) => process.nextTick(fail, error))
      return chained
    }
    if (callback) {
      const scope = new AsyncResource("fencelock")
      return original(...args.slice(0, -1), function (error, ...results) {
        const failure = answered?.(error, results[0]) ?? error
        return scope.runInAsyncScope(callback, this, failure, ...results)
      })
    }
    const result = original(...args)
    if (!awaited || !answered) return result
    return result.then(
      (value) => {
        const failure = answered(undefined, value)
        if (failure) throw failure
        return value
      },
      (error) => Promise.reject(answered(error) ?? error),
    )
  }
  for (const method of METHODS[dialect]) replace(target, method, send)

  // A prepared statement has a queue of its own, so it would overtake the statements that wait.
  if (dialect === "sqlite") {
    replace(target, "prepare", (prepare, args) => {
      if (admit({ kind: "select" }) === WAIT) throw cannotWait()
      const prepared = prepare(...args)
      for (const method of PREPARED_METHODS) {
        replace(prepared, method, (original, values) => send(original, values, { prepared }))
      }
      return prepared
    })
  }

  // The pool of mysql hands a connection over in the callback of a ping.
  detachMethod(target, "ping", detach)
  // That of pg does so in release, which it replaces for each user.
  if (dialect === "postgresql" && isPooled(target)) {
    let release = detached(detach, target.release)
    const set = (next) => (release = detached(detach, next))
    Object.defineProperty(target, "release", { get: () => release, set, configurable: true })
  }
}

/** Like intercept, for a pool. It also corrects the context of callbacks on all its connections. */
export function interceptPool(dialect, pool, admit, detach) {
  intercept(dialect, pool, admit, detach)
  detachMethod(pool, dialect === "postgresql" ? "connect" : "getConnection", detach)
  const seen = new WeakSet()
  pool.on?.("acquire", (connection) => {
    if (!seen.has(connection)) intercept(dialect, connection, () => {}, detach)
    seen.add(connection)
  })
}

/** Waits for the statements that sqlite3 is running in parallel. Other drivers keep their order. */
export async function drain(dialect, connection) {
  if (dialect === "sqlite") await new Promise((resolve) => connection.wait(resolve))
}

/** Returns a result as text to search, since drivers and ORMs agree on no form for rows. */
export function textOf(result) {
  return inspect(result, { depth: 4, customInspect: false, maxStringLength: null })
}

/** Closes a connection, which ends its transaction, and reports whether it knew how to. */
export function close(connection) {
  if ("processID" in connection) connection.end().catch(() => {})
  else if ("threadId" in connection) connection.destroy()
  else return false
  return true
}

/** Reports whether a connection belongs to a pool, and so has one user at a time. */
export function isPooled(connection) {
  return typeof connection.release === "function"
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
