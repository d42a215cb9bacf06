// The records behind one lock.
//
// Each write names the fence's revision from the last response, so at most one of its duplicates is
// applied. This requires operations to run one at a time. An unanswered write is retried before the
// next operation: once it has been answered, no duplicate can be applied any more.

"use strict"

const { isUint8Array } = require("#node").util.types
const { FencelockError, LostError, UncertainError } = require("./errors.js")
const { Scope } = require("./time.js")
const { refusal } = require("./transport.js")

const MAX_VALUE = 1 << 20

class Records {
  #claim
  #revision
  #undecided // the request of a write that may still be applied
  #queue = Promise.resolve()

  constructor(claim) {
    this.#claim = claim
  }

  async get(key) {
    checkKey(key)
    return this.#enqueue(() => this.#read(key))
  }

  async put(key, value) {
    checkKey(key)
    if (typeof value !== "string" && !isUint8Array(value)) {
      throw new TypeError(`the value of ${key} must be a string or a Uint8Array`)
    }

    const body = Buffer.from(value)
    if (body.length > MAX_VALUE) {
      // The member may hang up on such a request, which would look like a lost answer.
      throw new FencelockError(`the value of ${key} is larger than 1 MiB`)
    }

    await this.#enqueue(() => this.#write(key, body))
    this.#claim.progress()
  }

  async delete(key) {
    checkKey(key)
    await this.#enqueue(() => this.#write(key, undefined))
    this.#claim.progress()
  }

  #enqueue(operation) {
    const result = this.#queue.then(async () => {
      try {
        this.#claim.check()
        if (this.#undecided) await this.#decide()
        return await operation()
      } catch (error) {
        throw error instanceof LostError ? this.#claim.staleError() : error
      }
    })

    this.#queue = result.catch(() => {})
    return result
  }

  async #read(key) {
    const response = await this.#send({ method: "GET", query: { key } }).catch((error) => {
      this.#claim.check()
      throw error
    })

    if (response.ok) return response.body
    if (response.type === "not-found") return undefined
    throw this.#refusal(`get ${key}`, response)
  }

  async #write(key, body) {
    if (!this.#revision) await this.#read(key)

    const headers = { "Fence-Revision": this.#revision }
    const request = { method: body ? "PUT" : "DELETE", query: { key }, headers, body }
    const uncertain = (cause) =>
      new UncertainError(
        `the write of ${key} may have been applied: read before you write again (${cause.message})`,
        { cause },
      )

    let response
    try {
      response = await this.#send(request)
    } catch (error) {
      if (!error.ambiguous) {
        this.#claim.check()
        throw error
      }
      this.#undecided = request
      throw uncertain(this.#claim.signal.reason ?? error)
    }
    if (response.ok || response.type === "not-found") return

    if (response.status === 412) {
      // A duplicate of this request was applied, or a service with the sequencer has written.
      this.#revision = undefined
      const found = await this.#read(key).catch((error) => {
        throw uncertain(error)
      })
      if (found && body ? found.equals(body) : found === body) return
      throw uncertain(new Error(`another service has written behind ${this.#claim.name}`))
    }

    const refused = this.#refusal(`write ${key}`, response)
    if (response.ambiguous) this.#undecided = request
    // The write that fills the store is applied, although it is refused.
    throw response.ambiguous || response.type === "full" ? uncertain(refused) : refused
  }

  async #decide() {
    const { key } = this.#undecided.query
    try {
      const response = await this.#send(this.#undecided)
      if (response.status === 412) this.#revision = undefined
      else if (!response.ok && response.type !== "not-found") throw this.#refusal(key, response)
      this.#undecided = undefined
    } catch (cause) {
      this.#claim.check()
      const message = `an earlier write of ${key} may still be applied: read again later`
      throw new UncertainError(`${message} (${cause.message})`, { cause })
    }
  }

  async #send(request) {
    const claim = this.#claim
    const scope = new Scope([claim.signal], claim.session.ttl)
    const expect = (response) => response.headers["fence-revision"]
    try {
      const response = await claim.send("kv", { ...request, expect }, scope.signal)
      this.#revision = expect(response) ?? this.#revision
      return response
    } finally {
      scope.abort()
    }
  }

  #refusal(action, response) {
    if (response.status !== 409) return refusal(action, response)
    this.#claim.broken(response)
    return this.#claim.signal.reason
  }
}

function checkKey(key) {
  if (typeof key !== "string" || key === "") throw new TypeError("a key must be a non-empty string")
}

module.exports = { Records }
