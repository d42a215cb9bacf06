// Updates: a function reads and changes the records of some locks, in one commit.
//
// The members do the hard part; see /v1/update in docs/reference/openapi.yaml. Here, a run reads,
// calls the function, and commits. The first run names the locks without taking them. If somebody
// else wants one of them or has written, or if no member answers, the update takes the locks, and
// goes on with their sequencers.
//
// A conflict must not reject a read: the function may be awaiting another promise just then, and an
// unhandled rejection ends the process. So the first read waits for the locks, since the function
// has seen nothing yet. Later reads get the state of the first, and a refused commit starts a new run.

"use strict"

const { reportOutage } = require("./acquire.js")
const { formatChanges, parseResult } = require("./changes.js")
const { outsideUpdate, runUpdating } = require("./context.js")
const { ConflictError, FencelockError, IDReusedError, UnavailableError } = require("./errors.js")
const { release } = require("./lock.js")
const { Scope, monotonicNow, sleep } = require("./time.js")
const { ANSWER_TIMEOUT, refusal } = require("./transport.js")
const { Run } = require("./tx.js")

const RETRY_TIMEOUT = 10_000 // for conflicts under the locks
const MAX_BACKOFF = 100

/**
 * @typedef {InstanceType<typeof import("./claim.js").Claim>} Claim
 * @typedef {import("./commits.js").Response} Response
 * @typedef {{ name: string, ttl: number, timeout: number, signal?: AbortSignal }} Target
 * @typedef {{ lock: string, id: string, input: string, remember: number }} Once
 * @typedef {{ result: unknown, repeat: boolean }} Outcome
 * @typedef {object} Client The parts of a client.
 * @property {string[]} endpoints
 * @property {InstanceType<typeof import("./transport.js").Transport>} transport
 * @property {InstanceType<typeof import("./session.js").Sessions>} sessions
 * @property {InstanceType<typeof import("./commits.js").Commits>} commits
 * @property {InstanceType<typeof import("./local-queue.js").LocalQueues>} queues
 * @property {(message: string) => void} warn
 * @property {AbortSignal} closed
 */

/** Ends a run after a conflict. A read throws it only if the snapshot is too old to be read. */
class StartOver extends FencelockError {
  constructor() {
    super("the update starts over: let its function pass this error on")
  }
}

/** One call of update, updateAll or updateOnce. */
class Update {
  #client
  #target
  #names
  #once
  #work
  #subject
  #deadline
  /** @type {Claim[]} Empty until the update has taken the locks. */
  #claims = []
  #acquire
  /** @type {Promise<void> | undefined} */
  #locking
  /** @type {InstanceType<typeof Scope> | undefined} Ends the wait for the locks. */
  #waiting
  #ended = false

  /**
   * @param {Client} client
   * @param {Target[]} targets In the order in which locks are taken.
   * @param {Once | undefined} once
   * @param {(txs: import("../fencelock.js").Txs) => unknown} work
   * @param {(timeout: number, signal: AbortSignal) => Promise<Claim[]>} acquire Takes the locks.
   */
  constructor(client, targets, once, work, acquire) {
    this.#acquire = acquire
    this.#client = client
    this.#target = targets[0]
    this.#names = targets.map(({ name }) => name)
    this.#once = once
    this.#work = work
    this.#subject = `update ${this.#names.join(", ")}`
    this.#deadline = monotonicNow() + this.#target.timeout * 1000
  }

  /** How many seconds of the timeout are left. */
  get #timeout() {
    return Math.max(this.#deadline - monotonicNow(), 0) / 1000
  }

