// Clocks, and ways to wait. No timer here keeps the process alive, but keepAlive does.
//
// A session expires in real time, also while a test fakes the clock. Jest, Vitest, Sinon and
// node:test replace setTimeout, Date, performance.now and process.hrtime, and some of them
// node:timers as well. They may do so before this module is loaded, so saving the originals is not
// enough. The package therefore measures time only through this module, which uses none of them.

"use strict"

const { setMaxListeners } = require("#node").events
const { net, os } = require("#node")
const { callbackify } = require("#node").util
const { MessageChannel } = require("#node").worker_threads

// The uptime is precise to 10 ms on Linux and Windows, but only to a second elsewhere and in Bun.
const UPTIME_RESOLUTION =
  ["linux", "win32"].includes(process.platform) && !process.versions.bun ? 10 : 1000
const MAX_TIMER = 2 ** 31 - 1 // the longest timer that Node.js supports
const TICK_WAIT = 250 // for a fake clock that advances by itself to run the ticks that it holds

/** The longest sleep between checks of a Deadline, since timers stand still during a suspend. */
const WATCH_INTERVAL = 1000

let offset = 0 // of the shared monotonic clock from this thread's process.uptime

/** Reads two clocks that all threads share. The first is precise; the second counts suspend. */
function now() {
  return { monotonic: monotonicNow(), uptime: Math.round(os.uptime() * 1000) }
}

/** Reads only the monotonic clock. On Linux, reading the machine's uptime means reading a file. */
function monotonicNow() {
  return Math.round(process.uptime() * 1000) + offset
}

/**
 * Advances this thread's monotonic clock to a time that another thread has read, if it is behind.
 *
 * In Node.js it never is. In Bun, the clock starts at zero in each thread, so the worker catches
 * up with each message. It then lags by as long as the fastest message has taken. That is safe: it
 * only makes the deadlines that the worker sets earlier. performance.timeOrigin would not do,
 * because Bun takes it from the wall clock, which may be set between the starts of two threads.
 */
function catchUp(monotonic) {
  offset += Math.max(monotonic - monotonicNow(), 0)
}

/** A point in time, such as a session's expiry. One thread sets it, and other threads read it. */
class Deadline {
  #cells

  /** Returns how much of a TTL is relied on. The member's clock may run faster than ours. */
  static trusted(ttl) {
    return Math.floor(ttl * 0.9)
  }

  constructor(buffer = new SharedArrayBuffer(16)) {
    this.buffer = buffer
    this.#cells = new BigInt64Array(buffer)
  }

  /** Records that a request, sent at a time from now(), has renewed the session. */
  extend(sent, ttl) {
    this.set(sent, Deadline.trusted(ttl))
  }

  /** Sets it to a whole number of milliseconds after a time from now(). */
  set(from, duration) {
    Atomics.store(this.#cells, 0, BigInt(from.monotonic + duration))
    Atomics.store(this.#cells, 1, BigInt(from.uptime + duration + UPTIME_RESOLUTION))
  }

  remaining() {
    const { monotonic, uptime } = now()
    return Math.min(
      Number(Atomics.load(this.#cells, 0)) - monotonic,
      Number(Atomics.load(this.#cells, 1)) - uptime,
    )
  }
}

/**
 * Calls a function after some real time, unless it is stopped first. It uses the idle timeout of a
 * socket that never connects: that is a timer of Node.js which no fake replaces, and such a socket
 * takes no file descriptor.
 */
class Timer {
  #socket = new net.Socket()
  #callback

  constructor(duration, callback) {
    this.#callback = callback
    this.#socket.setTimeout(Math.min(Math.max(duration, 1), MAX_TIMER), callback)
  }

  stop() {
    this.#socket.setTimeout(0, this.#callback)
  }
}

/** Resolves after a time, or as soon as the signal is aborted. */
function sleep(duration, signal) {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve()

    const wake = () => {
      timer.stop()
      signal?.removeEventListener("abort", wake)
      resolve()
    }
    const timer = new Timer(duration, wake)
    signal?.addEventListener("abort", wake)
  })
}

/** Waits for a promise, but no longer than a time. Resolves to undefined if it takes longer. */
async function atMost(duration, promise, TimerClass = Timer) {
  const { promise: timeout, resolve } = Promise.withResolvers()
  const timer = new TimerClass(duration, resolve)
  try {
    return await Promise.race([promise, timeout])
  } finally {
    timer.stop()
  }
}

/**
 * Reports whether Node.js runs its own callbacks of process.nextTick, on which all sockets depend.
 * callbackify schedules one of those. Our own call would not do, since Jest gives us a copy of
 * process, and fakes only that.
 */
async function ticksRun() {
  const tick = new Promise((resolve) => callbackify(async () => {})(() => resolve(true)))
  return (await atMost(TICK_WAIT, tick)) ?? false
}

let anchor // a port that keeps the process alive while it is referenced
let awaited = 0 // how many calls of keepAlive are under way

/** Keeps the process alive until a promise is settled. */
async function keepAlive(promise) {
  anchor ??= new MessageChannel().port1
  anchor.ref()
  awaited++
  try {
    return await promise
  } finally {
    awaited--
    if (awaited === 0) anchor.unref()
  }
}

/** Waits for a promise, but no longer than until a signal is aborted. */
async function untilAborted(signal, promise) {
  const scope = new Scope([signal])
  try {
    return await Promise.race([promise, sleep(MAX_TIMER, scope.signal)])
  } finally {
    scope.abort()
  }
}

// The scopes that follow each signal. Thousands of waits may share the caller's signal, and Node.js
// warns of a leak if it gets more than ten listeners.
const followers = new WeakMap()

function followersOf(signal) {
  if (!followers.has(signal)) {
    const scopes = new Set()
    followers.set(signal, scopes)
    signal.addEventListener("abort", () => scopes.forEach((scope) => scope.abort(signal.reason)))
  }
  return followers.get(signal)
}

/** An AbortController that follows other signals and a timeout. Abort it to detach from them. */
class Scope extends AbortController {
  #parents
  #timer

  constructor(parents = [], timeout = Infinity) {
    super()
    try {
      setMaxListeners(0, this.signal)
    } catch {
      // Under jsdom the signal is not one of Node.js, and has no such limit.
    }

    this.#parents = parents.filter(Boolean)
    for (const parent of this.#parents) followersOf(parent).add(this)
    if (timeout <= MAX_TIMER) {
      this.#timer = new Timer(timeout, () => this.abort())
    }

    const aborted = this.#parents.find((parent) => parent.aborted)
    if (aborted) this.abort(aborted.reason)
  }

  // The default reason is not an error, whose stack trace would cost more than a request.
  abort(reason = "ended") {
    this.#timer?.stop()
    for (const parent of this.#parents) followersOf(parent).delete(this)
    super.abort(reason)
  }
}

module.exports = {
  Deadline,
  MAX_TIMER,
  Scope,
  Timer,
  WATCH_INTERVAL,
  atMost,
  catchUp,
  keepAlive,
  monotonicNow,
  now,
  sleep,
  ticksRun,
  untilAborted,
}
