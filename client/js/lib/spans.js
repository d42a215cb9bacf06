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
// two mistakes that the database cannot see: a statement that overtakes the fence, and one that
// comes after its transaction, as from the late branch of a Promise.all. The async context tells
// that branch from the connection's next user. It is only ever a reason to refuse.

import { AsyncLocalStorage } from "node:async_hooks"
import { intercept, isPool } from "./drivers.js"
import { FenceError, UncertainError } from "./errors.js"
import { atMost, keepAlive } from "./time.js"

const END_WAIT = 15_000 // for a database to say whether a transaction is open
const MAX_TRANSACTIONS = 100 // that a lock remembers; a leader may have millions

const UNWATCHED = [] // the context of this package's own statements
const storage = new AsyncLocalStorage() // an array of the spans in which the caller was started
const watches = new WeakMap() // for each connection, { passing, state }
const watchedPools = new WeakSet()

const context = () => storage.getStore() ?? []

/** Returns a query function whose statements are not watched. */
export function unwatched(query) {
  return (...args) => storage.run(UNWATCHED, async () => query(...args))
}

export class Span {
  ended = false
  /** For each connection that was fenced in this span, the state of that transaction. */
  states = new WeakMap()
  /** For a lock: its transactions that may be open, the oldest first. */
  transactions = new Set()

  /** block is set for a function behind the fence: { pool }, if its connection is from one. */
  constructor(block) {
    this.block = block
  }

  run(work, ...args) {
    return storage.run([...context().filter((span) => !span.ended), this], work, ...args)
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

/** Throws FenceError if the caller is known to be inside a fenced transaction. */
export async function refuseInsideTransaction() {
  const spans = context().filter((span) => !span.ended)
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
  #stop = new AbortController()
  #settled
  #result
  #watch = { passing: new Set(), state: {} }
  // What was seen on the connection: ending is "commit" or "rollback" once that was sent, over is
  // set once it has succeeded, and with a refusal, the transaction may only be rolled back.
  #state = this.#watch.state

  constructor(guards) {
    this.#spans = guards.flatMap(({ claim }) => claim?.span ?? [])
    this.signal = this.#stop.signal
  }

  /** The reason why this transaction must not commit, if there is one. */
  get refusal() {
    return this.signal.reason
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
    this.#settled = returned.then(
      () => {},
      (error) => error,
    )
    this.#result = new Result((resolve, reject) => returned.then(resolve, reject))
    return this.#result
  }

  /** Watches a connection from now on. Until passed is called, it takes no statements. */
  watch(dialect, connection) {
    if (!watches.has(connection)) {
      const watch = { passing: new Set(), state: {} }
      watches.set(connection, watch)
      intercept(dialect, connection, (statement) => admit(connection, watch, statement), detach)
    }
    this.#watch = watches.get(connection)
    if (this.#watch.state.ending || this.#watch.state.refusal) this.#watch.state = {}
    this.#state = this.#watch.state
    this.#watch.passing.add(this)
    for (const { states } of context()) {
      if (states.get(connection)?.ending) states.delete(connection)
    }
  }

  passed() {
    this.#watch.passing.delete(this)
  }

  /** Whether the caller was seen to end the transaction. */
  get ending() {
    return this.#state.ending
  }

  /** Ties a connection to spans: code that was started in them loses it when they end. */
  confine(connection, spans = this.#spans) {
    if (!watches.has(connection)) return
    for (const { states } of spans) states.set(connection, this.#state)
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

const detach = (callback) => storage.run([], callback)

// Throws unless the caller may send a statement. It may return a function to call on success.
function admit(connection, watch, { kind, onBehalf }) {
  if (context() === UNWATCHED) return undefined
  for (const transaction of watch.passing) transaction.refuse(notAwaited())
  const { state } = watch
  if (kind === "begin" && watch.passing.size === 0) state.refusal = undefined
  if (kind !== "rollback" && state.refusal && !state.ending) throw state.refusal

  for (const span of onBehalf ? [] : context()) {
    const fenced = span.states.get(connection)
    if (!fenced || kind === "rollback" || kind === "set") continue
    if (kind === "begin") span.states.delete(connection)
    else if (span.ended || (fenced.ending === "rollback" && kind !== "select")) throw tooLate()
  }

  if (state.ending || (kind !== "commit" && kind !== "rollback")) return undefined
  state.ending = kind
  return () => (state.over = true)
}

/** Makes a pool refuse the queries of a function that has a fenced transaction from it. */
export function watchPool(dialect, pool) {
  if (!isPool(pool) || watchedPools.has(pool)) return
  watchedPools.add(pool)
  intercept(dialect, pool, () => {
    if (!context().some((span) => !span.ended && span.block?.pool === pool)) return
    throw new FenceError(
      "a query on the pool runs outside the fenced transaction: use the handle, as in " +
        "(tx) => tx.query(...). For one that needs no fence, take a connection from the pool",
    )
  })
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

export function notAwaited() {
  return new FenceError(
    "the fence was not awaited, so statements would overtake it: roll back, and " +
      "write await before fence(), with nothing else on the connection meanwhile",
  )
}

export function tooLate() {
  return new FenceError(
    "the fenced transaction has ended, so this statement was not sent: await all queries before " +
      "it ends, as with Promise.allSettled, or begin a new transaction",
  )
}