  /** @returns {Promise<Outcome>} */
  async perform() {
    await this.#client.transport.requireOneCluster()
    try {
      return (await this.#run()) ?? (await this.#runLocked())
    } finally {
      // The members have checked the claims with each read and the commit. A later loss is harmless.
      this.#ended = true
      this.#waiting?.abort()
      await this.#locking?.catch(() => {})
      await Promise.all(this.#claims.map(release))
    }
  }

  /** Takes the locks, once. */
  #lock() {
    const take = async () => {
      this.#waiting = new Scope([this.#target.signal])
      const { signal } = this.#waiting
      this.#claims = await outsideUpdate(() => this.#acquire(this.#timeout, signal))
    }
    return (this.#locking ??= take())
  }

  /** Under the locks, only somebody who was handed a sequencer can cause a conflict. */
  async #runLocked() {
    await this.#lock()
    const end = monotonicNow() + RETRY_TIMEOUT
    do {
      const outcome = await this.#run()
      if (outcome) return outcome
      await sleep(Math.random() * MAX_BACKOFF)
    } while (monotonicNow() < end)

    throw new ConflictError(`${this.#subject}: others keep writing with its token. Try again later`)
  }

  /** @returns {Promise<Outcome | undefined>} undefined if nothing was applied, and it starts over. */
  async #run() {
    const run = new Run(this.#names, (fields) => this.#read(fields))
    try {
      const stored = this.#once && (await run.read({ once: this.#once })).result
      if (stored !== undefined) return { result: Buffer.from(stored, "base64"), repeat: true }

      const returned = await runUpdating(this.#names, this.#client.endpoints, () =>
        run.call(this.#work),
      )
      const result = this.#once && parseResult(returned)

      if (result || [...run.changes.values()].some((changes) => changes.size > 0)) {
        if (!run.snapshot) await run.read({})
        await this.#commit(run, result).catch((error) => {
          run.failure = error
          throw error
        })
      }
      return { result: result ?? returned, repeat: false }
    } catch (error) {
      // The function's error says nothing about this update: it may come from another call.
      const { failure } = run
      if (failure instanceof StartOver) return undefined

      // If the locks were not to be had, #runLocked reports why.
      const failedToLock = failure && this.#locking && this.#claims.length === 0
      if (failedToLock || this.#needsLocks(failure)) return undefined
      throw error
    }
  }

  /** @param {unknown} failure */
  #needsLocks(failure) {
    if (this.#locking || this.#ended) return false
    return (
      failure instanceof StartOver || (failure instanceof UnavailableError && this.#timeout > 0)
    )
  }

  /** @param {{ snapshot?: string }} fields */
  async #read(fields) {
    try {
      return await this.#sendRead(fields)
    } catch (error) {
      if (fields.snapshot || !this.#needsLocks(error)) throw error
    }
    await this.#lock()
    return this.#sendRead(fields)
  }

  /** @param {{ snapshot?: string }} fields */
  async #sendRead(fields) {
    const { transport, commits, queues } = this.#client
    const request = {
      method: "POST",
      path: "update/read",
      headers: { "Content-Type": "application/json" },
      body: Buffer.from(JSON.stringify({ locks: this.#locks(), ...fields })),
      limiter: "GET",
      expect: (/** @type {Response} */ response) => response.json?.snapshot,
    }

    const response = await this.#prepare(async (signal, onFailure) => {
      await commits.awaitDecisions((name) => this.#names.includes(name), signal)
      const send = () => transport.request(request, signal, onFailure)
      const first = this.#claims.length === 0 && !fields.snapshot
      return first ? queues.readUnlessWanted(this.#names, signal, send) : send()
    })
    if (!response) throw new StartOver()
    this.#checkResponse(response)
    return response.json
  }

  /**
   * @param {InstanceType<typeof Run>} run
   * @param {Buffer | undefined} result
   */
  async #commit(run, result) {
    const { sessions, commits, closed } = this.#client
    const changes = [...run.changes.values()].map(formatChanges)
    const locks = this.#locks().map((lock, index) => ({ ...lock, changes: changes[index] }))
    const once = result && { ...this.#once, result: result.toString("base64") }
    const body = Buffer.from(JSON.stringify({ locks, snapshot: run.snapshot, once }))

    const { name, ttl, signal } = this.#target
    const reservation = await this.#prepare((signal, onFailure) =>
      sessions.reserve(name, ttl, signal, onFailure),
    )
    if (run.failure) reservation.free() // work that the function has left behind has used its tx
    run.check()

    const signals = [signal, closed, reservation.session.signal]
    const scope = new Scope(signals, Math.max(ttl * 1000, ANSWER_TIMEOUT))
    try {
      this.#checkResponse(await commits.send(this.#names, body, reservation, scope.signal))
    } catch (error) {
      throw this.#explain(error)
    } finally {
      scope.abort()
    }
  }

  #locks() {
    if (this.#claims.length === 0) return this.#names.map((lock) => ({ lock }))
    return this.#claims.map(({ sequencer }) => ({ sequencer }))
  }

  /**
   * Performs a step that changes no record, while the locks hold, and for at most the TTL. Without
   * the locks, it is also bound by the timeout.
   *
   * @template T
   * @param {(signal: AbortSignal, onFailure: (error: Error) => void) => Promise<T>} step
   */
  async #prepare(step) {
    const { closed, warn } = this.#client
    const { ttl, signal } = this.#target
    const seconds = this.#claims.length > 0 ? ttl : Math.min(ttl, this.#timeout)
    const signals = [signal, closed, ...this.#claims.map((claim) => claim.signal)]

    const scope = new Scope(signals, Math.max(seconds * 1000, ANSWER_TIMEOUT))
    const outage = reportOutage(this.#subject, warn)
    try {
      return await step(scope.signal, outage.failed)
    } catch (error) {
      throw this.#explain(error)
    } finally {
      scope.abort()
      outage.over()
    }
  }

  /**
   * Returns the reason why a request has ended without an answer, or any other error as it is.
   *
   * @param {unknown} error
   */
  #explain(error) {
    if (!(error instanceof UnavailableError)) return error

    const aborted = [this.#target.signal, this.#client.closed].find((signal) => signal?.aborted)
    if (aborted) return aborted.reason
    const lost = this.#claims.find((claim) => !claim.alive())
    if (lost) return lost.staleError()

    const message = `${this.#subject}: nothing was changed: ${error.message}. Try again later`
    return new UnavailableError(message, { cause: error.cause })
  }

  /** @param {Response} response */
  #checkResponse(response) {
    if (response.ok) return
    if (response.status === 412) throw new StartOver()
    if (response.type === "id-reused") {
      throw Object.assign(new IDReusedError(response.detail), { status: response.status })
    }

    const named = (/** @type {Claim} */ { name }) => name === response.problem.guard
    const lost = response.status === 409 && (this.#claims.find(named) ?? this.#claims[0])
    if (!lost) throw refusal(this.#subject, response)
    lost.broken(response)
    throw lost.staleError()
  }
}

module.exports = { Update }
