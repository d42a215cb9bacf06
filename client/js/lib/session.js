// Sessions: one renewal for all claims with the same TTL.

"use strict"

const { Claim } = require("./claim.js")
const { DedupSlots } = require("./dedup.js")
const { FencelockError, UnavailableError } = require("./errors.js")
const { Deadline, Scope, WATCH_INTERVAL, monotonicNow, sleep, untilAborted } = require("./time.js")
const { startRenewalWorker } = require("./worker.js")
const { refusal } = require("./transport.js")

const MAX_CLAIMS = 100 // in a cluster with users, larger sessions slow everybody down
const MAX_PREFIX = 247 // bytes
const MAX_NAMES = 10 // in a warning

// A slow member renews a session without listing its claims. Verifying each claim would slow it
// down further, so the client does that only after this long without a list.
const VERIFY_INTERVAL = 30_000

/** The sessions of one client: one for each TTL, and more if those are full. */
class Sessions {
  #transport
  #warn
  #open = new Set()
  #opening = new Map() // by TTL: a promise that resolves when the attempt is over
  #failure // the last failure to open a session, until one has been opened

  constructor(transport, warn) {
    this.#transport = transport
    this.#warn = warn
  }

  /** Returns a new Claim in a session with this TTL, which is opened if necessary. */
  claim(target, ttl, signal, onFailure) {
    return this.#use(target.name, ttl, signal, onFailure, (session) => session.claim(target))
  }

  /** Like claim, but returns only a request's number, for a commit under this lock. */
  reserve(name, ttl, signal, onFailure) {
    return this.#use(name, ttl, signal, onFailure, (session) => session.reserve())
  }

