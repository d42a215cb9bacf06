// What the caller holds.

"use strict"

const { randomUUID } = require("#node").crypto
const { changesByClaim } = require("./changes.js")
const { claims } = require("./guards.js")
const { atMost, keepAlive } = require("./time.js")
const { stopTransactions, transaction } = require("./transaction.js")

const READ_WAIT = 5000 // how long a release waits for the reads that are under way

/** Releases a claim. It never rejects: a claim that is not released ends with its session. */
async function release(claim) {
  await keepAlive(claim.release())
}

/**
 * Releases a claim that holds, and throws unless it has held until then. completed says that its
 * function has returned.
 */
async function confirm(claim, completed) {
  claim.stopLimits()
  const loss = claim.alive() ? await keepAlive(claim.confirmRelease()) : claim.signal.reason
  if (loss) throw completed ? claim.lostAfterWork(loss) : loss
}

/**
 * Makes a using declaration of the promise of a lock throw, and release the lock once it is granted.
 * The disposer is a getter, because a method would let the block run without the lock.
 */
function refuseUsing(promise) {
  const get = () => {
    promise.then((lock) => lock.release()).catch(() => {})
    throw new TypeError('acquire returns a promise: write "await using lock = await acquire(...)"')
  }
  return Object.defineProperties(promise, {
    [Symbol.asyncDispose]: { get },
    [Symbol.dispose]: { get },
  })
}

/** A shared lock, or a permit of a semaphore. Neither excludes others, so neither has a token. */
class BaseLock {
  #claim

  constructor(claim) {
    this.#claim = claim
    this.name = claim.name
    this.signal = claim.signal
  }

  get held() {
    return this.#claim.alive()
  }

  check() {
    this.#claim.check()
  }

  progress() {
    this.#claim.progress()
  }

  // Each caller gets its own promise, so that a disposal does not mark a rejection as handled.
  async release() {
    await (this.#claim.ownRelease ??= this.#release())
  }

  // The failure of an earlier release has gone to its caller, who may have dealt with it.
  async [Symbol.asyncDispose]() {
    await (this.#claim.ownRelease?.catch(() => {}) ?? this.release())
  }

  // Without this method, a plain using would throw too, but leave the lock held.
  [Symbol.dispose]() {
    this.release().catch(() => {})
    throw new TypeError(
      `the block of lock ${this.name} has run, but "using" cannot wait for the release, or report ` +
        'a loss: write "await using"',
    )
  }

  async #release() {
    try {
      const unfinished = stopTransactions(this.#claim)
      if (unfinished) throw unfinished
      if (this.#claim.reading) await atMost(READ_WAIT, this.#claim.reading)
      if (this.#claim.writing) await this.#claim.writing
      await confirm(this.#claim, false)
    } finally {
      await release(this.#claim)
    }
  }
}

/** An exclusive lock. */
class Lock extends BaseLock {
  #claim
  #records

  /** Adds commit and disposal to an array of locks that share their Records. */
  static toSet(locks) {
    const records = locks[0].#records
    const own = [...locks] // the caller may change the array
    const all = own.map((lock) => lock.#claim)
    const commit = async (changes) => keepAlive(records.commit(changesByClaim(all, changes)))

    const dispose = async () => {
      const disposals = own.map((lock) => lock[Symbol.asyncDispose]())
      await Promise.allSettled(disposals) // one failure must not cut the wait for the others short
      await Promise.all(disposals)
    }

    return Object.defineProperties(locks, {
      commit: { value: commit },
      [Symbol.asyncDispose]: { value: dispose },
    })
  }

  constructor(claim, records) {
    super(claim)
    this.sequencer = claim.sequencer
    this.token = claim.sequencer.split("#").at(-1)
    this.#claim = claim
    this.#records = records
    claims.set(this, claim)
  }

  get headers() {
    this.check()
    return { "Fencing-Token": this.sequencer, "Fencing-Request": randomUUID() }
  }

  get(key) {
    const value = keepAlive(this.#records.get(this.#claim, key))
    // A read that is returned from a block has no handler during the release. If it fails then, that
    // must not end the process. Unlike a write, a read that nobody looks at loses nothing.
    value.catch(() => {})
    return value
  }

  put(key, value) {
    return keepAlive(this.#records.put(this.#claim, key, value))
  }

  delete(key) {
    return keepAlive(this.#records.delete(this.#claim, key))
  }

  commit(changes) {
    return keepAlive(this.#records.commit(new Map([[this.#claim, changes]])))
  }

  transaction(db, work, options) {
    return transaction(db, this, work, options)
  }
}

module.exports = { BaseLock, Lock, confirm, refuseUsing, release }
