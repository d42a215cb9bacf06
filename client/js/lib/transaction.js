// One call owns the transaction: it begins it, passes the fence, runs the caller's function, asks
// the database whether the fence has lasted, and commits. The fence is a function in the database
// (fencing/sqlfence/schema/README.md). Statements outside the call are never looked at. It is the
// database that refuses those, if their table is protected.
//
// Phases. The phase in which a transaction fails decides what the caller is told:
//
//   passing     The function has not started, so nothing was read. A conflict starts over.
//   running     The function runs, and then the fence is checked. A failure rolls back, which
//               undoes the pass but not what the function has read. So the fence is passed again,
//               in a transaction that does nothing else.
//   committing  Only the database's refusal of the commit proves that nothing was written.
//
// So the outcome is uncertain in two cases: the commit has failed in any other way, or the
// transaction that passed the fence has ended while the function ran.
//
// The connection belongs to the library, whose own call begins and ends the transaction
// (libraries.js). We use its handle only inside that call. Afterwards, the connection may carry the
// next holder's transaction, in which even a protected table would admit a late statement. So the
// caller's function has the handle on a loan, which ends before the fence is checked (handles.js).
//
// Stopping. A call is stopped if one of its locks is lost, or if that lock's function ends. If it
// is passing, it rejects at once, and its transaction is rolled back whenever the wait for the pool
// or the fence is over. If it is running, it will not commit, but it waits for its function: a
// rollback under a running function could let the next statement through in autocommit mode.
//
// Waits. The database ends each wait at the fence, and we retry until a timeout. A wait that the
// database cannot end, for the pool or on a silent connection, stops the call shortly after that.
//
// Abandoning. After a failure, we wait only briefly for statements under way, the check and the
// rollback. Then we close the connection if it is ours. A library's stays out of its pool until the
// database has answered a statement of ours, so the failure is certain. Any earlier, ROLLBACK would
// wait in pg's queue, where query_timeout drops it, and the connection's next user would commit.
//
// Nesting. A call inside another call of the same holder waits for the outer one, either at the pool
// or at the fence, which never evicts an equal token. It is stopped like any other call that is
// passing, once context.js has concluded that it waits for itself.

"use strict"

const { runInTransaction, watchNesting } = require("./context.js")
const { dialectOf } = require("./dialects.js")
const { ConflictError, FenceError, LostError, StaleError, UncertainError } = require("./errors.js")
const {
  endedEarly,
  fenceCode,
  hasEnded,
  isAborted,
  isClientTimeout,
  isConflict,
  mayRetry,
  refusesCommit,
} = require("./failures.js")
const { explainRefusal, guardsOf, isLost } = require("./guards.js")
const { libraryOf } = require("./libraries.js")
const { noteWrite } = require("./limits.js")
const { checkFunction } = require("./options.js")
const { keepReceipts, parseReceipt, receiptsOf } = require("./receipts.js")
const { Scope, atMost, monotonicNow, sleep, untilAborted } = require("./time.js")

// The timeouts under "Waits" in fencing/sqlfence/schema/README.md.
const PASS_TIMEOUT = 60_000 // for the pass before the function
const RECOVERY_TIMEOUT = 3000 // for the pass after a rollback
const GRACE = 2000 // for the attempt that is under way when either timeout expires
const CLEANUP_TIMEOUT = 5000 // from a failure to the end of its rollback

async function transaction(db, locks, work, options) {
  const guards = guardsOf(locks)
  checkFunction(work)
  return new Call(db, libraryOf(db, options), guards).run(work)
}

/** Notes that a lock's work has ended, and stops its calls. Returns an error if there were any. */
function stopTransactions(claim) {
  claim.workEnded = true
  const calls = [...claim.transactions]
  if (calls.length === 0) return undefined

  const mistake = `the work of lock ${claim.name} has ended before its transaction`
  const stopped = new FenceError(`${mistake}, which will not commit: await the transaction`)
  for (const call of calls) call.stop(stopped)
  if (calls.some((call) => call.phase === "committing")) {
    return new UncertainError(`${mistake}, which may have been committed: await the transaction`)
  }
  return stopped
}

/** One call of transaction. */
class Call {
  #claims
  #scope
  #attempt // the latest attempt to run the caller's function

