// How long a request waits for an answer before it is duplicated.
//
// This follows "Send less to slow members" in client/retries.md. Renewals have their own rule and
// are not measured here: they stay prompt while writes wait for slow disks.

"use strict"

const { Timer, monotonicNow } = require("./time.js")

const HEDGE_DELAY = 400
const MAX_HEDGE_DELAY = 4000 // a try has 5 s, and must still get past a hung member
const EARLY_INTERVAL = 10_000 // between early duplicates

// A timer that is late by more than MAX_LAG shows that the process is short of processor time. Less
// than that is normal under a container's limit, which works in such periods.
const MAX_LAG = 100
const LAG_FACTOR = 4 // an answer takes about as many rounds of the event loop to be noticed
const MAX_POSTPONEMENT = 2500 // leaves a try the time to get past a hung member

/**
 * A Timer for a duplicate, which waits longer if the process lags. The answer may then be here
 * already, and a duplicate would only add to the lag.
 */
class HedgeTimer {
  /** @type {Timer | undefined} */
  #timer

  /**
   * @param {number} delay
   * @param {() => void} callback
   */
  constructor(delay, callback) {
    this.#start(delay, MAX_POSTPONEMENT, callback)
  }

  /**
   * @param {number} delay
   * @param {number} left
   * @param {() => void} callback
   */
  #start(delay, left, callback) {
    const due = monotonicNow() + delay
    this.#timer = new Timer(delay, () => {
      const lag = monotonicNow() - due
      if (lag <= MAX_LAG || left <= 0) return callback()

      const more = Math.min(LAG_FACTOR * lag, left)
      this.#start(more, left - more, callback)
    })
  }

  stop() {
    this.#timer?.stop()
  }
}

/** Adapts the delay of duplicates to the time that answers take. */
class Hedging {
  delay = HEDGE_DELAY
  #earlyDue = 0

  /**
   * Returns the delay of a request's first duplicate. Now and then a write is duplicated early.
   * Otherwise the client would stay with a slow member after the others have recovered.
   */
  firstDelay({ method, limiter = method, wait }) {
    const now = monotonicNow()
    if (limiter === "GET" || wait || now < this.#earlyDue) return this.delay

    this.#earlyDue = now + EARLY_INTERVAL
    return HEDGE_DELAY
  }

  /** Learns from the first answer to a request. */
  observe({ method, limiter = method, wait = 0 }, response) {
    const now = monotonicNow()
    if (this.delay === HEDGE_DELAY) this.#earlyDue = now + EARLY_INTERVAL

    // A write may take longer than a read does, and a poll's wait hides the time that it took. So
    // neither shows that the members have recovered.
    const partial = limiter === "GET" || wait > 0
    const least = partial ? this.delay : HEDGE_DELAY
    const took = now - response.sent.monotonic - wait
    this.delay = Math.min(Math.max(2 * took, least), MAX_HEDGE_DELAY)
  }

  /** Learns from a request whose duplicates have not helped. */
  backOff() {
    this.delay = Math.min(2 * this.delay, MAX_HEDGE_DELAY)
  }
}

module.exports = { HEDGE_DELAY, MAX_HEDGE_DELAY, HedgeTimer, Hedging }
