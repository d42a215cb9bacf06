// What the caller holds.

"use strict"

const { randomUUID } = require("#node").crypto
const { changesByClaim } = require("./changes.js")
const { claims } = require("./guards.js")
const { keepAlive } = require("./time.js")
const { stopTransactions, transaction } = require("./transaction.js")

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

/** A shared lock, or a permit of a semaphore. Neither excludes others, so neither has a token. */
class BaseLock {
  #claim
  #released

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

  release() {
    this.#released ??= this.#release()
    return this.#released
  }

  async #release() {
    try {
      const unfinished = stopTransactions(this.#claim)
      if (unfinished) throw unfinished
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

  /** Adds commit to an array of locks that share their Records. */
  static toSet(locks) {
    const records = locks[0].#records
    const all = locks.map((lock) => lock.#claim) // the caller may change the array
    const commit = async (changes) => keepAlive(records.commit(changesByClaim(all, changes)))
    return Object.defineProperty(locks, "commit", { value: commit })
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
    return keepAlive(this.#records.get(this.#claim, key))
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

module.exports = { BaseLock, Lock, confirm, release }