  constructor(db, library, guards) {
    this.db = db
    this.library = library
    this.guards = guards
    this.#claims = guards.map(({ claim }) => claim).filter(Boolean)
    this.#scope = new Scope(this.#claims.map((claim) => claim.signal))
    /** Aborted when the call is stopped, or has ended. */
    this.signal = this.#scope.signal
  }

  get phase() {
    return this.#attempt?.phase ?? "passing"
  }

  stop(reason) {
    this.#scope.abort(reason)
  }

  /** Throws if the call has been stopped. */
  check() {
    const lost = this.#claims.find((claim) => !claim.alive())
    // Unlike LostError, StaleError tells the caller that nothing was written.
    if (lost && this.signal.reason instanceof LostError) throw lost.staleError()
    this.signal.throwIfAborted()
  }

  async run(work) {
    try {
      this.#register()
      watchNesting(this)
      this.#watchPass()

      const result = await this.#transact(
        PASS_TIMEOUT,
        (tx, onFailure) => runInTransaction(this, () => this.library.lend(tx, work, onFailure)),
        (attempt) => (this.#attempt = attempt),
      )
      noteWrite(this.guards)
      return result
    } catch (error) {
      throw this.phase === "passing" ? error : await this.#recover(error)
    } finally {
      if (this.library.functionEnded) await this.library.functionEnded()
      for (const claim of this.#claims) claim.transactions.delete(this)
      this.stop()
    }
  }

  #register() {
    this.check()
    for (const claim of this.#claims) {
      if (claim.workEnded) {
        throw new FenceError(`the work of lock ${claim.name} has ended: await all of it`)
      }
      claim.transactions.add(this)
    }
  }

  // Stops the call if its function has not started in time.
  async #watchPass() {
    await sleep(PASS_TIMEOUT + GRACE, this.signal)
    if (this.phase === "passing" && !this.signal.aborted) this.stop(busy(this.#attempt.guard))
  }

  // Makes attempts until one has passed the fence or was refused, or until the timeout.
  async #transact(timeout, work, onAttempt) {
    const end = monotonicNow() + timeout
    for (;;) {
      this.check()
      const attempt = new Attempt(this)
      onAttempt?.(attempt)

      try {
        return await attempt.run(work)
      } catch (cause) {
        if (attempt.phase !== "passing") throw cause
        if (!mayRetry(cause)) throw await explainRefusal(attempt.guard, cause)
        if (monotonicNow() >= end) throw busy(attempt.guard, { cause })
      }
    }
  }

  // Passes the fence again after a rollback, and returns the error for the caller. The receipts
  // alone would not do: the holder's next transaction may run in another process. But the pass may
  // be waiting for our own broken connection, which only the next holder can evict, so it is brief.
  async #recover(error) {
    const { phase, disconnected } = this.#attempt
    const uncertain = error instanceof UncertainError
    if (uncertain && phase === "committing") return error

    // All that an evicted holder gets from its driver is a broken connection. The cluster can
    // explain that, and so can the fence.
    if (disconnected) await Promise.all(this.#claims.map(isLost))

    // After a commit inside the function, this also closes MySQL's protected tables again.
    const pass = this.#transact(RECOVERY_TIMEOUT, () => {})
    const refusal = await atMost(RECOVERY_TIMEOUT + GRACE, pass).catch((refusal) => refusal)
    if (uncertain) return error

    // The caller must not act on an error that may rest on outdated reads.
    const outdated = ["FL006", "FL008"].includes(fenceCode(refusal))
    const evicted = disconnected && refusal instanceof StaleError
    if (outdated || evicted) return new refusal.constructor(refusal.message, { cause: error })
    return error
  }
}

/** One transaction in the database. */
class Attempt {
  phase = "passing"
  /** The guard whose fence was tried last. */
  guard
  /** Whether the database could not be asked about the fence after the function. */
  disconnected = false

  #call
  #query
  #dialect
  #receipts = new Map()
  #result
  #failure
  #abandoned = false
  #waiting = new Scope() // aborted when the attempt has ended, or is abandoned

  constructor(call) {
    this.#call = call
    this.guard = call.guards[0]
  }

