// One rule: a lock's function contains its whole transaction.
//
// A Span is the run of a lock's function, or of a function behind the fence. When that of a lock
// ends, each transaction that was fenced with the lock has to be over. One that is not is made
// unable to commit, and is reported. Nothing follows a transaction beyond that point.
//
// A transaction that the caller has begun ends without our help, and by the time we ask, its
// connection may be serving somebody else. So the question is one that only the fenced transaction
// answers with yes, and that harms no other (see doom in dialects.js).
//
// The statements that the caller sends on a connection of a known driver are watched as well, for
// what the database cannot see: a statement that overtakes the fence, one that comes after its
// transaction, as from the late branch of a Promise.all, and one of somebody else, which a rollback
// would undo. The async context tells whose a statement is. It is only ever a reason to refuse the
// statement, or to let it wait. The answers show whether the transaction has committed.
//
// A late branch keeps the context of its span after that has ended. So would a stranger's callback
// that a driver runs in the context of its socket, which is why intercept corrects those.

import { AsyncLocalStorage } from "node:async_hooks"
import { isDeadlock } from "./dialects.js"
import { WAIT, intercept, interceptPool, isPooled } from "./drivers.js"
import { FenceError, UncertainError } from "./errors.js"
import { notePass, noteWrite } from "./limits.js"
import { atMost, keepAlive } from "./time.js"
import { isTaken } from "./turns.js"

const END_WAIT = 15_000 // for a database to say whether a transaction is open
const MAX_TRANSACTIONS = 100 // that a lock remembers; a leader may have millions

// A span's state for a connection or pool on which it has had a fenced transaction, and has none.
const UNFENCED = Object.freeze({})

// An array of the spans in which the caller was started. For a statement of this package, it is the
// FencedTransaction that sends it.
const storage = new AsyncLocalStorage()
const watches = new WeakMap() // for each connection, { passing, state }
const watchedPools = new WeakSet()

const context = () => (Array.isArray(storage.getStore()) ? storage.getStore() : [])
const liveSpans = () => context().filter((span) => !span.ended)

/** Reports whether the caller is inside a function behind a fence on this connection. */
export const isInBlock = (connection) =>
  liveSpans().some((span) => span.block?.connection === connection)

export class Span {
  ended = false
  /** For each connection that was fenced in this span, the state of that transaction. */
  states = new WeakMap()
  /** For a lock: its transactions that may be open, the oldest first. */
  transactions = new Set()
  #undecided = new Set() // transactions whose outcome is not in #outcomes yet
  #outcomes = new Set()

  /** block is set for a function behind the fence: its connection, and perhaps that one's pool. */
  constructor(block) {
    this.block = block
  }

  run(work, ...args) {
    return storage.run([...liveSpans(), this], work, ...args)
  }

  /** Notes a call of fence or transaction that has returned. */
  record(transaction) {
    this.#undecided.add(transaction)
    for (const other of this.#undecided) {
      if (!other.decided) continue
      this.#outcomes.add(other.outcome)
      this.#undecided.delete(other)
    }
    if (this.#outcomes.has("committed")) this.#undecided.clear()
  }

