// The locks that a transaction is fenced with, and what a database's refusal means for them.

"use strict"

const { BaseSequencer } = require("./base-sequencer.js")
const { FenceError, FenceLostError, FencelockError, StaleError } = require("./errors.js")
const { fenceCode, findMessage } = require("./failures.js")
const { Scope, atMost, keepAlive } = require("./time.js")

const EXPLAIN_WAIT = 15_000 // for the cluster, whose answer only improves an error

// What to do about the errors of a database in which the fence cannot even be called.
const ADVICE = [
  [
    /read[- ]only (transaction|option)|during recovery/i,
    "a transaction that cannot write cannot be fenced: use the primary, for reads as well",
  ],
  [
    /permission denied for (schema|function)|execute command denied/,
    "this role may not pass the fence: let it in with `fencelock sql --grant`",
  ],
  [
    /(function|procedure) \S*fencelock[._].* does not exist|schema ".*" does not exist/i,
    "the database has no fence: install what `fencelock sql` prints. " +
      "If it is in another schema of PostgreSQL, set FENCELOCK_SQL_SCHEMA",
  ],
]

/** The Claim of each Lock of this process. */
const claims = new WeakMap()

/** Returns { name, token, claim } for each lock, in the order in which fences are passed. */
function guardsOf(locks) {
  const guards = [locks].flat().map(guardOf)
  if (guards.length === 0) throw new TypeError("pass at least one lock")
  if (new Set(guards.map(({ name }) => name)).size < guards.length) {
    throw new TypeError("pass each lock only once")
  }
  return guards.sort(byName)
}

/** Compares the UTF-8 bytes of names. All clients take locks and pass fences in this order. */
function byName(a, b) {
  return Buffer.compare(Buffer.from(a.name), Buffer.from(b.name))
}

function guardOf(lock) {
  if (typeof lock?.name !== "string") {
    throw new TypeError("pass an exclusive lock, or Sequencer.parse() of one held elsewhere")
  }

  const { name, token } =
    lock instanceof BaseSequencer ? lock : BaseSequencer.parse(lock.sequencer, lock)
  return { name, token, claim: claims.get(lock) }
}

/** Asks the cluster whether a claim holds, and reports whether it is known to have ended. */
async function isLost(claim) {
  if (!claim.alive()) return true
  await keepAlive(atMost(EXPLAIN_WAIT, claim.verify())).catch(() => {})
  return claim.signal.aborted
}

/** Returns the error to throw when a lock's function has failed, perhaps due to a lost lock. */
async function explainFailure(claim, cause) {
  if (cause instanceof FencelockError || !(await isLost(claim))) return cause
  const message = `${claim.signal.reason.message} (the work failed: ${cause?.message ?? cause})`
  return claim.lostError(message, cause)
}

// Returns the cluster's revision, above which it has issued no token, if a member answers.
async function revisionOf(claim) {
  const scope = new Scope([], EXPLAIN_WAIT)
  const request = { method: "GET", expect: (response) => response.json?.revision }
  const response = await keepAlive(claim.send("locks", request, scope.signal)).catch(() => {})
  scope.abort()
  return response?.ok ? BigInt(response.json.revision) : undefined
}

// Taking the lock again helps unless the fence is beyond the cluster's next token. A refusal of a
// lock that is still held does not prove that: a restore raises the floor above live holders.
async function explainStale({ name, token, claim }, cause) {
  if (claim && !(await isLost(claim))) {
    const pattern = /the (?:fence|floor) is at (\d+)/
    const highest = pattern.exec(findMessage(cause, pattern))?.[1]
    const revision = await revisionOf(claim)
    if (highest && revision && BigInt(highest) > revision + 1n) {
      return new FenceError(
        `the fence of ${name} is at ${highest}, and the cluster's tokens at ${revision}, so ` +
          "taking the lock again cannot help. A new cluster can start below old tokens if it " +
          "is a plain etcd, or if clocks are wrong (see --token-floor). " +
          "If that number was never issued, repair the fence",
        { cause },
      )
    }
  }

  const message = `the fence of ${name} has refused token ${token} as stale`
  return new StaleError(`${message}: take the lock again`, { cause })
}

/** Returns the error to throw for the database's error at a guard's fence. */
async function explainRefusal(guard, cause) {
  const code = fenceCode(cause)
  if (["FL001", "FL002"].includes(code)) return explainStale(guard, cause)
  if (code === "FL006") {
    const message = `somebody else may have written since this holder of ${guard.name} has read`
    return new StaleError(`${message}: take the lock again, and read afresh`, { cause })
  }
  if (code === "FL008") {
    const message = `a committed transaction of this holder of ${guard.name} is gone`
    const cure = "take the lock again, and check the data"
    return new FenceLostError(`${message}, as after a failover or a restore: ${cure}`, { cause })
  }
  if (code) return new FenceError(findMessage(cause, /fencelock FL/), { cause })

  for (const [pattern, advice] of ADVICE) {
    const message = findMessage(cause, pattern)
    if (message) return new FenceError(`${advice} (${message})`, { cause })
  }
  return cause
}

module.exports = { byName, claims, explainFailure, explainRefusal, guardsOf, isLost }
