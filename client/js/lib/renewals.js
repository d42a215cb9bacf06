// The renewal worker's side of its channel: renews sessions, enforces the limits of their claims,
// and ends them. worker.js has the caller's side.

"use strict"

const { Watchdog } = require("./limits.js")
const { Deadline, Scope, WATCH_INTERVAL, atMost, catchUp, sleep } = require("./time.js")
const { Transport } = require("./transport.js")

const CLOSE_TIMEOUT = 5000
const ABORT_WAIT = 200 // for the event loop to abort the signal of a claim that is overdue
const MIN_BREAK_TIMEOUT = 5000 // after that, an overdue claim is released without a reason
const GIVE_UP_WAIT = 1500 // for overdue claims to be broken, before their session is ended

/** Carries out the messages that arrive at a port. */
function serve(port) {
  const renewers = new Map() // by session ID, until the session has been closed
  const handlers = {
    keep(session) {
      const report = (event) => port.postMessage({ id: session.id, ...event })
      renewers.set(session.id, new Renewer(session, report))
    },
    enforce({ id, claim }) {
      renewers.get(id)?.enforce(claim)
    },
    ended({ id, number }) {
      renewers.get(id)?.ended(number)
    },
    async close({ id }) {
      await renewers.get(id)?.close()
      renewers.delete(id)
      port.postMessage({ id, type: "closed" })
    },
    async exit({ done }) {
      await Promise.all([...renewers.values()].map((renewer) => renewer.close()))
      Atomics.store(done, 0, 1)
      Atomics.notify(done, 0)
    },
  }

  port.on("message", (message) => {
    catchUp(message.posted)
    handlers[message.type](message)
  })
  port.postMessage({ type: "ready" })
}

class Renewer {
  #path
  #ttl
  #deadline
  #transport
  #report

  #scope = new Scope()
  #limited = new Map() // by the number of each claim with limits: { held, enforced }
  #givingUp = new Scope() // it outlasts #scope by up to GIVE_UP_WAIT
  #closed

  constructor({ id, ttl, deadline, transport }, report) {
    this.#path = `sessions/${id}`
    this.#ttl = ttl
    this.#deadline = new Deadline(deadline)
    this.#transport = new Transport(...transport)
    this.#report = report
    this.#run()
  }

  async #run() {
    const { signal } = this.#scope
    const interval = this.#ttl / 3
    const due = () => this.#deadline.remaining() - (Deadline.trusted(this.#ttl) - interval)

    await sleep(due(), signal)
    while (!signal.aborted && this.#deadline.remaining() > 0) {
      const renewed = await this.#renew(signal)
      // A refusal is not retried at once: it is rarely transient, and members throttle bad logins.
      await sleep(renewed ? due() : interval, signal)
    }
  }

  // Tries one renewal until the session's deadline, and reports the outcome.
  async #renew(signal) {
    const request = { method: "PUT", path: this.#path, expect: ({ json }) => json?.session }
    const time = this.#deadline.remaining()
    const failed = ({ message }) => this.#report({ type: "failed", message })

    try {
      const response = await this.#transport.requestRenewal(request, time, signal, failed)
      if (response.ok) {
        this.#deadline.extend(response.sent, this.#ttl)
        this.#report({ type: "renewed", sent: response.sent, listed: response.json.claims })
      } else if (response.type === "gone") {
        this.#report({ type: "gone", message: response.detail })
      } else {
        failed({ message: response.detail })
      }
      return response.ok
    } catch (error) {
      failed(error)
      return false
    }
  }

  /** Watches the limits of a claim until it has ended, and breaks it if it reaches one. */
  enforce(claim) {
    const held = new Scope([this.#scope.signal])
    const enforced = this.#enforce(claim, held.signal).finally(() => {
      held.abort()
      this.#limited.delete(claim.number)
    })
    this.#limited.set(claim.number, { held, enforced })
  }

  ended(number) {
    this.#limited.get(number)?.held.abort()
  }

  async #enforce(claim, held) {
    const { number, shared } = claim
    const watchdog = new Watchdog(shared)
    while (!held.aborted && watchdog.left() > 0) {
      await sleep(Math.min(watchdog.left(), WATCH_INTERVAL), held)
    }

    const reason = watchdog.overdue()
    if (!reason) return

    this.#report({ type: "overdue", number })
    await sleep(ABORT_WAIT, held)
    // If a long pause has also ended the session, there is nothing left to give up.
    if (this.#deadline.remaining() > 0) await this.#giveUp(claim, reason)
    this.#report({ type: "given-up", number })
  }

  async #giveUp({ breaking, releasing }, reason) {
    const send = (request, signal) => this.#transport.request(request, signal).catch(() => {})

    const scope = new Scope([this.#givingUp.signal], Math.max(this.#ttl / 3, MIN_BREAK_TIMEOUT))
    const query = { ...breaking.query, reason }
    const expect = (response) => response.json?.token
    const broken = await send({ ...breaking, query, expect }, scope.signal)
    scope.abort()
    if (broken?.ok) return

    await send({ ...releasing, expect: ({ status }) => status === 204 }, this.#givingUp.signal)
  }

  /** Stops renewing, and ends the session. If no member answers, it expires. */
  close() {
    this.#scope.abort()
    this.#closed ??= this.#end()
    return this.#closed
  }

  async #end() {
    // A program often ends as soon as its work is overdue: record the reason first.
    const enforced = [...this.#limited.values()].map((claim) => claim.enforced)
    await atMost(GIVE_UP_WAIT, Promise.all(enforced))
    this.#givingUp.abort()

    const scope = new Scope([], CLOSE_TIMEOUT)
    const request = { method: "DELETE", path: this.#path, expect: () => true }
    await this.#transport.request(request, scope.signal).catch(() => {})
    scope.abort()

    this.#transport.close()
  }
}

module.exports = { serve }
