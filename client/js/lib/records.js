// The records behind a lock, or behind the locks of one lockAll.
//
// A write changes records under one or more locks, in one transaction. put and delete are its
// smallest case. They too are sent as a commit, because a proxy may repeat a PUT on its own, and
// then reports the refusal of the second as if nothing had been written.
//
// 1. A write names the revision of each of its locks' fences, and moves them all. So at most one of
//    its duplicates is applied, and none after a later write under any of them. Each request needs
//    the revisions from the last response, so operations run one at a time.
// 2. A write with an unanswered attempt is pending until a member has said that it was applied,
//    that a revision has moved, or that one of its locks has ended. From then on, no duplicate can
//    be applied.
// 3. Before any of the locks is read or written, a pending write is sent again. Otherwise it
//    could be applied between two reads, which would see half of it. That retry needs only the
//    caller's locks: the others may have ended meanwhile. The pending commits of the client's updates
//    are waited for as well; see commits.js.
// 4. The release of a lock waits for the writes that were begun before it, awaited or not. Each
//    reports its own failure, which Node.js raises as an unhandled rejection if nobody looks.
// 5. A holder's own release also waits for reads, but briefly, since the holder may have given up on
//    them. A return statement awaits its promise only after the release at the end of its block.

"use strict"

const { checkKey, encode, formatChanges, parseChanges } = require("./changes.js")
const { LostError, UncertainError } = require("./errors.js")
const { Scope } = require("./time.js")
const { refusal } = require("./transport.js")

const ANY_KEY = "-" // a read of any key, even a missing one, returns the fence's revision

/** The state that the locks of a set share. A single lock has its own. */
class Records {
  #revisions = new Map() // by claim, those that are known
  #pending // the write that may still be applied: { subject, changes, request }
  #queue = Promise.resolve()
  #commits // of the client's updates

  constructor(commits) {
    this.#commits = commits
  }

