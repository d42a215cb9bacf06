// Notices code that waits for a lock, or a transaction, under which it was started.
//
// The async context is only a hint: a library with callbacks, such as the pool of pg, runs them in
// the context of whoever opened the connection. So no lock is ever handed out from here, and nothing
// is refused before it has really waited. The exception is the function of an update. A call from
// there would not wait, but take effect on each run; and such a function has only records to work on.

"use strict"

const { AsyncLocalStorage } = require("#node").async_hooks
const { FenceError, ReentrantError } = require("./errors.js")
const { Scope, sleep } = require("./time.js")

const REENTRY_WAIT = 10_000 // by then, most holders that only share the context have finished

const storage = new AsyncLocalStorage() // an array of { lock, target, endpoints }
const transactions = new AsyncLocalStorage() // an array of { guards, running }
const updates = new AsyncLocalStorage() // { names, endpoints, running }

/** Calls work(...locks) in an async context that records the locks as held. */
function runHolding(locks, targets, endpoints, work) {
  const outer = (storage.getStore() ?? []).filter((entry) => !entry.lock.signal.aborted)
  const own = locks.map((lock, index) => ({ lock, target: targets[index], endpoints }))
  return storage.run([...outer, ...own], work, ...locks)
}

/**
 * Returns a Scope for a wait. It follows the target's signal, and is aborted with a ReentrantError
 * if the caller's context still holds the lock after REENTRY_WAIT. That includes a shared lock
 * within a shared lock, which waits if a writer has queued up between the two.
 */
function watchReentry({ name, limit, signal }, endpoints) {
  const update = updates.getStore()
  if (update?.running && !limit && update.names.includes(name)) {
    if (update.endpoints.some((endpoint) => endpoints.includes(endpoint))) {
      throw new ReentrantError(`this code was started inside an update of ${name}: use its tx`)
    }
  }

  const scope = new Scope([signal])
  const own = (storage.getStore() ?? []).filter(
    (entry) =>
      entry.target.name === name &&
      Boolean(entry.target.limit) === Boolean(limit) &&
      entry.endpoints.some((endpoint) => endpoints.includes(endpoint)),
  )

  const blocked = () => own.filter(({ lock }) => lock.held).length >= (limit ?? 1)
  if (blocked()) {
    // Created here, so that its stack shows the caller.
    const error = new ReentrantError(
      `this code was started under ${name}, and seems to wait for itself: ` +
        "pass the lock on, or start this work after the lock's function has returned",
    )
    sleep(REENTRY_WAIT, scope.signal).then(() => blocked() && scope.abort(error))
  }

  return scope
}

/** Calls work in a context that is inside an update's function. */
async function runUpdating(names, endpoints, work) {
  const own = { names, endpoints, running: true }
  try {
    return await updates.run(own, work)
  } finally {
    own.running = false
  }
}

/** Calls work for the update itself, which may take the locks that its function must not. */
function outsideUpdate(work) {
  return updates.run(undefined, work)
}

function checkNotUpdating() {
  if (!updates.getStore()?.running) return
  throw new ReentrantError(
    "updates cannot be nested, because the inner one would commit even if the outer one fails or " +
      "runs again: use updateAll to change the records of several locks together",
  )
}

/** Calls work in a context that is inside a call of transaction. */
async function runInTransaction({ guards }, work) {
  const outer = (transactions.getStore() ?? []).filter((entry) => entry.running)
  const own = { guards, running: true }
  try {
    return await transactions.run([...outer, own], work)
  } finally {
    own.running = false
  }
}

/**
 * Stops a call of transaction if it has not passed the fence after REENTRY_WAIT, and was started
 * inside another call of the same holder that still runs.
 */
function watchNesting(call) {
  const isOurs = (a) => call.guards.some((b) => a.name === b.name && a.token === b.token)
  const outer = (transactions.getStore() ?? []).filter((entry) => entry.guards.some(isOurs))

  const blocked = () => call.phase === "passing" && outer.some((entry) => entry.running)
  if (blocked()) {
    const error = new FenceError(
      "this code was started inside another transaction of the same lock, and seems to wait for " +
        "it: pass that one's handle on, or start this one after it has ended",
    )
    sleep(REENTRY_WAIT, call.signal).then(() => blocked() && call.stop(error))
  }
}

module.exports = {
  checkNotUpdating,
  outsideUpdate,
  runHolding,
  runInTransaction,
  runUpdating,
  watchNesting,
  watchReentry,
}
