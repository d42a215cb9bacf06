// Requests to a cluster. Each goes to the member that answered last. If that fails or is slow, the
// next member gets a duplicate, and so on. Each is retried on its own, and the first answer counts.

import { DeniedError, FencelockError, TLSError, UnavailableError } from "./errors.js"
import { Connections } from "./http.js"
import { Scope, atMost, now, sleep } from "./time.js"

const HEDGE_DELAY = 400
const PROBE_INTERVAL = 1000 // with HEDGE_DELAY, how long a hung member can delay a long poll
const FIRST_TIMEOUT = 2000 // of an attempt; it doubles with each retry
const MAX_TIMEOUT = 16_000
const FIRST_BACKOFF = 50
const MAX_BACKOFF = 1000
const SURVEY_GRACE = 500 // how long the first lock waits for the other endpoints' cluster IDs
const MAX_ACTIVE = 64 // first attempts in flight, so that a burst does not open a socket per lock

const TLS_ADVICE =
  "check that the port uses TLS, and the option tls, FENCELOCK_TLS_DIR, " +
  "or FENCELOCK_CLIENT_CACERT, _CERT and _KEY"

const IDENTIFY = { method: "GET", path: "cluster", expect: (response) => response.json?.id }

/** Returns the path of a lock's resource. */
export function pathOf(resource, name) {
  return `${resource}/${name.split("/").map(encodeURIComponent).join("/")}`
}

/** Returns the error for a refusal that the caller has no special way to handle. */
export function refusal(action, response) {
  const error = new (classOf(response))(`${action}: ${response.detail}`)
  return Object.assign(error, { status: response.status })
}

function classOf(response) {
  return [401, 403].includes(response.status) ? DeniedError : FencelockError
}

export class Transport {
  #settings
  #warn
  #connections
  #endpoints // the preferred one first
  #clusterIds // by endpoint, as far as they are known
  #clusterId // of the cluster that this client uses
  #survey
  #polls = new Set() // for each long poll in flight, the function that hedges it
  #probing = false
  #active = 0
  #queued = new Set() // for each request that waits for MAX_ACTIVE, the function that starts it

  constructor(settings, learned = {}, warn = () => {}) {
    this.#settings = settings
    this.#warn = warn
    this.#connections = new Connections(settings, learned.addresses)
    this.#endpoints = learned.endpoints ?? settings.endpoints
    this.#clusterIds = learned.clusterIds ?? new Map()
    this.#clusterId = learned.clusterId
  }

