// Jobs that run once per tick, under their lock.

"use strict"

const { isDate } = require("#node").util.types
const {
  LockedError,
  LostError,
  SkippedError,
  UnavailableError,
  UncertainError,
} = require("./errors.js")
const { parseDuration } = require("./options.js")
const { Scope, monotonicNow, sleep } = require("./time.js")
const { ANSWER_TIMEOUT, refusal } = require("./transport.js")

const MAX_ERROR = 1024 // the member truncates a longer error
const RESTART_INTERVAL = 250 // a quarter of the shortest limit
const DEFAULT_WAIT = 3600 // in seconds, if the time between two ticks is not known

/** Checks the options that say which tick a call runs. Returns them as the API takes them. */
function parseSchedule(options = {}) {
  const { cron, zone, tick } = options
  const every = parseDuration("every", options.every)

  if (cron === undefined && every === undefined) {
    if (tick === undefined) throw new TypeError('pass cron, such as "0 2 * * *", or every, or tick')
    if (zone !== undefined) {
      throw new TypeError("a zone needs cron or every: pass one, or leave it out")
    }
  }
  if (every !== undefined && !(Number.isInteger(every) && every >= 1)) {
    throw new RangeError(`every must be whole seconds, at least 1s, not ${options.every}`)
  }
  for (const [option, text] of Object.entries({ cron, zone })) {
    if (text === undefined || (typeof text === "string" && text !== "")) continue
    throw new TypeError(`${option} must be a string that is not empty`)
  }

  return { cron, every, zone, tick: tick === undefined ? undefined : formatTick(tick) }
}

function formatTick(tick) {
  if (!isDate(tick) || tick.getTime() % 1000 !== 0) {
    throw new TypeError(
      "tick must be a Date in whole seconds, and the same in all processes: " +
        "pass the time for which the run is scheduled, not the current time",
    )
  }
  return tick.toISOString().replace(".000", "")
}

/**
 * Returns the tick that is due, how many seconds it may wait, and how many of those are left.
 * A member computes the tick, but from this host's clock, which the scheduler follows.
 */
async function resolveTick({ transport, closed }, target, { tick, ...schedule }) {
  const waitOr = (usual) => (target.timeout === Infinity ? usual : target.timeout)
  if (!schedule.cron && !schedule.every) {
    return { tick, timeout: waitOr(DEFAULT_WAIT), left: waitOr(DEFAULT_WAIT) }
  }

  const began = monotonicNow()
  const date = new Date(Date.now())
  const offsetIn = (month) => -60 * new Date(date.getFullYear(), month).getTimezoneOffset()
  const offsets = tick ? undefined : `${offsetIn(0)},${offsetIn(6)}`
  const request = {
    method: "GET",
    path: "tick",
    query: { ...schedule, now: date.toISOString(), utc_offsets: offsets },
    expect: (response) => response.json?.tick,
  }

  const tickTimeout = waitOr(schedule.every ?? DEFAULT_WAIT)
  const scope = new Scope([target.signal, closed], Math.max(tickTimeout * 1000, ANSWER_TIMEOUT))
  let response
  try {
    await transport.requireOneCluster()
    response = await transport.request(request, scope.signal)
  } catch (error) {
    target.signal?.throwIfAborted()
    closed.throwIfAborted()
    throw explainExpiry(error, target.name, `of ${date.toISOString()}`, tickTimeout)
  } finally {
    scope.abort()
  }

  if (response.type === "invalid-tick" || response.status === 422) {
    throw new RangeError(`job ${target.name}: ${response.detail}`)
  }
  if (!response.ok) throw refusal(`find the tick of ${target.name}`, response)

  const timeout = waitOr(response.json.wait)
  const left = Math.max(timeout - (monotonicNow() - began) / 1000, 0)
  return { tick: tick ?? response.json.tick, timeout, left }
}

/** Rewords a timeout while waiting for the lock, to say that the tick has expired. */
function explainExpiry(error, name, tick, timeout) {
  if (!(error instanceof LockedError || error instanceof UnavailableError)) return error
  const expired = `tick ${tick} has expired after a wait of ${timeout} s, and has not run here`
  const message = `job ${name}: ${expired}: ${error.message}`
  return Object.assign(new error.constructor(message, { cause: error.cause }), error)
}

/** Starts a run with these parameters, calls work unless it is skipped, and records the outcome. */
async function runOnce(claim, start, work) {
  // A wait for the cluster does not count against the limits of the job.
  const starting = new Scope()
  keepRestartingLimits(claim, starting.signal)
  const started = await send(claim, "POST", start)
    .catch((error) => {
      claim.check()
      throw error
    })
    .finally(() => starting.abort())

  if (started.type === "skipped") {
    const { run } = started.problem
    const sameTick = Date.parse(run.tick) === Date.parse(start.tick)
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

async function keepRestartingLimits(claim, signal) {
  await sleep(RESTART_INTERVAL, signal)
  while (!signal.aborted) {
    claim.restartLimits()
    await sleep(RESTART_INTERVAL, signal)
  }
}

// Returns the error for a job that has returned, but has lost its lock before that was recorded.
function interrupted(claim) {
  const message =
    `${claim.name} has run, but counts as interrupted, so the tick may run again. ` +
    `Only its fenced writes are safe, because ${claim.ending}`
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

module.exports = { explainExpiry, parseSchedule, resolveTick, runOnce }
