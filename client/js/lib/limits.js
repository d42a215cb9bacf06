// The limits on a holder's silence, and on how long it holds its lock.
//
// Work that hangs may well block the event loop. So the limits are in shared memory, and it is the
// renewal worker that gives a lock up:
//
//  1. Whichever thread reads the clock first after a limit marks the work as overdue. That is
//     final: later progress does not revive the lock.
//  2. The worker tells the caller's thread, which aborts the claim's signal and acknowledges.
//  3. The worker breaks the claim, with the reason. If the event loop is blocked, it does not wait
//     for step 2: the work then finds out as soon as it asks, or yields.
//  4. If the break fails, the worker releases the claim, so only the reason is lost. The caller's
//     thread also withdraws the claim, and retries if the release is refused.

"use strict"

const { Deadline, now } = require("./time.js")

// The states of a watchdog. Every state but RUNNING is final.
const RUNNING = 0
const STOPPED = 1
const SILENT = 2
const TOO_LONG = 3

const NEVER = 2 ** 50 // milliseconds; a Deadline needs a whole number

/** Measures the time that a lock has left within its limits. Two threads share its state. */
class Watchdog {
  #state
  #silence
  #duration

  /** Returns the watchdog of a lock that was just granted. The limits are in seconds; 0 is none. */
  static start({ maxSilence, maxDuration }) {
    const [silence, duration] = [maxSilence, maxDuration].map((seconds) => {
      if (!seconds) return undefined
      const deadline = new Deadline()
      const limit = Math.round(seconds * 1000)
      deadline.set(now(), limit)
      return { limit, buffer: deadline.buffer }
    })
    return new Watchdog({ state: new SharedArrayBuffer(4), silence, duration })
  }

  constructor(shared) {
    /** The argument with which another thread constructs the same watchdog. */
    this.shared = shared
    this.#state = new Int32Array(shared.state)
    this.#silence = shared.silence && new Deadline(shared.silence.buffer)
    this.#duration = shared.duration && new Deadline(shared.duration.buffer)
  }

  /** Returns the time until the first limit: 0 once one was reached, and Infinity after stop. */
  left() {
    const silence = this.#silence?.remaining() ?? Infinity
    const duration = this.#duration?.remaining() ?? Infinity
    const left = Math.min(silence, duration)
    if (left <= 0) this.#leaveRunning(silence <= duration ? SILENT : TOO_LONG)

    const state = Atomics.load(this.#state, 0)
    if (state === RUNNING) return left
    return state === STOPPED ? Infinity : 0
  }

  /** Returns the reason to give the lock up, if a limit has been reached. */
  overdue() {
    if (this.left() > 0) return undefined
    const { silence, duration } = this.shared
    return Atomics.load(this.#state, 0) === SILENT
      ? `the holder gave it up after ${format(silence.limit)} without progress`
      : `the holder gave it up after holding it for ${format(duration.limit)}`
  }

  advance() {
    if (this.left() > 0) this.#silence?.set(now(), this.shared.silence.limit)
  }

  /** Puts both limits off until restart, unless one has been reached. */
  suspend() {
    if (this.left() <= 0) return
    this.#silence?.set(now(), NEVER)
    this.#duration?.set(now(), NEVER)
  }

  /** Measures both limits from now on, unless one has been reached. */
  restart() {
    this.advance()
    if (this.left() > 0) this.#duration?.set(now(), this.shared.duration.limit)
  }

  /** Lifts the limits, unless one has been reached. */
  stop() {
    if (this.left() > 0) this.#leaveRunning(STOPPED)
  }

  #leaveRunning(state) {
    Atomics.compareExchange(this.#state, 0, RUNNING, state)
  }
}

// The watchdogs by name and token, for transactions that get a Sequencer instead of the lock. Each
// value is a Set, because clients of two clusters may have the same name and token.
const watchdogs = new Map()

const keyOf = ({ name, token }) => `${name}#${token}`

/** Counts the writes of a holder as progress, until the signal is aborted. */
function watchWrites(holder, watchdog, signal) {
  const key = keyOf(holder)
  const all = watchdogs.get(key) ?? new Set()
  watchdogs.set(key, all.add(watchdog))

  signal.addEventListener("abort", () => {
    all.delete(watchdog)
    if (all.size === 0) watchdogs.delete(key)
  })
}

/** Reports that this process has written behind the fences of these guards. */
function noteWrite(guards) {
  for (const guard of guards) watchdogs.get(keyOf(guard))?.forEach((each) => each.advance())
}

// Writes a limit as Go does, so that all clients record the same reason.
function format(limit) {
  const hours = Math.floor(limit / 3_600_000)
  const minutes = Math.floor(limit / 60_000) % 60
  const seconds = `${(limit % 60_000) / 1000}s`
  if (hours > 0) return `${hours}h${minutes}m${seconds}`
  return minutes > 0 ? `${minutes}m${seconds}` : seconds
}

module.exports = { Watchdog, noteWrite, watchWrites }
