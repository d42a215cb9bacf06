// Takes several locks, one after the other.

"use strict"

const { WITHDRAW_WAIT } = require("./acquire.js")
const { Scope, atMost, keepAlive, monotonicNow } = require("./time.js")

const VERIFY_WAIT = 2000 // for the cluster to say whether a lock was broken during the wait

/**
 * Returns a claim for each target, within one timeout, and starts their limits. Otherwise it
 * withdraws those that it has taken, and rejects. acquire(target) takes a single lock.
 */
async function acquireAll(targets, acquire) {
  const began = monotonicNow()
  const claims = []

  try {
    let elapsed = 0 // seconds
    for (const target of targets) {
      const timeout = Math.max(target.timeout - elapsed, 0)
      const scope = new Scope([target.signal, ...claims.map((claim) => claim.signal)])
      const options = { ...target, timeout, signal: scope.signal, holdsOthers: claims.length > 0 }
      const claim = await acquire(options).finally(() => scope.abort())
      claim.suspendLimits()
      claims.push(claim)
      elapsed = (monotonicNow() - began) / 1000
    }

    if (claims.slice(1).some((claim) => claim.waited)) await findBreaks(claims.slice(0, -1))
    targets[0].signal?.throwIfAborted()
    for (const claim of claims) {
      claim.check()
      claim.restartLimits()
    }
    return claims
  } catch (error) {
    const lost = claims.find(({ signal }) => signal.reason === error)
    await keepAlive(atMost(WITHDRAW_WAIT, Promise.all(claims.map((claim) => claim.withdraw()))))
    throw lost?.lostError(`the function has not run, because ${lost.ending}`, error.cause) ?? error
  }
}

// Ends the claims that were broken, which otherwise only a renewal would find.
function findBreaks(claims) {
  return keepAlive(atMost(VERIFY_WAIT, Promise.allSettled(claims.map((claim) => claim.verify()))))
}

module.exports = { acquireAll }
