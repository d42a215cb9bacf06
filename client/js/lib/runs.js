// Jobs that run once per tick, under their lock.

import { LockedError, LostError, SkippedError, UnavailableError, UncertainError } from "./errors.js"
import { refusal } from "./transport.js"

const MAX_ERROR = 1024 // the member keeps no more
const EXCUSE_INTERVAL = 250 // a quarter of the shortest limit

/** Adds to the error of a wait for the lock that the tick has expired, if that is what it means. */
export function explainExpiry(error, name, tick, timeout) {
  if (!(error instanceof LockedError || error instanceof UnavailableError)) return error
  const expired = `tick ${tick} has expired after a wait of ${timeout} s, and has not run here`
  const message = `job ${name}: ${expired}: ${error.message}`
  return Object.assign(new error.constructor(message, { cause: error.cause }), error)
}

/** Calls work unless the tick has had its run, and records the outcome. */
export async function runOnce(claim, tick, atMostOnce, work) {
  // A wait for the cluster does not count against the limits of the job.
  const excusing = setInterval(() => claim.restartLimits(), EXCUSE_INTERVAL).unref()
  const started = await send(claim, "POST", { tick, at_most_once: atMostOnce })
    .catch((error) => {
      claim.check()
      throw error
    })
    .finally(() => clearInterval(excusing))
  if (started.type === "skipped") {
    const { run } = started.problem
    const sameTick = Date.parse(run.tick) === Date.parse(tick)
    if (sameTick && run.outcome === "succeeded") return { ran: false }
    throw new SkippedError(`${claim.name}: ${started.detail}`)
  }
  if (!started.ok) throw errorOf(claim, started)
  claim.restartLimits()

  let value
  try {
    value = await work()
  } catch (error) {
    claim.stopLimits()
    const text = String(error?.message || error).slice(0, MAX_ERROR)
    // If this fails, the run counts as interrupted, which has the same consequences.
    if (claim.alive()) await send(claim, "PUT", { outcome: "failed", error: text }).catch(() => {})
    throw error
  }

  claim.stopLimits()
  if (!claim.alive()) throw interrupted(claim)
  const uncertain = (cause) => {
    const message = `${claim.name} has run, but that may not be recorded, so it may run again`
    return new UncertainError(`${message}: ${cause.message}`, { cause })
  }
  const finished = await send(claim, "PUT", { outcome: "succeeded" }).catch((error) => {
    throw uncertain(claim.signal.reason ?? error)
  })
  if (finished.ok) return { ran: true, value }
  const error = errorOf(claim, finished)
  if (finished.status !== 409 || finished.ambiguous) throw uncertain(error)
  throw error instanceof LostError ? interrupted(claim) : error
}

// Returns the error for a job that has returned, but has lost its lock before that was recorded.
function interrupted(claim) {
  const message =
    `${claim.name} has run, but counts as interrupted, so the tick may run again. ` +
    `Its acknowledged writes stay, but ${claim.ending}`
  return Object.assign(claim.lostError(message, claim.signal.reason.cause), { completed: true })
}

function send(claim, method, query) {
  const expect = (response) => response.json?.outcome
  return claim.send("runs", { method, query, expect }, claim.signal)
}

function errorOf(claim, response) {
  if (!["stale", "not-held"].includes(response.type)) return refusal(`run ${claim.name}`, response)
  claim.broken(response)
  return claim.signal.reason
}
