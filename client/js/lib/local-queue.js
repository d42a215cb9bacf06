// Where a client's callers wait for their turn to join a lock's queue in the cluster.
//
// Each waiter in the cluster keeps a connection open, so only a few per lock are admitted. A
// caller whose timeout ends before that still makes a last attempt, which tells a busy lock from an
// outage. Thousands may time out together, and their attempts would overload the process. So those
// take turns too, and a refusal also counts for all callers whose timeouts had ended before it.
//
// The first reads of updates take turns as well, and are skipped once a caller waits for the lock.
// They would only be refused, and a burst of them would delay the holder.

"use strict"

const { LockedError, UnavailableError } = require("./errors.js")
const { Scope, monotonicNow } = require("./time.js")
const { ANSWER_TIMEOUT } = require("./transport.js")

const MAX_QUEUED = 8 // waiters in the cluster for each lock, and as many last attempts and first reads
const CONTENDED_FOR = 60_000 // after a refusal

/** The local queues of a client. Each exists while it has callers. */
class LocalQueues {
  #queues = new Map()
  #refusals = new Map() // by key, when the lock was last refused; the oldest comes first

  /**
   * Returns the result of acquire(timeout, answerTimeout) once it is the caller's turn. Both times
   * are in milliseconds: how long to wait for the lock, and the least time to wait for an answer.
   */
  async run({ name, limit, shared, timeout }, signals, acquire) {
    // Readers that waited here would lose their places to writers that come later.
    if (shared) return acquire(timeout * 1000, ANSWER_TIMEOUT)

    return this.#use(name, limit, (queue) => queue.run(timeout * 1000, signals, acquire))
  }

  /**
   * Returns the result of read(), or undefined if a caller waits for one of the locks. If the signal
   * is aborted first, it calls read out of turn, which must then reject.
   */
  readUnlessWanted(names, signal, read) {
    return this.#use(names[0], undefined, async ({ firstReads }) => {
      const admitted = await firstReads.acquire(Infinity, [signal]).catch(() => false)
      try {
        const wanted = names.some((name) => this.#queues.get(keyOf(name))?.waiting > 0)
        return admitted && wanted ? undefined : await read()
      } finally {
        if (admitted) firstReads.release()
      }
    })
  }

  /** Notes that somebody else holds the lock. */
  noteRefusal({ name, limit }) {
    const now = monotonicNow()
    for (const [key, time] of this.#refusals) {
      if (now - time < CONTENDED_FOR) break
      this.#refusals.delete(key)
    }

    const key = keyOf(name, limit)
    this.#refusals.delete(key)
    this.#refusals.set(key, now)
  }

  /** Reports whether the lock has been refused lately. */
  isContended({ name, limit }) {
    return monotonicNow() - (this.#refusals.get(keyOf(name, limit)) ?? -Infinity) < CONTENDED_FOR
  }

  async #use(name, limit, step) {
    const key = keyOf(name, limit)
    const queue = this.#queues.get(key) ?? new LocalQueue(name)
    this.#queues.set(key, queue)

    queue.callers++
    try {
      return await step(queue)
    } finally {
      queue.callers--
      if (queue.callers === 0) this.#queues.delete(key)
    }
  }
}

function keyOf(name, limit) {
  return JSON.stringify([name, Boolean(limit)])
}

class LocalQueue {
  callers = 0
  waiting = 0 // how many of them have a place
  firstReads = new Semaphore(MAX_QUEUED)
  #name
  #places = new Semaphore(MAX_QUEUED)
  #lastAttempts = new Semaphore(MAX_QUEUED)
  #lastNumber = 0 // callers that time out without a place are numbered
  #refusedThrough = 0 // those up to this number reuse the last refusal
  #refusal

  constructor(name) {
    this.#name = name
  }

  async run(timeout, signals, acquire) {
    const end = monotonicNow() + timeout
    if (!(await this.#places.acquire(timeout, signals))) return this.#attemptLast(signals, acquire)

    this.waiting++
    try {
      return await acquire(Math.max(end - monotonicNow(), 0), ANSWER_TIMEOUT)
    } finally {
      this.waiting--
      this.#places.release()
    }
  }

  async #attemptLast(signals, acquire) {
    this.#lastNumber++
    const number = this.#lastNumber
    const end = monotonicNow() + ANSWER_TIMEOUT
    const admitted = await this.#lastAttempts.acquire(ANSWER_TIMEOUT, signals)

    const covered = this.#lastNumber
    try {
      if (number <= this.#refusedThrough) {
        const { message, owner } = this.#refusal
        throw Object.assign(new LockedError(message), { owner })
      }
      if (!admitted) {
        throw new UnavailableError(
          `lock ${this.#name} was not taken: no answer in time ` +
            '(check "fencelock status", and the load on this process). Try again later',
        )
      }

      return await acquire(0, end - monotonicNow()).catch((error) => {
        if (error instanceof LockedError) {
          this.#refusedThrough = Math.max(this.#refusedThrough, covered)
          this.#refusal = error
        }
        throw error
      })
    } finally {
      if (admitted) this.#lastAttempts.release()
    }
  }
}

/** Admits callers in the order of their arrival. */
class Semaphore {
  #free
  #waiting = new Set() // the functions that admit the waiters

  constructor(size) {
    this.#free = size
  }

  /** Resolves to false after the timeout, and rejects if one of the signals is aborted. */
  async acquire(timeout, signals) {
    if (this.#free > 0) {
      this.#free--
      return true
    }

    const scope = new Scope(signals, timeout)
    const admitted = await new Promise((resolve) => {
      const admit = () => resolve(true)
      const giveUp = () => {
        this.#waiting.delete(admit)
        resolve(false)
      }
      if (scope.signal.aborted) return giveUp()
      this.#waiting.add(admit)
      scope.signal.addEventListener("abort", giveUp)
    })
    scope.abort()

    if (!admitted) signals.forEach((signal) => signal.throwIfAborted())
    return admitted
  }

  release() {
    const [admit] = this.#waiting
    if (admit) {
      this.#waiting.delete(admit)
      admit()
    } else {
      this.#free++
    }
  }
}

module.exports = { LocalQueues }
