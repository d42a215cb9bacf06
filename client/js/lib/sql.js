// The fence in the caller's database. It is a function there (docs/sql.md): this module only calls
// it, and makes sure that the call and the caller's statements share one transaction.

import { EndedEarlyError, enteredGuards, runBlock } from "./block.js"
import { dialectOf, fenceCode, isConflict, refusesCommit } from "./dialects.js"
import { checkOut, close, drain, isPool, queryFunction, textOf } from "./drivers.js"
import { prove, proveOneSession } from "./drivers.js"
import { ConflictError, FenceError, UncertainError } from "./errors.js"
import { explainFailure, explainRefusal, guardsOf, noTransaction } from "./guards.js"
import { noteWrite } from "./limits.js"
import { checkFunction, parseFenceOptions } from "./options.js"
import { findReceipt, keepReceipts, receiptsOf } from "./receipts.js"
import { FencedTransaction, isInBlock, notAwaited, watchPool } from "./spans.js"
import { now } from "./time.js"
import { inTurn } from "./turns.js"

const RETRY_LIMIT = 60_000 // for conflicts at the fence, before the caller's function has run

// A promise that knows whether anybody waits for it.
class FenceResult extends Promise {
  static [Symbol.species] = Promise
  awaited = false

  then(...handlers) {
    this.awaited = true
    return super.then(...handlers)
  }
}

export function fence(dialectName, connection, locks, ...rest) {
  const [work, options] = typeof rest[0] === "object" ? [undefined, rest[0]] : rest
  try {
    const dialect = dialectOf(dialectName, parseFenceOptions(options, ["schema"]).schema)
    const guards = guardsOf(locks)
    if (work !== undefined) checkFunction(work)
    const link = connect(dialect, connection, new FencedTransaction(guards))
    const result = link.fenced.start(async () => {
      // An await calls then one microtask after this function has returned.
      await Promise.resolve().then()
      if (!work && !result.awaited) await halt(link)
      return fenceOpenTransaction(link, guards, work)
    }, FenceResult)
    return result
  } catch (error) {
    return Promise.reject(error)
  }
}

// Returns what the steps of one call share. The connection takes no other statements from now on.
function connect(dialect, connection, fenced) {
  const { query, known } = queryFunction(dialect.name, connection)
  if (known) fenced.watch(dialect.name, connection)
  return { dialect, connection, query: fenced.own(query), known, fenced }
}

// The caller has gone on without the fence, and may have sent a statement already. These follow it
// at once, so that they arrive before its commit.
async function halt({ dialect, query, fenced }) {
  fenced.refuse(notAwaited())
  if (!fenced.ending) {
    if (dialect.resume) fenced.resume = () => query(dialect.resume).catch(() => {})
    await Promise.allSettled(dialect.halt.map((statement) => query(statement)))
  }
  throw fenced.refusal
}

async function fenceOpenTransaction(link, guards, work) {
  const { dialect, connection, fenced } = link
  // Once the call is refused, the caller may roll back, and nothing must be sent after that.
  const query = async (statement) => {
    fenced.signal.throwIfAborted()
    return link.query(statement)
  }
  if (!link.known) await proveOneSession(query, dialect.session)
  // In MySQL, the call itself fails outside a transaction.
  if (dialect.name !== "mysql" && !(await dialect.inTransaction(query))) throw noTransaction()

  // Blocks of one lock do not nest in the database, so only the outermost one enters and leaves.
  const entered = dialect.enterOutlastsCommit ? enteredGuards(dialect.name, connection, guards) : []
  const own = work ? guards.filter((guard) => !entered.includes(guard)) : []
  const receipts = await pass({ dialect, query }, guards, own)
  fenced.signal.throwIfAborted()
  fenced.doom = await dialect.mark(link.query, guards[0])
  fenced.signal.throwIfAborted()
  fenced.confine()
  fenced.countAsProgress(receipts)
  if (!work) return undefined
  try {
    return await runBlock(link, own, work)
  } catch (error) {
    // A conflict keeps its form, by which ORMs know to run the transaction again.
    throw isConflict(error) ? error : await explainFailure(claimsOf(guards), error)
  }
}

export function transaction(dialectName, database, locks, work, options) {
  try {
    const { schema, isolation } = parseFenceOptions(options, ["schema", "isolation"])
    const dialect = dialectOf(dialectName, schema)
    const guards = guardsOf(locks)
    checkFunction(work)
    const fenced = new FencedTransaction(guards)
    return fenced.start(() => borrow({ dialect, database, fenced, guards, isolation }, work))
  } catch (error) {
    return Promise.reject(error)
  }
}

