// The locks that a transaction is fenced with, and what a database's refusal means for them.

import { fenceCode } from "./dialects.js"
import { FenceError, FencelockError, StaleError } from "./errors.js"
import { atMost, keepAlive } from "./time.js"

const VERIFY_WAIT = 15_000 // without an answer, a refused token counts as stale
const NO_SCHEMA = /fencelock_(advance|enter)\b.*does not exist|no such table: fencelock_/

/** The Claim of each Lock of this process. */
export const claims = new WeakMap()

/** Returns { name, token, claim } for each lock, in the order in which fences are passed. */
export function guardsOf(locks) {
  const guards = [locks].flat().map(guardOf)
  if (guards.length === 0) throw new FenceError("pass at least one lock")
  if (new Set(guards.map(({ name }) => name)).size < guards.length) {
    throw new FenceError("pass each lock only once")
  }
  return guards.sort((a, b) => Buffer.compare(Buffer.from(a.name), Buffer.from(b.name)))
}

function guardOf(lock) {
  if (typeof lock?.name !== "string") {
    throw new FenceError("pass an exclusive lock, or { name, sequencer } for one held elsewhere")
  }
  const [, encoded, token] = /^([^#]+)#([1-9]\d{0,18})$/.exec(lock.sequencer) ?? []
  if (!token || decode(encoded) !== lock.name) {
    throw new FenceError(
      `got no sequencer of the exclusive lock ${lock.name}: send the Fencing-Token header of ` +
        "that lock. Shared locks and permits have none",
    )
  }
  return { name: lock.name, token, claim: claims.get(lock) }
}

function decode(text) {
  try {
    return decodeURIComponent(text)
  } catch {
    return undefined
  }
}

/** Asks the cluster about a guard's lock, and reports whether it has confirmed that it is held. */
export async function confirmed({ claim }) {
  if (!claim) return false
  const held = claim.verify().then(() => true)
  return keepAlive(atMost(VERIFY_WAIT, held)).catch(() => false)
}

/** Returns the error to throw for the database's error at a guard's fence. */
export async function explain(guard, cause) {
  const code = fenceCode(cause)
  if (["FL001", "FL002"].includes(code)) {
    if (!(await confirmed(guard))) {
      const message = `a newer holder of ${guard.name} has passed the fence`
      return new StaleError(`${message}: roll back, and take the lock again`, { cause })
    }
    return new FencelockError(
      `the database refuses token ${guard.token}, although it holds ${guard.name}, so taking ` +
        "the lock again cannot help. If the cluster is newer than the database, create it with " +
        `--token-floor now; otherwise, repair the fence (${cause.message})`,
      { cause },
    )
  }
  if (code === "FL003") return noTransaction(cause)
  if (code) return new FencelockError(cause.message, { cause })
  if (NO_SCHEMA.test(cause?.message)) {
    const message = "the database has no fence: install the schema that `fencelock sql` prints"
    return new FenceError(message, { cause })
  }
  return cause
}

export function noTransaction(cause) {
  return new FenceError(
    "no transaction is open, so nothing would be fenced: begin one on this connection first, " +
      "or use transaction()",
    cause && { cause },
  )
}
