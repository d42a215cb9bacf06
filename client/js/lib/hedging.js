// How long a request waits for an answer before it is duplicated.
//
// This follows "Send less to slow members" in docs/guides/http.md. Renewals have their own rule and
// are not measured here: they stay prompt while writes wait for slow disks.

"use strict"

const { monotonicNow } = require("./time.js")

const HEDGE_DELAY = 400
const MAX_HEDGE_DELAY = 4000 // a try has 5 s, and must still get past a hung member
const EARLY_INTERVAL = 10_000 // between early duplicates

/** Adapts the delay of duplicates to the time that answers take. */
class Hedging {
  delay = HEDGE_DELAY
  #earlyDue = 0

  /**
   * Returns the delay of a request's first duplicate. Now and then a write is duplicated early.
   * Otherwise the client would stay with a slow member after the others have recovered.
   */
  firstDelay({ method, wait }) {
    const now = monotonicNow()
    if (method === "GET" || wait || now < this.#earlyDue) return this.delay

    this.#earlyDue = now + EARLY_INTERVAL
    return HEDGE_DELAY
  }

  /** Learns from the first answer to a request. */
  observe({ method, wait = 0 }, response) {
    const now = monotonicNow()
    if (this.delay === HEDGE_DELAY) this.#earlyDue = now + EARLY_INTERVAL

    // A write may take longer than a read does, and a poll's wait hides the time that it took. So
    // neither shows that the members have recovered.
    const partial = method === "GET" || wait > 0
    const least = partial ? this.delay : HEDGE_DELAY
    const took = now - response.sent.monotonic - wait
    this.delay = Math.min(Math.max(2 * took, least), MAX_HEDGE_DELAY)
  }
}

module.exports = { HEDGE_DELAY, Hedging }
