// The numbers of a session's requests.
//
// Request n uses deduplication slot n mod 128, and is refused if a higher number came first in its
// slot. Concurrent requests therefore get different slots. However, every slot that was ever used
// adds a key to the session, and in a cluster with users, etcd checks all these keys for each new
// lock. So a slot is reused once its request has ended.

"use strict"

const DEDUP_SLOTS = 128

/** Hands out request numbers, in as few slots as possible. */
class DedupSlots {
  // Members expect a slot to begin with its lowest number.
  #next = Array.from({ length: DEDUP_SLOTS }, (_, index) => index + 1)
  #active = new Array(DEDUP_SLOTS).fill(false) // whether the last request of a slot is under way

  get anyFree() {
    return this.#active.includes(false)
  }

  /** Returns a new number in the first free slot. There must be one. */
  take() {
    const index = this.#active.indexOf(false)
    this.#active[index] = true
    const number = this.#next[index]
    this.#next[index] += DEDUP_SLOTS
    return number
  }

  /** Notes that a request has ended. Call it once for each number. */
  free(number) {
    this.#active[(number - 1) % DEDUP_SLOTS] = false
  }
}

module.exports = { DedupSlots }