  async run(work) {
    const ended = this.#unlessAbandoned(this.#transact(work))
    await untilAborted(this.#call.signal, ended)
    if (this.phase === "passing") this.#call.check()

    await ended
    keepReceipts(this.#receipts, { committed: true })
    return this.#result
  }

  async #unlessAbandoned(transaction) {
    try {
      await untilAborted(this.#waiting.signal, transaction)
      if (this.#abandoned) throw this.#failure
    } finally {
      this.#waiting.abort()
    }
  }

  // Abandons the attempt unless it ends soon after its first failure. A later failure replaces the
  // first as the reported error, because it may be more precise.
  async #boundCleanup(failure) {
    this.#failure = failure
    await sleep(CLEANUP_TIMEOUT, this.#waiting.signal)
    if (this.#waiting.signal.aborted) return

    this.disconnected = true
    this.#abandoned = true
    this.#waiting.abort()
  }

  async #transact(work) {
    let inside
    const body = (tx) => {
      inside = this.#inside(tx, work)
      // The call's own timeout covers the pass.
      inside.catch((error) => this.phase === "passing" || this.#boundCleanup(error))
      return inside
    }

    try {
      await this.#call.library.begin(body, this.#waiting.signal)
    } catch (cause) {
      // A library may give up while the function still runs, or report a failed rollback instead
      // of the reason for it.
      await inside
      if (this.phase !== "committing") throw cause

      // A hook that runs after the commit may throw anything, even the refusal of another commit.
      const refused = refusesCommit(cause) && !this.#call.library.hookMayHaveFailed?.()
      throw refused ? cause : mayBeCommitted(cause)
    }

    // Knex reports success as soon as the function itself commits or rolls back.
    if (this.phase !== "committing") throw endedEarly(await inside.catch((error) => error))
  }

  // Does everything between BEGIN and COMMIT.
  async #inside(tx, work) {
    const call = this.#call
    this.#query = (sql) => this.#send(tx, sql)
    this.#dialect = await dialectOf(call.db, this.#query)
    await this.#pass()

    call.check()
    this.phase = "running"
    keepReceipts(this.#receipts, { committed: false })
    try {
      this.#result = await work(tx, (error) => this.#boundCleanup(error))
    } catch (error) {
      this.#boundCleanup(error)
      // In MySQL, a deadlock ends the transaction too, but by rolling all of it back.
      const failure = isConflict(error) ? undefined : await failureOf(this.#leave())
      throw hasEnded(failure) ? endedEarly(error) : error
    }

    await this.#leave().catch((failure) => {
      throw hasEnded(failure) ? endedEarly(failure) : failure
    })

    call.check()
    this.phase = "committing"
  }

  // Sends a statement. If pg stops waiting for it, it fails only once the connection is idle.
  async #send(tx, sql) {
    const { library } = this.#call
    try {
      return await library.query(tx, sql)
    } catch (error) {
      if (!isClientTimeout(error) || library.closesConnection) throw error
      if (!this.#failure) this.#boundCleanup(error)

      let answer = error
      while (isClientTimeout(answer)) answer = await failureOf(library.query(tx, sql))
      throw hasEnded(answer) ? answer : error
    }
  }

  async #pass() {
    for (const guard of this.#call.guards) {
      this.#call.check()
      this.guard = guard
      const result = await this.#query(this.#dialect.pass(guard, receiptsOf(guard).join(" ")))
      this.#receipts.set(guard, parseReceipt(result))
    }
    for (const statement of this.#dialect.afterPass) await this.#query(statement)
  }

  // Fails unless the open transaction is still the one that has passed the fence.
  async #leave() {
    try {
      for (const statement of this.#dialect.leave(this.#call.guards)) await this.#query(statement)
    } catch (error) {
      this.disconnected = !hasEnded(error) && !isAborted(error)
      throw error
    }
  }
}

function busy({ name }, options) {
  const message = `the transaction has waited a minute for a connection or the fence of ${name}`
  return new ConflictError(`${message}: take the lock again, and retry`, options)
}

// Returns the error of a promise or a query, or undefined if it succeeds.
async function failureOf(promise) {
  try {
    await promise
  } catch (error) {
    return error
  }
}

function mayBeCommitted(cause) {
  const message = "the transaction may have been committed: read before you run it again"
  return new UncertainError(`${message} (${cause?.message})`, { cause })
}

module.exports = { stopTransactions, transaction }