// Gets a connection that nothing else uses, and runs a transaction on it.
async function borrow({ dialect, database, fenced, guards, isolation }, work) {
  if (typeof database === "function") {
    throw new FenceError("a function may use any connection: call fence() in its own transaction")
  }
  const pooled = isPool(database)
  if (pooled && work.length === 0) {
    throw new FenceError("queries on the pool are not fenced: use the handle, as in (tx) => ...")
  }
  const [entered] = enteredGuards(dialect.name, database, guards)
  if (entered) {
    throw new FenceError(
      `this code runs inside another transaction of ${entered.name}, and would wait for it: ` +
        "pass its handle on, or start this one after it has ended",
    )
  }
  if (isInBlock(database)) {
    throw new FenceError(
      "this code runs inside a transaction that is using this connection, and would wait for it: " +
        "do not nest them. One transaction can take an array of locks",
    )
  }
  if (!pooled) queryFunction(dialect.name, database) // which throws unless it is a connection
  if (pooled) watchPool(dialect.name, database)
  const { connection, release } = pooled ? await checkOut(database) : { connection: database }
  const state = { broken: false }
  const run = async () => {
    const link = { ...connect(dialect, connection, fenced), pool: pooled ? database : undefined }
    fenced.passed() // other statements wait for their turn
    // A newer holder may end this session. Without a listener, the driver would crash the process.
    const onError = () => (state.broken = true)
    connection.on?.("error", onError)
    try {
      await (link.known ? drain(dialect.name, connection) : prove(link.query))
      if (await dialect.inTransaction(link.query)) {
        state.broken = pooled // or the pool would lend it out again
        throw new FenceError(
          "the connection is already in a transaction: call fence() as its first statement instead",
        )
      }
      return await transact(link, { guards, isolation, state }, work).finally(() =>
        fenced.finish(database),
      )
    } finally {
      if (!state.broken) connection.off?.("error", onError)
    }
  }
  try {
    return await inTurn(connection, run, fenced.signal)
  } finally {
    release?.(state.broken)
  }
}

// Begins, fences, runs and ends a transaction. Sets state.broken if the connection is unusable.
async function transact(link, { guards, isolation, state }, work) {
  const { dialect, connection, query, fenced } = link
  let passed = false
  if (dialect.prepare) await query(dialect.prepare)
  try {
    const receipts = await begin(link, guards, guards, isolation)
    passed = true
    const result = await runBlock(link, guards, work)
    fenced.signal.throwIfAborted()
    fenced.committing = true
    await query("COMMIT").catch((cause) => {
      if (refusesCommit(cause)) throw cause
      const message = "the transaction may have been committed: read before you run it again"
      throw new UncertainError(`${message} (${cause.message})`, { cause })
    })
    keepReceipts(receipts, { committed: true })
    noteWrite(guards)
    return result
  } catch (error) {
    try {
      await rollBack(query)
      if (error instanceof EndedEarlyError && dialect.enterOutlastsCommit) {
        await closeProtectedTables(dialect, query, guards)
      }
    } catch (failure) {
      // The transaction may still be open, and the connection's next user would commit it.
      state.broken = true
      if (!close(connection)) {
        throw new UncertainError(
          `the rollback has failed (${failure.message}): close the connection, and read before ` +
            `you run the transaction again (${error?.message ?? error})`,
          { cause: error },
        )
      }
    }
    if (state.broken) throw await explainFailure(claimsOf(guards), error)
    if (passed && !(error instanceof UncertainError)) await raise(link, guards, state, error)
    throw error
  } finally {
    // On a connection whose rollback has failed, this could commit.
    if (dialect.restore && !state.broken) {
      await query(dialect.restore).catch(() => (state.broken = true))
    }
  }
}

// Passes the fences in a transaction that does nothing else. A rollback has undone the pass, but
// not what the holder has read, and its next transaction may run in a process without the receipts.
async function raise(link, guards, state, cause) {
  try {
    const receipts = await begin(link, guards, [])
    await link.query("COMMIT")
    keepReceipts(receipts, { committed: true })
  } catch (error) {
    await rollBack(link.query).catch(() => {
      state.broken = true
      close(link.connection)
    })
    // The caller must not act on the first error, which may rest on what its function has read.
    if (["FL006", "FL008"].includes(fenceCode(error.cause))) throw Object.assign(error, { cause })
  }
}

async function begin(link, guards, entering, isolation) {
  const { dialect, query, fenced } = link
  const end = now().monotonic + RETRY_LIMIT
  for (;;) {
    fenced.signal.throwIfAborted()
    for (const statement of dialect.begin(isolation)) await query(statement)
    try {
      return await pass(link, guards, entering)
    } catch (error) {
      if (!(error instanceof ConflictError) || now().monotonic > end) throw error
    }
    await rollBack(query)
  }
}

// Passes the fences of the guards, and enters a block for those in entering. Returns the receipts.
async function pass({ dialect, query }, guards, entering) {
  const receipts = new Map()
  for (const guard of guards) {
    const { claim } = guard
    if (claim && !claim.alive()) throw claim.staleError()
    if (claim?.span.ended) {
      throw new FenceError(`the function of lock ${guard.name} has ended: await all work inside it`)
    }
    const statements = dialect.pass(guard, receiptsOf(guard).join(" "), entering.includes(guard))
    let result
    try {
      for (const statement of statements) result = await query(statement)
    } catch (error) {
      throw await explainRefusal(dialect, query, guard, error)
    }
    const found = findReceipt(textOf(result))
    if (!found) {
      throw new FenceError("the fence's receipt is missing: the query function must return rows")
    }
    receipts.set(guard, found)
  }
  // Only now does the holder get to read anything.
  keepReceipts(receipts, { committed: false })
  return receipts
}

async function rollBack(query) {
  await query("ROLLBACK").catch((error) => {
    if (!/no transaction is active/.test(error.message)) throw error // SQLite has rolled back
  })
}

// A commit inside the block has also committed fencelock_enter, which a rollback does not undo.
async function closeProtectedTables(dialect, query, guards) {
  for (const guard of guards) {
    for (const statement of dialect.begin()) await query(statement)
    await query(dialect.leave(guard)).catch((error) => {
      if (fenceCode(error) !== "FL003") throw error // FL003: they are closed already
    })
    await query("COMMIT")
  }
}

function claimsOf(guards) {
  return guards.map(({ claim }) => claim)
}