  /** Whether fenced transactions have written in this span, and none of those has committed. */
  get undone() {
    const outcomes = [...this.#outcomes, ...[...this.#undecided].map(({ outcome }) => outcome)]
    return outcomes.includes("undone") && !outcomes.includes("committed")
  }

  /** Ends a lock's span, and throws FenceError if one of its transactions was not over. */
  async end() {
    this.ended = true
    await abandonAll([...this.transactions], leftOpen)
  }

  /** Ends a lock's span after a failure, and returns the error that explains that best. */
  async fail(error) {
    const cause = [...this.transactions].find((transaction) => transaction.refusal)?.refusal
    await this.end().catch(() => {}) // the caller is about to hear that the work has failed
    return cause ?? error
  }
}

/** Reports whether the caller may be inside a fenced transaction, which an error would undo. */
export function mayBeInTransaction() {
  const isOpen = (transaction) => !transaction.running && !transaction.ending
  return liveSpans().some((span) => span.block || [...span.transactions].some(isOpen))
}

/** Throws FenceError if the caller is known to be inside a fenced transaction. */
export async function refuseInsideTransaction() {
  const spans = liveSpans()
  if (spans.some((span) => span.block)) throw onceInTransaction()
  const transactions = spans.flatMap((span) => [...span.transactions])
  const callers = transactions.filter((transaction) => !transaction.running)
  await abandonAll(callers, onceInTransaction)
}

async function abandonAll(transactions, reason) {
  const abandon = (transaction) => keepAlive(transaction.abandon(reason))
  const results = await Promise.allSettled(transactions.map(abandon))
  const failed = results.find(({ status }) => status === "rejected")
  if (failed) throw failed.reason
}

/** One call of fence or transaction, and the transaction that it has fenced. */
export class FencedTransaction {
  /** Whether the call has yet to return. */
  running = true
  /** Once this is set, the call can no longer be stopped. */
  committing = false
  /** For the caller's own transaction: makes it unable to commit, and says whether it was open. */
  doom
  /** Undoes what was done to the connection to stop a fence that was not awaited. */
  resume
  #spans
  #callers = liveSpans()
  #failed = false
  #confined = false // the fence has let it in
  #connection // if it is watched
  #stop = new AbortController()
  #settled
  #result
  #watch = { passing: new Set(), state: {} }
  // What was seen on the connection: ending is "commit" or "rollback" once that was sent, over is
  // set once it has succeeded, wrote once a write was sent, and undone if the work has not
  // committed. With a refusal, the transaction may only be rolled back. user is the span that has a
  // shared connection to itself. guards are those for which a commit is progress.
  #state = this.#watch.state

  constructor(guards) {
    this.#spans = guards.flatMap(({ claim }) => claim?.span ?? [])
    this.signal = this.#stop.signal
  }

  /** The reason why this transaction must not commit, if there is one. */
  get refusal() {
    return this.signal.reason
  }

