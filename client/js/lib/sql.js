// The fence in the caller's database. It is a function there (docs/sql.md): this module only calls
// it, and makes sure that the call and the caller's statements share one transaction.

import { dialectOf, fenceCode, isConflict, refusesCommit } from "./dialects.js"
import { checkOut, isPool, queryFunction } from "./drivers.js"
import { FenceError, FencelockError, LostError, UncertainError } from "./errors.js"
import { confirmed, explain, guardsOf, noTransaction } from "./guards.js"
import { checkFunction } from "./options.js"
import { now } from "./time.js"

const RETRY_LIMIT = 60_000 // for conflicts at the fence, before the caller's function has run

const COMMENTS = /^(\s|;|--.*\n|\/\*[^]*?\*\/)*/
const ENDS_TRANSACTION =
  /^(begin|commit|end|abort|(start|prepare)\s+transaction|rollback(?!(\s+\w+)?\s+to\b))\b/i

const busy = new WeakSet() // the connections that a call of transaction is using
const blocks = new WeakMap() // for each connection, the guards of the blocks that are running on it

export async function fence(dialectName, connection, locks, work) {
  const dialect = dialectOf(dialectName)
  const guards = guardsOf(locks)
  if (work !== undefined) checkFunction(work)
  const query = await queryFunction(dialectName, connection)
  // In MySQL, the call itself fails outside a transaction.
  if (dialectName === "sqlite" && !(await dialect.inTransaction(query))) throw noTransaction()
  await pass(query, guards, work ? dialect.enter : dialect.advance)
  if (dialectName === "postgresql") await pass(query, guards.slice(0, 1), dialect.leave)
  if (!work) return undefined

  // Blocks of one lock do not nest in the database, so only the outermost one leaves.
  const outer = blocks.get(connection) ?? []
  const own = guards.filter(({ name }) => !outer.some((guard) => guard.name === name))
  blocks.set(connection, [...outer, ...own])
  try {
    return await runBlock(dialectName, query, own, work)
  } catch (error) {
    // The caller may still commit, and must not leave protected tables open.
    if (dialectName !== "postgresql") await leave(dialect, query, own).catch(() => {})
    throw error
  } finally {
    const others = blocks.get(connection)?.filter((guard) => !own.includes(guard))
    blocks.set(connection, others)
  }
}

export async function transaction(dialectName, database, locks, work) {
  dialectOf(dialectName)
  const guards = guardsOf(locks)
  checkFunction(work)
  if (typeof database === "function") {
    throw new FenceError("a function may use any connection: call fence() in its own transaction")
  }
  const pooled = isPool(database)
  if (pooled && work.length === 0) {
    throw new FenceError("queries on the pool are not fenced: use the handle, as in (tx) => ...")
  }
  const { connection, release } = pooled ? await checkOut(database) : { connection: database }
  const state = { broken: false }
  // A newer holder may end this session. Without a listener, the driver would crash the process.
  const onError = () => (state.broken = true)
  connection?.on?.("error", onError)
  try {
    const query = await queryFunction(dialectName, connection)
    return await exclusively(connection, async () => {
      if (await dialectOf(dialectName).inTransaction(query)) {
        state.broken = pooled // or the pool would lend it out again
        throw new FenceError(
          "the connection has an open transaction, which is not ours to end: " +
            "call fence() as its first statement instead",
        )
      }
      blocks.set(connection, guards)
      const result = transact(dialectName, query, guards, work, state)
      return result.finally(() => blocks.delete(connection))
    })
  } finally {
    if (!state.broken) connection?.off?.("error", onError)
    release?.(state.broken)
  }
}

async function exclusively(connection, work) {
  if (busy.has(connection)) {
    throw new FenceError(
      "another transaction is using this connection: pass a pool, and do not nest them. " +
        "One transaction can take an array of locks",
    )
  }
  busy.add(connection)
  try {
    return await work()
  } finally {
    busy.delete(connection)
  }
}

