// The fence in the caller's database. It is a function there (docs/sql.md): this module only calls
// it, and makes sure that the call and the caller's statements share one transaction.

import { EndedEarlyError, enteredGuards, runBlock } from "./block.js"
import { dialectOf, fenceCode, isConflict, refusesCommit } from "./dialects.js"
import { checkOut, close, isPool, queryFunction } from "./drivers.js"
import { FenceError, UncertainError } from "./errors.js"
import { explainFailure, explainRefusal, guardsOf, noTransaction } from "./guards.js"
import { checkFunction, parseIsolation } from "./options.js"
import { now } from "./time.js"

const RETRY_LIMIT = 60_000 // for conflicts at the fence, before the caller's function has run

const busy = new WeakSet() // the connections that a call of transaction is using

export async function fence(dialectName, connection, locks, work) {
  const dialect = dialectOf(dialectName)
  const guards = guardsOf(locks)
  if (work !== undefined) checkFunction(work)
  const query = await queryFunction(dialectName, connection)
  // In MySQL, the call itself fails outside a transaction.
  if (dialectName !== "mysql" && !(await dialect.inTransaction(query))) throw noTransaction()

  // Blocks of one lock do not nest in the database, so only the outermost one enters and leaves.
  const entered = dialect.enterOutlastsCommit ? enteredGuards(dialectName, connection, guards) : []
  const own = work ? guards.filter((guard) => !entered.includes(guard)) : []
  for (const guard of guards) {
    await pass(dialect, query, guard, own.includes(guard) ? dialect.enter : dialect.advance)
  }
  if (!work) return undefined
  try {
    return await runBlock(dialectName, connection, query, own, work)
  } catch (error) {
    // A conflict keeps its form, by which ORMs know to run the transaction again.
    throw isConflict(error) ? error : await explainFailure(claimsOf(guards), error)
  }
}

export async function transaction(dialectName, database, locks, work, options) {
  const dialect = dialectOf(dialectName)
  const guards = guardsOf(locks)
  checkFunction(work)
  const isolation = parseIsolation(options)
  if (typeof database === "function") {
    throw new FenceError("a function may use any connection: call fence() in its own transaction")
  }
  const pooled = isPool(database)
  if (pooled && work.length === 0) {
    throw new FenceError("queries on the pool are not fenced: use the handle, as in (tx) => ...")
  }
  const [entered] = enteredGuards(dialectName, database, guards)
  if (entered) {
    throw new FenceError(
      `this code runs inside another transaction of ${entered.name}, and would wait for it: ` +
        "pass its handle on, or start this one after it has ended",
    )
  }
  const { connection, release } = pooled ? await checkOut(database) : { connection: database }
  const state = { broken: false }
  // A newer holder may end this session. Without a listener, the driver would crash the process.
  const onError = () => (state.broken = true)
  connection?.on?.("error", onError)
  try {
    const query = await queryFunction(dialectName, connection)
    return await exclusively(connection, async () => {
      if (await dialect.inTransaction(query)) {
        state.broken = pooled // or the pool would lend it out again
        throw new FenceError(
          "the connection is already in a transaction: call fence() as its first statement instead",
        )
      }
      return transact({ dialectName, connection, query, guards, isolation, state }, work)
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
async function transact({ dialectName, connection, query, guards, isolation, state }, work) {
  const dialect = dialectOf(dialectName)
  if (dialect.prepare) await query(dialect.prepare)
  try {
    await begin(dialect, query, guards, isolation)
    const result = await runBlock(dialectName, connection, query, guards, work)
    await query("COMMIT").catch((cause) => {
      if (refusesCommit(cause)) throw cause
      const message = "the transaction may have been committed: read before you run it again"
      throw new UncertainError(`${message} (${cause.message})`, { cause })
    })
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
    throw state.broken ? await explainFailure(claimsOf(guards), error) : error
  } finally {
    // On a connection whose rollback has failed, this could commit.
    if (dialect.restore && !state.broken) {
      await query(dialect.restore).catch(() => (state.broken = true))
    }
  }
}

async function begin(dialect, query, guards, isolation) {
  const end = now().monotonic + RETRY_LIMIT
  for (;;) {
    for (const statement of dialect.begin(isolation)) await query(statement)
    try {
      for (const guard of guards) await pass(dialect, query, guard, dialect.enter)
      return
    } catch (error) {
      if (!isConflict(error) || now().monotonic > end) throw error
    }
    await rollBack(query)
  }
}

async function pass(dialect, query, guard, statement) {
  const { claim } = guard
  if (claim && (!claim.session.alive() || claim.signal.aborted)) throw claim.staleError()
  try {
    await query(statement(guard))
  } catch (error) {
    throw await explainRefusal(dialect, query, guard, error)
  }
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