  async #use(name, ttl, signal, onFailure, take) {
    for (;;) {
      if (signal.aborted) {
        throw new UnavailableError(this.#failure?.message ?? "no session could be opened in time")
      }

      const session = [...this.#open].find((candidate) => candidate.accepts(ttl))
      if (session) return take(session)

      if (this.#opening.has(ttl)) {
        // Do not share the other caller's failure, which may be due to its lock name or its signal.
        await untilAborted(signal, this.#opening.get(ttl))
        continue
      }

      const opening = this.#openSession(name, ttl, signal, onFailure)
      const over = () => this.#opening.delete(ttl)
      this.#opening.set(ttl, opening.then(over, over))
      await opening
    }
  }

  async #openSession(name, ttl, signal, onFailure) {
    const worker = await untilAborted(signal, startRenewalWorker(this.#warn))
    if (!worker) return

    const request = {
      method: "POST",
      path: "sessions",
      query: { ttl, prefix: prefixOf(name) },
      expect: (response) => response.json?.session,
    }
    const response = await this.#transport.request(request, signal, (error) => {
      this.#failure = error
      onFailure(error)
    })
    this.#failure = undefined
    if (!response.ok) throw refusal(`lock ${name}`, response)

    await this.#transport.noteSession(response.json.cluster)
    const session = new Session(this.#transport, worker, this.#warn, ttl, response)
    this.#open.add(session)
    session.closed.then(() => this.#open.delete(session))
  }

  /** Ends all sessions, and with them their locks. */
  async close() {
    await Promise.all(this.#opening.values())
    await Promise.all([...this.#open].map((session) => session.end("the client was closed")))
  }
}

// A session is stored under a prefix that its user must have been granted. Grants end with a slash,
// so whoever may take a lock may use the part of its name up to the last slash. The session then
// serves the user's other prefixes, too.
function prefixOf(name) {
  const start = Buffer.from(name).subarray(0, MAX_PREFIX)
  return start.subarray(0, start.lastIndexOf("/") + 1).toString()
}

class Session {
  dedupSlots = new DedupSlots()
  #worker
  #askedTTL // seconds
  #deadline = new Deadline()
  #scope = new Scope()

  #claims = new Set()
  #limited = new Map() // by the number of each claim with limits: { claim, onGivenUp }
  #retired = false
  #idle = false // no claim was made since the last renewal

  #failure // of the renewal that is under way
  #verifying = false
  #verifyDue = monotonicNow() + VERIFY_INTERVAL
  #onClosed

  constructor(transport, worker, warn, askedTTL, opened) {
    this.id = opened.json.session
    this.ttl = opened.json.ttl * 1000
    this.transport = transport
    this.warn = warn
    /** Aborted when the session ends, with an Error that says why. */
    this.signal = this.#scope.signal
    this.closed = new Promise((resolve) => (this.#onClosed = resolve))

    this.#worker = worker
    this.#askedTTL = askedTTL

    this.#deadline.extend(opened.sent, this.ttl)
    const { id, ttl } = this
    const kept = { id, ttl, deadline: this.#deadline.buffer, transport: transport.snapshot() }
    worker.keep(kept, (event) => this.#handle(event))
    this.#watch()
  }

  /** Reports whether the session can still be relied on, and ends it if it cannot. */
  alive() {
    this.#worker.flush()
    if (!this.signal.aborted && this.#deadline.remaining() <= 0) {
      const why = this.#failure?.message ?? "the process was paused, or no member answered"
      this.#lose(`it was not renewed in time: ${why}`, this.#failure)
    }
    return !this.signal.aborted
  }

  accepts(ttl) {
    const room = !this.#retired && this.#claims.size < MAX_CLAIMS && this.dedupSlots.anyFree
    return ttl === this.#askedTTL && room && this.alive()
  }

  claim(target) {
    const claim = new Claim(this, this.dedupSlots.take(), target)
    this.#claims.add(claim)
    this.#idle = false
    return claim
  }

  /** Returns a number for a commit. Until it is freed, it counts as a claim that holds nothing. */
  reserve() {
    const number = this.dedupSlots.take()
    const free = () => {
      this.dedupSlots.free(number)
      this.forget(reservation)
    }

    const reservation = { session: this, number, free }
    this.#claims.add(reservation)
    this.#idle = false
    return reservation
  }

  forget(claim) {
    this.#claims.delete(claim)
    if (this.#retired) this.retire()
  }

  /** Has the renewal worker enforce a claim's limits. Resolves if it has given the claim up. */
  enforce(claim, description) {
    const { number } = description
    this.#worker.enforce(this.id, description)

    claim.signal.addEventListener("abort", () => {
      this.#worker.ended(this.id, number)
      if (claim.state !== "overdue") this.#limited.delete(number)
    })

    return new Promise((onGivenUp) => this.#limited.set(number, { claim, onGivenUp }))
  }

  /** Makes the session end with its last claim. */
  retire() {
    this.#retired = true
    if (this.#claims.size === 0) this.end("its session was no longer needed")
  }

  /** Ends the session, and resolves when the worker has told the cluster, or has given up. */
  end(why, cause) {
    if (!this.signal.aborted) {
      this.#scope.abort(new Error(why, cause && { cause }))
      this.#worker.close(this.id)
    }
    return this.closed
  }

  #lose(why, cause) {
    const names = this.#heldNames()
    this.end(why, cause)
    if (names) this.warn(`lost the session of ${names}: ${why}`)
  }

  #heldNames() {
    const names = [...this.#claims].filter((claim) => claim.sequencer).map(({ name }) => name)
    const more = names.length > MAX_NAMES ? ` and ${names.length - MAX_NAMES} more` : ""
    return names.slice(0, MAX_NAMES).join(", ") + more
  }

  async #watch() {
    while (!this.signal.aborted) {
      await sleep(Math.min(this.#deadline.remaining(), WATCH_INTERVAL), this.signal)
      this.alive()
    }
  }

  #handle({ type, message, number, sent, listed }) {
    if (type === "closed") return this.#onClosed()
    if (this.signal.aborted) return

    switch (type) {
      case "renewed":
        this.#failure = undefined
        this.#verifyUnlisted(sent, listed)
        if (this.#idle) this.retire()
        this.#idle = this.#claims.size === 0
        break
      case "failed":
        if (!this.#failure && this.#claims.size > 0) {
          this.warn(`renewal failed for ${this.#heldNames() || "waiting requests"}: ${message}`)
        }
        this.#failure = new FencelockError(message)
        break
      case "gone":
        this.#lose(message, this.#failure ?? new FencelockError(message))
        break
      case "overdue":
        this.#limited.get(number)?.claim.alive()
        break
      case "given-up":
        this.#limited.get(number)?.onGivenUp()
        this.#limited.delete(number)
        break
      case "exit":
        this.end("the process is exiting")
    }
  }

  // Asks about the claims that a renewal did not list, to learn who broke them.
  async #verifyUnlisted(sent, claims) {
    if (this.#verifying || (!claims && sent.monotonic < this.#verifyDue)) return

    this.#verifying = true
    this.#verifyDue = sent.monotonic + VERIFY_INTERVAL

    const listed = new Set(claims)
    const held = [...this.#claims].filter((claim) => claim.grantedAt <= sent.monotonic)
    for (const claim of held.filter(({ sequencer }) => !listed.has(sequencer))) {
      // The renewals report an outage, and the signal a break.
      await (claims ? claim.verify() : claim.verifyOnce()).catch(() => {})
    }
    this.#verifying = false
  }
}

module.exports = { Session, Sessions }