// Begins, fences, runs and ends a transaction. Sets state.broken if the connection is unusable.
async function transact(dialectName, query, guards, work, state) {
  const dialect = dialectOf(dialectName)
  const cleanUp = (statement) => query(statement).catch(() => (state.broken = true))
  if (dialect.prepare) await query(dialect.prepare)
  try {
    await begin(dialect, query, guards)
    const result = await runBlock(dialectName, query, guards, work)
    await query("COMMIT").catch((cause) => {
      if (refusesCommit(cause)) throw cause
      const message = "the transaction may have been committed: read before you run it again"
      throw new UncertainError(`${message} (${cause.message})`, { cause })
    })
    return result
  } catch (error) {
    await query("ROLLBACK").catch(() => {
      state.broken ||= dialectName !== "sqlite" // which fails if it has rolled back by itself
    })
    throw state.broken ? await explainDisconnect(guards, error) : error
  } finally {
    // On a connection whose rollback has failed, this could commit.
    if (dialect.restore && !state.broken) await cleanUp(dialect.restore)
  }
}

async function begin(dialect, query, guards) {
  const end = now().monotonic + RETRY_LIMIT
  for (;;) {
    await query(dialect.begin)
    try {
      return await pass(query, guards, dialect.enter)
    } catch (error) {
      if (!isConflict(error) || now().monotonic > end) throw error
    }
    await query("ROLLBACK")
  }
}

async function pass(query, guards, statement) {
  for (const guard of guards) {
    guard.claim?.check()
    try {
      await query(statement(guard))
    } catch (error) {
      throw await explain(guard, error)
    }
  }
}

async function leave(dialect, query, guards) {
  for (const guard of guards) await query(dialect.leave(guard))
}

// Calls work with a handle, and then checks that the transaction is still the one that was fenced.
async function runBlock(dialectName, query, guards, work) {
  const dialect = dialectOf(dialectName)
  // After some errors, SQLite rolls back, and would commit each later statement on its own.
  const survives = dialectName === "sqlite" ? () => dialect.inTransaction(query) : () => true
  const block = new Block(query, survives)
  let result
  try {
    result = await work({ query: (...args) => block.query(args) })
  } catch (error) {
    await block.abort()
    throw error
  }
  await block.finish()
  await leave(dialect, query, guards).catch((cause) => {
    if (fenceCode(cause) !== "FL003") throw cause
    throw new UncertainError(
      "the fenced transaction ended before its function did, so some statements may have been " +
        "committed without the fence: do not commit or roll back past the fence inside it",
      { cause },
    )
  })
  return result
}

// The statements of one function. They are sent one at a time, so none is left in the driver's own
// queue when the transaction ends.
class Block {
  #query
  #survives
  #queue = Promise.resolve()
  #closed = false // to new statements
  #aborted = false // also those that are queued are refused

  constructor(query, survives) {
    this.#query = query
    this.#survives = survives
  }

  async query(args) {
    if (this.#closed) throw ended()
    const [statement] = args
    if (statement?.submit || args.some((arg) => typeof arg === "function")) {
      throw new FenceError("this handle takes no callbacks, cursors or streams: await its result")
    }
    const text = String(statement?.text ?? statement?.sql ?? statement)
    if (ENDS_TRANSACTION.test(text.replace(COMMENTS, ""))) {
      throw new FenceError("this would end the fenced transaction: return or throw instead")
    }
    const result = this.#queue.then(() => {
      if (this.#aborted) throw ended()
      return this.#query(...args)
    })
    this.#queue = result.catch(async () => {
      this.#aborted ||= !(await Promise.resolve(this.#survives()).catch(() => false))
    })
    return result
  }

  async finish() {
    this.#closed = true
    await this.#queue
    if (this.#aborted) throw new FenceError("the database has rolled back after an earlier error")
  }

  async abort() {
    this.#closed = true
    this.#aborted = true
    await this.#queue
  }
}

function ended() {
  return new FenceError(
    "the fenced transaction has ended, so this statement was not sent: await all queries " +
      "before its function returns",
  )
}

// A holder that was evicted gets a connection error from its driver.
async function explainDisconnect(guards, cause) {
  if (cause instanceof FencelockError) return cause
  for (const guard of guards) {
    if (!(await confirmed(guard)) && guard.claim?.signal.aborted) {
      const message = `${guard.claim.signal.reason.message}. Its transaction was rolled back`
      return new LostError(message, { cause })
    }
  }
  return cause
}
