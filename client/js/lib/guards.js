// The locks that a transaction is fenced with, and what a database's refusal means for them.

import { fenceCode } from "./dialects.js"
import { textOf } from "./drivers.js"
import { FenceError, FencelockError, LostError, StaleError } from "./errors.js"
import { Scope, atMost, keepAlive } from "./time.js"

const EXPLAIN_WAIT = 15_000 // for the cluster, whose answer only improves an error
const MAX_TOKEN = 2n ** 63n - 1n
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
  if (!token || BigInt(token) > MAX_TOKEN || decode(encoded) !== lock.name) {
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

// Asks the cluster whether a claim holds, and reports whether it is known to have ended.
async function isLost(claim) {
  await keepAlive(atMost(EXPLAIN_WAIT, claim.verify())).catch(() => {})
  return claim.signal.aborted
}

/**
 * Returns the error to throw for one of the caller's function. A holder that was evicted, for one,
 * gets only a connection error from its driver.
 */
export async function explainFailure(claims, cause) {
  if (cause instanceof FencelockError) return cause
  for (const claim of claims) {
    if (claim && (await isLost(claim))) {
      const message = `${claim.signal.reason.message} (the work failed: ${cause?.message ?? cause})`
      return new LostError(message, { cause })
    }
  }
  return cause
}

// Returns the cluster's revision, above which it has issued no token, if a member answers.
async function revisionOf(claim) {
  const scope = new Scope([], EXPLAIN_WAIT)
  const request = { method: "GET", expect: (response) => response.json?.revision }
  const response = await keepAlive(claim.send("locks", request, scope.signal)).catch(() => {})
  scope.abort()
  return response?.ok ? BigInt(response.json.revision) : undefined
}

// A new grant helps unless the fence is beyond the cluster's next token. That the lock is still
// held does not tell: after a restore, the floor is raised above the tokens of live holders.
async function explainStale(dialect, query, guard, cause) {
  const { name, token, claim } = guard
  if (claim && !(await isLost(claim))) {
    const described = dialect.describeFence && query(dialect.describeFence(guard)).catch(() => {})
    const text = described ? textOf(await described) : cause.message
    const highest = /the (?:fence|floor) is at (\d+)/.exec(text)?.[1]
    const revision = await revisionOf(claim)
    if (highest && revision && BigInt(highest) > revision + 1n) {
      return new FenceError(
        `the fence of ${name} is at ${highest}, and the cluster's tokens at ${revision}, so ` +
          "taking the lock again cannot help. If fencelock's data was recreated, its tokens " +
          "restarted: use --token-floor now, which works on its first start only. " +
          "If that number was never issued, repair the fence",
        { cause },
      )
    }
  }
  const message = `the fence of ${name} has refused token ${token} as stale`
  return new StaleError(`${message}: roll back, and take the lock again`, { cause })
}

/** Returns the error to throw for the database's error at a guard's fence. */
export async function explainRefusal(dialect, query, guard, cause) {
  const code = fenceCode(cause)
  if (["FL001", "FL002"].includes(code)) return explainStale(dialect, query, guard, cause)
  if (code === "FL003") return noTransaction(cause)
  if (code) return new FenceError(cause.message, { cause })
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
