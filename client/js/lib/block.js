// A block: the caller's function behind a fence, and the check that its transaction has lasted.

import { AsyncLocalStorage } from "node:async_hooks"
import { fenceCode, isConflict, isMissingSavepoint, newSavepoint } from "./dialects.js"
import { kindOf, mayCommit } from "./drivers.js"
import { FenceError, UncertainError } from "./errors.js"
import { Span, mightCommit, tooLate } from "./spans.js"
import { untilAborted } from "./time.js"

const running = new Set() // { dialectName, connection, guards } for each block
const storage = new AsyncLocalStorage() // an array of those in which the caller was started

/**
 * Returns the guards that an enclosing block has entered: one on the same connection, or one in
 * which the caller was started. Only the latter shows through a new query function or a pool.
 */
export function enteredGuards(dialectName, connection, guards) {
  const context = storage.getStore() ?? []
  const entered = [...running]
    .filter((block) => block.dialectName === dialectName)
    .filter((block) => block.connection === connection || context.includes(block))
    .flatMap((block) => block.guards)
  return guards.filter((a) => entered.some((b) => a.name === b.name && a.token === b.token))
}

/** The error of a block whose transaction has ended inside it. */
export class EndedEarlyError extends UncertainError {
  constructor(cause) {
    super(
      "the fenced transaction ended before its function did, so some statements may have been " +
        "committed: read before you run it again, and do not commit, roll back or run DDL " +
        `inside it (${cause?.message ?? cause})`,
      { cause },
    )
  }
}

/**
 * Calls work with a handle. Whether that returns or throws, it then leaves the guards, and throws
 * EndedEarlyError if the transaction is no longer the one that has entered them.
 */
export async function runBlock({ dialect, connection, pool, query, fenced }, guards, work) {
  // Where fencelock_leave accepts a commit, the loss of a savepoint shows it.
  const savepoint = dialect.enterOutlastsCommit && guards.length > 0 && newSavepoint()
  if (savepoint) await query(`SAVEPOINT ${savepoint}`)
  const leave = async () => {
    for (const guard of guards) await query(dialect.leave(guard))
    if (savepoint) await query(`RELEASE SAVEPOINT ${savepoint}`)
  }
  const gone = (error) => fenceCode(error) === "FL003"

  // After some errors, SQLite rolls back, and would commit each later statement on its own.
  const survives = dialect.name === "sqlite" ? () => dialect.inTransaction(query) : () => true
  const send = (...args) => {
    if (mayCommit(dialect.name, args[0])) throw mightCommit()
    fenced.sending(kindOf(args[0]))
    return query(...args)
  }
  const statements = new Statements(send, survives)
  const block = { dialectName: dialect.name, connection, guards }
  const context = [...(storage.getStore() ?? []).filter((outer) => running.has(outer)), block]
  const handle = { query: (...args) => statements.query(args) }
  const span = new Span({ connection, pool })
  fenced.confine(span)
  fenced.passed()
  let result
  running.add(block)
  try {
    try {
      fenced.signal.throwIfAborted()
      result = await untilAborted(fenced.signal, span.run(() => storage.run(context, work, handle)))
      fenced.signal.throwIfAborted()
    } finally {
      span.ended = true
    }
    await statements.finish()
  } catch (error) {
    await statements.abort()
    const failure = await leave().catch((failure) => failure)
    // In MySQL, a deadlock ends the transaction too, but by rolling it back.
    const endedEarly = isMissingSavepoint(failure) || (gone(failure) && !isConflict(error))
    throw endedEarly ? new EndedEarlyError(error) : error
  } finally {
    running.delete(block)
  }
  await leave().catch((failure) => {
    throw isMissingSavepoint(failure) || gone(failure) ? new EndedEarlyError(failure) : failure
  })
  return result
}

// The statements of one function. They are sent one at a time, so none is left in the driver's own
// queue when the transaction ends.
class Statements {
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
    if (this.#closed) throw tooLate()
    const [statement] = args
    if (statement?.submit || args.some((arg) => typeof arg === "function")) {
      throw new FenceError("this handle takes no callbacks, cursors or streams: await its result")
    }
    if (["begin", "commit", "rollback"].includes(kindOf(statement))) {
      throw new FenceError("this would end the fenced transaction: return or throw instead")
    }
    const result = this.#queue.then(() => {
      if (this.#aborted) throw tooLate()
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
  }

  async abort() {
    this.#closed = true
    this.#aborted = true
    await this.#queue
  }
}