  /**
   * What has become of its writes: "committed", "undone", or undefined if there were none. If the
   * caller's own transaction cannot be watched, it is taken to write, and to commit.
   */
  get outcome() {
    const { wrote, undone, over } = this.#state
    const hidden = this.doom && !this.#connection
    if (!this.#confined || !(wrote || hidden)) return undefined
    // The caller may commit its own transaction although the function behind the fence has thrown.
    return undone || (this.#failed && !(this.doom && over)) ? "undone" : "committed"
  }

  /** For a call that has returned: whether its outcome is final. */
  get decided() {
    return !this.doom || !this.#connection || Boolean(this.#state.over)
  }

  /** Notes a statement that the caller sends through a handle. */
  sending(kind) {
    this.#state.wrote ||= kind === undefined
  }

  /** Returns a query function for this package's own statements, which are never refused. */
  own(query) {
    return (...args) => storage.run(this, async () => query(...args))
  }

  /** Notes the watched connection that those statements go to. A query function may hide it. */
  reached(connection) {
    if (this.#connection) return
    this.#connection = connection
    this.#watch = watches.get(connection)
    if (this.#watch.state.ending || this.#watch.state.refusal) this.#watch.state = {}
    this.#state = this.#watch.state
  }

  /** Starts the call, and returns its result as a promise of the given class. */
  start(call, Result = Promise) {
    for (const { transactions } of this.#spans) {
      transactions.add(this)
      if (transactions.size <= MAX_TRANSACTIONS) continue
      transactions.delete([...transactions].find((other) => !other.running && !other.refusal))
    }
    const returned = call().finally(() => {
      this.running = false
      this.passed()
      if (!this.doom && !this.refusal) this.#forget()
    })
    const record = () => {
      for (const span of [...this.#spans, ...this.#callers]) span.record(this)
    }
    this.#settled = returned.then(record, (error) => {
      this.#failed = true
      record()
      return error
    })
    this.#result = new Result((resolve, reject) => returned.then(resolve, reject))
    return this.#result
  }

  /** Watches a connection from now on. Until passed is called, it takes no statements. */
  watch(dialect, connection) {
    if (!watches.has(connection)) {
      const watch = { passing: new Set(), state: {} }
      watches.set(connection, watch)
      intercept(dialect, connection, (statement) => admit(connection, watch, statement), unfenced)
    }
    this.reached(connection)
    this.#watch.passing.add(this)
  }

  passed() {
    this.#watch.passing.delete(this)
  }

  /** Whether the caller was seen to end the transaction. */
  get ending() {
    return this.#state.ending
  }

  /**
   * Ties the connection to the spans of the locks, and to a block's: their code may write there
   * until the transaction ends. So may that of other locks which have used the connection before.
   */
  confine(block) {
    this.#confined = true
    const connection = this.#connection
    if (!connection) return
    const outer = this.#callers.filter(({ states }) => states.has(connection))
    for (const { states } of [...this.#spans, ...outer, ...(block ? [block] : [])]) {
      states.set(connection, this.#state)
    }
    if (!isPooled(connection) && (!this.#state.user || this.#state.user.ended)) {
      this.#state.user = this.#callers.find((span) => this.#spans.includes(span))
    }
  }

  /** Counts the commit of the caller's transaction, or this pass if that cannot be seen. */
  countAsProgress(receipts) {
    if (!this.#connection) return notePass(receipts)
    this.#state.guards ??= []
    this.#state.guards.push(...receipts.keys())
  }

  /** Notes that a call of transaction has ended its transaction, on a pool or a connection. */
  finish(database) {
    this.#state.ending ??= "commit"
    this.#state.over = true
    for (const span of [...this.#spans, ...this.#callers]) {
      const confined = span.states.get(this.#connection) === this.#state
      if (confined) span.states.set(this.#connection, UNFENCED)
      if (confined && database !== this.#connection) span.states.set(database, UNFENCED)
    }
  }

  /** Stops the call, if it still runs, and refuses the rest of the caller's transaction. */
  refuse(error) {
    this.#stop.abort(error)
    if (this.doom || this.#watch.passing.has(this)) this.#state.refusal = this.refusal
    // The lock reports it. Without one, an unhandled rejection is the only way to be heard.
    if (this.#spans.length > 0) Promise.prototype.then.call(this.#result, undefined, () => {})
  }

  /** Unless the transaction is over, makes sure that it cannot commit, and throws reason(). */
  async abandon(reason) {
    const answered = await atMost(END_WAIT, this.#abandon(reason))
    if (this.refusal && (answered || !this.doom)) throw this.refusal
    if (!answered) {
      throw new UncertainError(
        "the database does not say whether the fenced transaction has ended: " +
          "read before you run it again",
      )
    }
    this.#forget()
  }

  async #abandon(reason) {
    if (this.running) {
      if (!this.committing) this.refuse(reason())
      const failure = await this.#settled
      if (failure && (this.committing || failure instanceof UncertainError)) throw failure
    }
    const { doom } = this
    const over = this.#state.over || this.ending === "rollback"
    if (doom && !over && (await doom())) this.refuse(reason())
    await this.resume?.()
    return true
  }

  #forget() {
    for (const { transactions } of this.#spans) transactions.delete(this)
  }
}

/** Calls work outside all spans, as if it had been started by other code. */
export const unfenced = (work) => storage.run([], work)

// Throws unless the caller may send a statement. intercept says what it returns.
function admit(connection, watch, { kind, commits, onBehalf, hasTurn }) {
  const sender = storage.getStore()
  if (sender instanceof FencedTransaction) return void sender.reached(connection)
  const spans = context().filter((span) => !onBehalf && span.states.has(connection))
  if (kind !== "begin" && kind !== "rollback" && kind !== "set") {
    for (const span of spans) refuseIfLate(span, span.states.get(connection), kind)
  }
  if (isTaken(connection) && !hasTurn && !isInBlock(connection)) return WAIT

  for (const transaction of watch.passing) transaction.refuse(notAwaited())
  const { state } = watch
  if (kind === "begin" && watch.passing.size === 0) state.refusal = undefined
  if (kind !== "rollback" && state.refusal && !state.ending) throw state.refusal
  const foreign = state.user && !state.user.ended && !context().includes(state.user)
  if (foreign && !state.ending && kind !== "select" && kind !== "rollback") throw inUse()
  const fenced = !state.ending && spans.some((span) => span.states.get(connection) === state)
  if (fenced && kind !== "begin" && commits?.()) throw mightCommit()

  for (const span of kind === "begin" ? spans : []) {
    if (span.ended) span.states.delete(connection)
    else span.states.set(connection, UNFENCED)
  }
  return state.over ? undefined : observe(state, kind)
}

function refuseIfLate(span, state, kind) {
  if (state !== UNFENCED && span.ended) throw tooLate()
  if (kind === "select" || (state !== UNFENCED && !state.ending)) return
  if (kind !== "commit" || state.ending === "rollback") throw tooLate()
}

// Notes what a statement does to the fenced transaction, and returns the function for its answer.
function observe(state, kind) {
  const ends = kind === "commit" || kind === "rollback"
  if (ends) state.ending ??= kind
  if (!state.ending && kind === undefined) state.wrote = true
  if (state.ending === "rollback") state.undone = true
  return (error, result) => {
    if (state.over) return undefined
    if (isDeadlock(error)) Object.assign(state, { ending: "rollback", undone: true, over: true })
    if (!ends || error?.code === "SQLITE_BUSY") return undefined // that commit can be tried again
    // PostgreSQL answers the commit of a failed transaction with a rollback, and with no error.
    const turned = kind === "commit" && result?.command === "ROLLBACK"
    state.undone ||= Boolean(error) || turned || kind === "rollback"
    state.over ||= !error
    if (state.over && !state.undone) noteWrite(state.guards ?? [])
    return turned ? turnedIntoRollback() : undefined
  }
}

/** Makes a pool refuse what is sent past, or written after, a fenced transaction from it. */
export function watchPool(dialect, pool) {
  if (watchedPools.has(pool)) return
  watchedPools.add(pool)
  const admitToPool = ({ kind }) => {
    const inside = (span) => span.block?.pool === pool && !span.ended
    const after = (span) => span.block?.pool === pool || span.states.has(pool)
    if (!context().some(kind === "select" ? inside : after)) return
    throw new FenceError(
      "a query on the pool runs outside the fenced transaction: use the handle, as in " +
        "(tx) => tx.query(...). If it needs no fence, send it inside unfenced(() => ...)",
    )
  }
  interceptPool(dialect, pool, admitToPool, unfenced)
}

function inUse() {
  return new FenceError(
    "this connection is in somebody else's fenced transaction, whose rollback would undo the " +
      "statement: give that a connection of its own, or use transaction(), which takes turns",
  )
}

function turnedIntoRollback() {
  return new FenceError(
    "the commit has rolled back, because an earlier statement had failed: do not swallow its " +
      "error, or roll back to a savepoint from before that statement",
  )
}

export function notCommitted() {
  return new FenceError(
    "the job may have written behind the fence, but has not committed, so its run counts as " +
      "failed: commit, even if it only reads, or let the error that caused the rollback through",
  )
}

function leftOpen() {
  return new FenceError(
    "the lock's function has ended while its fenced transaction was open, so that cannot commit: " +
      "roll it back. Take the lock first, and await the whole transaction inside its function, " +
      "as in lock(name, (l) => db.transaction(...))",
  )
}

function onceInTransaction() {
  return new FenceError(
    "once was called inside a transaction, so it would record a success that a rollback can " +
      "undo: roll back, call once first, and begin the transaction inside its function",
  )
}

export function mightCommit() {
  return new FenceError(
    "this statement might commit the fenced transaction, as TRUNCATE and other DDL do in " +
      "MariaDB, so it was not sent: run it before the fence, or after the commit inside unfenced",
  )
}

export function notAwaited() {
  return new FenceError(
    "the fence was not awaited, so statements would overtake it: roll back, and " +
      "write await before fence(), with nothing else on the connection meanwhile",
  )
}

export function tooLate() {
  return new FenceError(
    "the fenced transaction has ended, so this statement was not sent: await all queries before " +
      "it ends, as with Promise.allSettled, or begin a new transaction and fence that, too",
  )
}