  async get(claim, key) {
    checkKey(key)
    const value = this.#enqueue([claim], () => this.#read(claim, key))

    const reading = this.#queue.then(() => {
      if (claim.reading === reading) claim.reading = undefined
    })
    claim.reading = reading
    return value
  }

  async put(claim, key, value) {
    checkKey(key)
    await this.#writeOne(claim, key, encode(key, value))
  }

  async delete(claim, key) {
    await this.#writeOne(claim, key, null)
  }

  /** given is a Map from each claim to the caller's changes of its records. */
  async commit(given) {
    const changes = parseChanges(given)
    const names = [...changes.keys()].map((claim) => claim.name).join(", ")
    await this.#write(`commit behind ${names}`, changes)
  }

  #writeOne(claim, key, value) {
    const changes = parseChanges(new Map([[claim, new Map([[key, value]])]]))
    return this.#write(`write of ${key}`, changes)
  }

  #commitRequest(changes) {
    const locks = [...changes].map(([claim, records]) => ({
      sequencer: claim.sequencer,
      fence_revision: this.#revisions.get(claim),
      changes: formatChanges(records),
    }))

    const headers = { "Content-Type": "application/json" }
    const body = Buffer.from(JSON.stringify({ locks }))
    return { method: "POST", path: "commit", headers, body, limiter: "PUT" }
  }

  // Runs an operation that needs these claims, after all earlier ones.
  #enqueue(claims, operation) {
    const result = this.#queue.then(async () => {
      try {
        checkAll(claims)
        if (this.#pending) await this.#decidePending(claims)
        if (this.#commits.anyPending) await this.#awaitUpdates(claims)
        return await operation()
      } catch (error) {
        const ended = error instanceof LostError && claims.find((c) => c.signal.reason === error)
        throw ended ? ended.staleError() : error
      }
    })

    this.#queue = result.catch(() => {})
    return result
  }

  async #read(claim, key) {
    const request = claim.about("kv", { method: "GET", query: { key } })
    const response = await send([claim], request).catch((error) => {
      claim.check()
      throw error
    })

    if (succeeded(response)) {
      this.#revisions.set(claim, revisionOf(response))
      return response.ok ? response.body : undefined
    }
    if (response.status !== 409) throw refusal(`get ${key}`, response)
    claim.broken(response)
    throw claim.signal.reason
  }

  async #write(subject, changes) {
    const claims = [...changes.keys()]
    const written = this.#enqueue(claims, async () => {
      for (const [claim, records] of changes) {
        const [key = ANY_KEY] = records.keys()
        if (!this.#revisions.has(claim)) await this.#read(claim, key)
      }

      const write = { subject, changes, request: this.#commitRequest(changes) }
      if (!(await this.#apply(write, claims))) await this.#readBack(write)
    })

    const writing = this.#queue.then(() => {
      for (const claim of claims) if (claim.writing === writing) claim.writing = undefined
    })
    for (const claim of claims) claim.writing = writing

    await written
    for (const claim of claims) claim.progress()
  }

  // Resolves to true if a new write was applied, and to false if a revision has moved.
  async #apply(write, claims) {
    const loss = () => claims.find((claim) => !claim.alive())?.signal.reason

    checkAll(claims)
    let response
    try {
      response = await send(claims, write.request)
    } catch (error) {
      if (!error.ambiguous) throw loss() ?? error
      this.#pending = write
      throw uncertain(write, loss() ?? error)
    }

    const decided = this.#noteOutcome(write, response)
    if (succeeded(response)) return true
    if (response.status === 412) return false

    const refused = (response.status === 409 && loss()) || refusal(write.subject, response)
    // The write that fills the store is applied, although it is refused.
    if (!response.ambiguous && response.type !== "full") throw refused
    if (!decided) this.#pending = write
    throw uncertain(write, refused)
  }

  // Finds out whether a duplicate has moved the revision, or a service with the sequencer.
  async #readBack(write) {
    for (const [claim, records] of write.changes) {
      for (const [key, value] of records) {
        const found = await this.#read(claim, key).catch((error) => {
          throw uncertain(write, error)
        })
        if (found && value ? found.equals(value) : !found && !value) continue
        throw uncertain(write, new Error(`another service has written behind ${claim.name}`))
      }
    }
  }

  async #decidePending(claims) {
    const write = this.#pending
    try {
      const response = await send(claims, write.request)
      if (!this.#noteOutcome(write, response)) throw refusal(write.subject, response)
      this.#pending = undefined
    } catch (cause) {
      checkAll(claims)
      const message = `an earlier ${write.subject} may still be applied: read again later`
      throw new UncertainError(`${message} (${cause.message})`, { cause })
    }
    checkAll(claims)
  }

  async #awaitUpdates(claims) {
    const signals = claims.map((claim) => claim.signal)
    const scope = new Scope(signals, claims[0].session.ttl)
    try {
      const isRead = (name) => claims.some((claim) => claim.name === name)
      await this.#commits.awaitDecisions(isRead, scope.signal)
    } finally {
      scope.abort()
      checkAll(claims)
    }
  }

  // Notes what a response says about a write's locks, and reports whether it decides the write.
  #noteOutcome({ changes }, response) {
    const claims = [...changes.keys()]
    if (succeeded(response)) {
      for (const claim of claims) this.#revisions.set(claim, revisionOf(response))
      return true
    }
    if (response.status !== 409 && response.status !== 412) return false

    for (const claim of claims) {
      this.#revisions.delete(claim) // an earlier attempt may have moved it
      // Of several locks, only the one that the member names has ended.
      const named = claims.length === 1 || claim.name === response.problem.guard
      if (response.status === 409 && named) claim.broken(response)
    }
    return true
  }
}

// Sends a request while these claims hold, and for at most their TTL.
async function send(claims, request) {
  const { transport, ttl } = claims[0].session
  const signals = claims.map((claim) => claim.signal)
  const scope = new Scope(signals, ttl)
  try {
    return await transport.request({ ...request, expect: revisionOf }, scope.signal)
  } finally {
    scope.abort()
  }
}

function revisionOf(response) {
  return response.headers["fence-revision"]
}

// A 404 with a revision is a missing record. One without is a path that the member does not know.
function succeeded(response) {
  return response.ok || (response.type === "not-found" && revisionOf(response) !== undefined)
}

function checkAll(claims) {
  for (const claim of claims) claim.check()
}

function uncertain({ subject }, cause) {
  const message = `the ${subject} may have been applied: read before you write again`
  return new UncertainError(`${message} (${cause.message})`, { cause })
}

module.exports = { Records }