  /** Returns the arguments with which another thread constructs a transport like this one. */
  snapshot() {
    const learned = {
      addresses: this.#connections.addresses,
      endpoints: this.#endpoints,
      clusterIds: this.#clusterIds,
      clusterId: this.#clusterId,
    }
    return [this.#settings, learned]
  }

  close() {
    this.#connections.close()
  }

  /**
   * Sends a request until a member accepts or refuses it, and returns that Response. Its `sent` is
   * when the answered attempt began. Rejects with UnavailableError once the signal is aborted, and
   * with TLSError, DeniedError or FencelockError if no endpoint is usable. On the response or
   * error, `ambiguous` says that an attempt without an answer may have been applied, or may be yet.
   *
   * request.wait is how long the member may hold the request; request.expect tells fencelock's
   * success from that of another server; after each failed attempt, onFailure gets an error that
   * names all members.
   */
  request(request, signal, onFailure) {
    return new Promise((resolve, reject) => {
      const scope = new Scope([signal])
      const untried = new Set(this.#endpoints)
      const failures = new Map() // the last one of each endpoint
      let unanswered = 0
      let hedgeTimer
      let leaveGate = () => {}

      const finish = (how, result) => {
        how(Object.assign(result, { ambiguous: unanswered > 0 }))
        signal.removeEventListener("abort", giveUp)
        clearTimeout(hedgeTimer)
        this.#polls.delete(hedge)
        leaveGate()
        scope.abort()
      }
      const silence = (endpoint) =>
        `${endpoint}: ${untried.has(endpoint) ? "not asked yet" : "no answer"}`
      const describe = () =>
        this.#endpoints
          .map((endpoint) => failures.get(endpoint)?.message ?? silence(endpoint))
          .join("; ")
      const giveUp = () =>
        finish(reject, new UnavailableError(describe(), { cause: [...failures.values()].at(-1) }))
      const hedge = () => {
        clearTimeout(hedgeTimer)
        const endpoint = this.#endpoints.find((candidate) => untried.has(candidate))
        if (!endpoint || scope.signal.aborted) return
        untried.delete(endpoint)
        hedgeTimer = setTimeout(hedge, (request.wait ?? 0) + HEDGE_DELAY).unref()
        retry(endpoint)
      }
      const retry = async (endpoint) => {
        for (let attempt = 0; !scope.signal.aborted; attempt++) {
          const timeout = Math.min((request.timeout ?? FIRST_TIMEOUT) * 2 ** attempt, MAX_TIMEOUT)
          try {
            unanswered++
            const response = await this.#attempt(endpoint, request, timeout, scope.signal)
            if (scope.signal.aborted) return
            unanswered--
            finish(resolve, response)
            // An old long poll that ends says less about its member than the probes do.
            if (!request.wait) this.#prefer(endpoint)
            return
          } catch (error) {
            if (scope.signal.aborted) return
            if (error.unsent) unanswered--
            failures.set(endpoint, error)
            onFailure?.(new Error(describe(), { cause: error }))
          }
          if (this.#endpoints.every((other) => failures.get(other)?.permanent)) {
            const cause = failures.get(endpoint)
            return finish(reject, new cause.permanent(describe(), { cause }))
          }
          leaveGate()
          if (attempt === 0) hedge()
          const backoff = Math.min(FIRST_BACKOFF * 2 ** attempt, MAX_BACKOFF)
          await sleep(backoff * (0.5 + Math.random() / 2), scope.signal)
        }
      }

      if (signal.aborted) return giveUp()
      signal.addEventListener("abort", giveUp)
      if (request.wait) {
        this.#polls.add(hedge)
        this.#probe()
        hedge()
      } else {
        leaveGate = this.#enterGate(hedge)
      }
    })
  }

  /** Refuses endpoints of two clusters, each of which would grant the same lock. */
  async requireOneCluster() {
    if (this.#endpoints.length === 1) return
    const distinct = () => new Set(this.#clusterIds.values())
    if (!this.#survey || distinct().size > 1) {
      // After a disagreement, ask again: a cluster that was restored has a new ID.
      const { signal } = new Scope()
      const ask = (endpoint) => this.#identify(endpoint, MAX_TIMEOUT, signal).catch(() => {})
      this.#survey = atMost(SURVEY_GRACE, Promise.all(this.#endpoints.map(ask)))
    }
    await this.#survey
    if (distinct().size > 1) {
      const list = [...this.#clusterIds].map(([endpoint, id]) => `${endpoint} is ${id}`).join(", ")
      throw new FencelockError(`the endpoints lead to two clusters (${list}): list those of one`)
    }
  }

  /** Checks the cluster that has opened a session, which may be a new one. */
  async noteSession(clusterId) {
    if (!clusterId || clusterId === this.#clusterId) return
    this.#adopt(clusterId)
    this.#clusterIds.clear()
    this.#survey = undefined
    await this.requireOneCluster()
  }

  #adopt(id) {
    if (this.#clusterId && this.#clusterId !== id) {
      this.#warn(
        `the cluster has been replaced by a new or restored one (${this.#clusterId}, now ${id}): ` +
          "check that its records and users are there",
      )
    }
    this.#clusterId = id
  }

  async #identify(endpoint, timeout, signal) {
    const response = await this.#exchange(endpoint, IDENTIFY, timeout, signal)
    if (!response.ok) throw failure(endpoint, response.detail, { permanent: classOf(response) })
    const { id } = response.json
    this.#clusterIds.set(endpoint, id)
    if (new Set(this.#clusterIds.values()).size === 1) this.#adopt(id)
    if (id === this.#clusterId && !this.#clusterIds.has(this.#endpoints[0])) this.#prefer(endpoint)
  }

  // Sends a request once, unless the endpoint may belong to another cluster.
  async #attempt(endpoint, request, timeout, signal) {
    const trusted = () => this.#clusterId && this.#clusterIds.get(endpoint) === this.#clusterId
    if (this.#endpoints.length > 1 && !trusted()) {
      await this.#identify(endpoint, timeout, signal).catch((error) => {
        throw Object.assign(error, { unsent: true })
      })
      if (!trusted()) {
        const message = "the endpoints lead to two clusters: list those of one"
        throw failure(endpoint, message, { permanent: FencelockError, unsent: true })
      }
    }
    return this.#exchange(endpoint, request, timeout, signal)
  }

  // Returns fencelock's success or refusal, and rejects after any other outcome.
  async #exchange(endpoint, request, timeout, signal) {
    const sent = now()
    let response
    try {
      const limit = (request.wait ?? 0) + timeout
      response = await this.#connections.send(endpoint, request, limit, signal)
    } catch (cause) {
      if (/CERT|SSL|TLS|EPROTO|SIGNATURE/.test(cause.code)) {
        const message = `${cause.reason ?? cause.message.trim()}: ${TLS_ADVICE}`
        throw failure(endpoint, message, { cause, permanent: TLSError })
      }
      const unsent = ["connect", "getaddrinfo"].includes(cause.syscall)
      throw failure(endpoint, cause.message || cause.code, { cause, unsent })
    }
    if (response.status === 400 && !response.problem && response.body.includes("HTTPS")) {
      const message = "this port expects TLS: use https://, and set FENCELOCK_TLS_DIR"
      throw failure(endpoint, message, { permanent: TLSError })
    }
    if (response.status >= 500 && response.type !== "full") throw failure(endpoint, response.detail)
    if (response.ok ? !request.expect(response) : !response.problem) {
      const message = `status ${response.status}, but not from fencelock's HTTP API: check the URL`
      const transient = [408, 429].includes(response.status)
      throw failure(endpoint, message, { permanent: transient ? undefined : classOf(response) })
    }
    return Object.assign(response, { sent })
  }

  #prefer(endpoint) {
    if (endpoint === this.#endpoints[0]) return
    const [previous, ...others] = this.#endpoints.filter((other) => other !== endpoint)
    this.#endpoints = [endpoint, ...others, previous]
    for (const hedge of this.#polls) hedge()
  }

  // A long poll is silent whether or not its member hangs. A short request finds out which, for all
  // of them: if another member answers it first, that one is preferred, and the polls follow.
  async #probe() {
    if (this.#probing || this.#endpoints.length === 1) return
    this.#probing = true
    await sleep(PROBE_INTERVAL)
    while (this.#polls.size > 0) {
      const scope = new Scope([], FIRST_TIMEOUT)
      await this.request(IDENTIFY, scope.signal).catch(() => {}) // the polls report failures
      scope.abort()
      await sleep(PROBE_INTERVAL)
    }
    this.#probing = false
  }

  // Calls start once fewer than MAX_ACTIVE requests are active. The result gives up the place.
  #enterGate(start) {
    let admitted = false
    const admit = () => {
      this.#queued.delete(admit)
      admitted = true
      this.#active++
      start()
    }
    if (this.#active < MAX_ACTIVE) admit()
    else this.#queued.add(admit)
    return () => {
      this.#queued.delete(admit)
      if (!admitted) return
      admitted = false
      this.#active--
      const [next] = this.#queued
      next?.()
    }
  }
}

// The error of one attempt. If a retry at this endpoint will not help, permanent is the class of
// error to report. unsent means that the request cannot have arrived.
function failure(endpoint, message, { cause, permanent, unsent = false } = {}) {
  const error = new Error(`${endpoint}: ${message}`, cause && { cause })
  return Object.assign(error, { permanent, unsent })
}
