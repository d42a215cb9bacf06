// Notices code that waits for a lock under which it was started.
//
// The async context is only a hint: a library with callbacks, such as the pool of mysql, runs them
// in the context of whoever opened the connection. So no lock is ever handed out from here.

import { AsyncLocalStorage } from "node:async_hooks"
import { ReentrantError } from "./errors.js"
import { Scope, sleep } from "./time.js"

const REENTRY_WAIT = 10_000 // by then, most holders that only share the context have finished

const storage = new AsyncLocalStorage() // an array of { hold, target, endpoints }

/** Calls work(hold) in a context that holds it. */
export function runHolding(hold, target, endpoints, work) {
  const outer = (storage.getStore() ?? []).filter((entry) => !entry.hold.signal.aborted)
  return storage.run([...outer, { hold, target, endpoints }], work, hold)
}

/**
 * Returns a Scope for a wait. It follows the target's signal, and is aborted with a ReentrantError
 * if the caller's context still holds the lock after REENTRY_WAIT. That includes a shared lock
 * within a shared lock, which waits if a writer has queued up between the two.
 */
export function watchReentry({ name, limit, signal }, endpoints) {
  const scope = new Scope([signal])
  const own = (storage.getStore() ?? []).filter(
    (entry) =>
      entry.target.name === name &&
      Boolean(entry.target.limit) === Boolean(limit) &&
      entry.endpoints.some((endpoint) => endpoints.includes(endpoint)),
  )
  const blocked = () => own.filter(({ hold }) => hold.held).length >= (limit ?? 1)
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
