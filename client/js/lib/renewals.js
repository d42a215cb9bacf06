// The keeper's side of its channel: renews sessions, and ends them. See keeper.js for the other.

import { Deadline, Scope, sleep } from "./time.js"
import { Transport } from "./transport.js"

const CLOSE_TIMEOUT = 5000

/** Carries out the messages that arrive at a port. */
export function serve(port) {
  const renewers = new Map() // by session ID, until the session has been closed
  const handlers = {
    keep(session) {
      const report = (event) => port.postMessage({ id: session.id, ...event })
      renewers.set(session.id, new Renewer(session, report))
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
  port.on("message", (message) => handlers[message.type](message))
  port.postMessage({ type: "ready" })
}

class Renewer {
  #path
  #ttl
  #deadline
  #transport
  #report
  #scope = new Scope()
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
      const renewed = await this.#renew()
      // A refusal is not retried at once: it rarely passes, and members throttle wrong passwords.
      await sleep(renewed ? due() : interval, signal)
    }
  }

  // Tries one renewal, for as long as it can be of use, and reports what became of it.
  async #renew() {
    const request = {
      method: "PUT",
      path: this.#path,
      timeout: Math.min(this.#ttl / 6, 2000),
      expect: (response) => response.json?.session,
    }
    const scope = new Scope([this.#scope.signal], this.#deadline.remaining())
    const failed = ({ message }) => this.#report({ type: "failed", message })
    try {
      const response = await this.#transport.request(request, scope.signal, failed)
      if (response.ok) {
        this.#deadline.extend(response.sent, this.#ttl)
        this.#report({ type: "renewed" })
      } else if (response.type === "gone") {
        this.#report({ type: "gone", message: response.detail })
      } else {
        failed({ message: response.detail })
      }
      return response.ok
    } catch (error) {
      failed(error)
      return false
    } finally {
      scope.abort()
    }
  }

  /** Stops renewing, and ends the session. If no member answers, it expires. */
  close() {
    this.#scope.abort()
    this.#closed ??= this.#end()
    return this.#closed
  }

  async #end() {
    const scope = new Scope([], CLOSE_TIMEOUT)
    const request = { method: "DELETE", path: this.#path, expect: () => true }
    await this.#transport.request(request, scope.signal).catch(() => {})
    scope.abort()
    this.#transport.close()
  }
}
