// Which locks the running code holds: those of the calls in whose functions it was started.

import { AsyncLocalStorage } from "node:async_hooks"
import { FencelockError, ReentrantError } from "./errors.js"

const storage = new AsyncLocalStorage() // an array of { hold, target, endpoints }, outermost first

/** Calls work(hold) in a context that holds it. */
export function runHolding(hold, target, endpoints, work) {
  const outer = (storage.getStore() ?? []).filter((entry) => !entry.hold.signal.aborted)
  return storage.run([...outer, { hold, target, endpoints }], work, hold)
}

export function currentLock() {
  const entry = storage.getStore()?.findLast(({ target }) => !target.shared && !target.limit)
  if (!entry) throw new FencelockError("currentLock() was called outside an exclusive lock")
  return entry.hold
}

/**
 * Throws if the caller would wait for itself. That includes a shared lock within a shared lock,
 * which waits as soon as a writer has queued up between the two.
 */
export function refuseReentry({ name, limit, timeout }, endpoints) {
  if (timeout === 0) return
  const own = (storage.getStore() ?? []).filter(
    (entry) =>
      entry.target.name === name &&
      Boolean(entry.target.limit) === Boolean(limit) &&
      entry.endpoints.some((endpoint) => endpoints.includes(endpoint)) &&
      entry.hold.held,
  )
  if (own.length >= (limit ?? 1)) {
    throw new ReentrantError(
      `this code runs under ${name}, and would wait for itself: ` +
        "pass the lock on, or start this work after the lock's function has returned",
    )
  }
}
