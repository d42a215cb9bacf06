// Limits how many requests are in flight. Each of them takes a slot, as of a semaphore.
//
// Each needs a connection. A process that opens many at once is so busy with their handshakes that
// it mistakes its own lag for a slow member, and opens still more for the duplicates. But a few
// connections are not enough if the members really are slow, or far away: with a round trip of
// 50 ms, 8 fixed slots halved the rate of 64 callers. So a burst starts with a few slots, and a
// timer adds more, but only while the process has time to spare.

"use strict"

const { Timer, monotonicNow, sleep } = require("./time.js")

const MIN_IN_FLIGHT = 8
const MAX_IN_FLIGHT = 64
const GROWTH_INTERVAL = 20 // between new slots, while requests are queued
const SLOW_GROWTH_INTERVAL = 250 // used at first, and after a request has needed a duplicate
const MAX_LAG = 2 // a timer that is later than this shows that the process is busy
const RESET_AFTER = 5000 // if MIN_IN_FLIGHT was enough for this long, the next burst starts over

/** Starts requests in the order of their arrival. */
class RequestLimiter {
  #limit = MIN_IN_FLIGHT
  #interval = SLOW_GROWTH_INTERVAL
  #resetDue = 0
  #active = new Set() // this and #queued hold the functions that start the requests
  #queued = new Set()
  #timer // set while requests are queued

  /** Calls start once a slot is free. */
  take(start) {
    const now = monotonicNow()
    if (this.#active.size >= MIN_IN_FLIGHT) this.#resetDue = now + RESET_AFTER
    if (now >= this.#resetDue) {
      this.#limit = MIN_IN_FLIGHT
      this.#interval = SLOW_GROWTH_INTERVAL
    }

    this.#queued.add(start)
    this.#admit()
  }

  get hasQueue() {
    return this.#queued.size > 0
  }

  isQueued(start) {
    return this.#queued.has(start)
  }

  /** Passes the slot of a request that was answered to the next, which can reuse its connection. */
  handOver(start, duplicated) {
    if (!this.#active.delete(start)) return // a long poll has no slot
    this.#interval = duplicated ? SLOW_GROWTH_INTERVAL : GROWTH_INTERVAL
    this.#admit()
  }

  /**
   * Frees a request's slot or its place in the queue, but starts no other request yet. The requests
   * of a burst time out together, and each would open a connection just before it gives up.
   */
  abandon(start) {
    this.#active.delete(start)
    this.#queued.delete(start)
    this.#updateGrowth()
  }

  #admit() {
    for (const start of this.#queued) {
      if (this.#active.size >= this.#limit) break
      this.#queued.delete(start)
      this.#active.add(start)
      start()
    }
    this.#updateGrowth()
  }

  #updateGrowth() {
    if (this.#queued.size > 0) {
      const due = monotonicNow() + this.#interval
      this.#timer ??= new Timer(this.#interval, () => this.#grow(due))
      return
    }

    this.#timer?.stop()
    this.#timer = undefined
  }

  #grow(due) {
    this.#timer = undefined
    if (monotonicNow() - due <= MAX_LAG) this.#limit = Math.min(this.#limit + 1, MAX_IN_FLIGHT)
    this.#admit()
  }
}

let lastTurn = Promise.resolve()

/**
 * Resolves when the caller may begin a TLS handshake. A turn lasts until the event loop has done the
 * work that is ready. That takes a millisecond in an idle process, and lets a busy one finish the
 * handshakes that it has begun. All clients of the thread share the turns.
 *
 * @param {AbortSignal} signal
 */
function handshakeTurn(signal) {
  const turn = lastTurn
  lastTurn = turn.then(() => sleep(1, signal))
  return turn
}

module.exports = { RequestLimiter, handshakeTurn }
