// The numbers of a session's requests.
//
// Request n uses lane n mod 128, and is refused if a higher number came first in its lane.
// Concurrent requests therefore get different lanes. However, every lane that was ever used adds a
// key to the session, and in a cluster with users, etcd checks all these keys for each new lock. So
// a lane is reused once its request has ended.

"use strict"

const LANES = 128

/** Hands out request numbers, in as few lanes as possible. */
class Lanes {
  // Members expect a lane to begin with its lowest number.
  #next = Array.from({ length: LANES }, (_, index) => index + 1)
  #active = new Array(LANES).fill(0) // how many requests of each lane have not ended

  /** Returns a new number in the first free lane, or else in the least busy one. */
  take() {
    const index = this.#active.indexOf(Math.min(...this.#active))
    this.#active[index]++
    const number = this.#next[index]
    this.#next[index] += LANES
    return number
  }

  /** Notes that a request has ended. Call it once for each number. */
  free(number) {
    this.#active[(number - 1) % LANES]--
  }
}

module.exports = { Lanes }
