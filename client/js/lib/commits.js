// The commits of a client's updates.
//
// A commit has a number in a session, so it is applied at most once, however often it is sent. It is
// decided once a member has said that it was applied, that it never will be, or that its session has
// ended. If its caller leaves before that, the commit is pending: it is repeated in the background,
// and the client's reads under its locks wait for the decision. Otherwise a caller could find that
// it was not applied, act on that, and have it applied afterwards.

"use strict"

const { UnavailableError, UncertainError } = require("./errors.js")
const { Scope, sleep, untilAborted } = require("./time.js")
const { refusal } = require("./transport.js")

const REFUSED_DELAY = 1000 // before a pending commit that was refused is sent again

/**
 * @typedef {InstanceType<typeof import("./session.js").Session>} Session
 * @typedef {{ session: Session, number: number, free(): void }} Reservation
 * @typedef {InstanceType<typeof import("./http.js").Response> & { ambiguous: boolean }} Response
 */

class Commits {
  #transport
  #closed
  /** @type {Map<Promise<void>, string[]>} The locks of each pending commit, by its decision. */
  #pending = new Map()

  /**
   * @param {InstanceType<typeof import("./transport.js").Transport>} transport
   * @param {AbortSignal} closed
   */
  constructor(transport, closed) {
    this.#transport = transport
    this.#closed = closed
  }

  get anyPending() {
    return this.#pending.size > 0
  }

  /**
   * Sends a commit until the signal is aborted. It returns a success, or a refusal that is final.
   * It rejects with UncertainError if the commit may have been applied, and otherwise as
   * Transport.request does. In each case, it frees the reservation when that is safe.
   *
   * @param {string[]} names
   * @param {Buffer} body
   * @param {Reservation} reservation
   * @param {AbortSignal} signal
   * @returns {Promise<Response>}
   */
  async send(names, body, reservation, signal) {
    const request = {
      method: "POST",
      path: "update/commit",
      query: { session: reservation.session.id, request: reservation.number },
      headers: { "Content-Type": "application/json" },
      body,
      limiter: "PUT",
      expect: (/** @type {Response} */ response) => response.status === 204,
    }

    /** @type {Response} */
    let response
    try {
      response = await this.#transport.request(request, signal)
    } catch (/** @type {any} */ error) {
      if (!error.ambiguous) {
        reservation.free()
        throw error
      }
      this.#leave(names, request, reservation)
      throw uncertain(names, signal.reason?.message ? signal.reason : error)
    }

    if (!decides(response) && response.ambiguous) {
      this.#leave(names, request, reservation)
      throw uncertain(names, refusal("commit", response))
    }

    reservation.free()
    // If the session has really ended, its renewal tells the holders why.
    if (response.type === "gone") reservation.session.retire()
    // The commit that fills the store is refused although it is applied, but cannot be applied later.
    else if (response.type !== "full") return response
    throw uncertain(names, refusal("commit", response))
  }

  /**
   * Waits until the commits that are pending under some locks have been decided. It rejects with
   * UnavailableError once the signal is aborted.
   *
   * @param {(name: string) => boolean} isRead
   * @param {AbortSignal} signal
   */
  async awaitDecisions(isRead, signal) {
    for (const [decision, names] of [...this.#pending]) {
      if (!names.some(isRead)) continue

      await untilAborted(signal, decision)
      if (this.#pending.has(decision)) {
        throw new UnavailableError(
          `an earlier update of ${names.join(", ")} may still be applied: read again later`,
        )
      }
    }
  }

  /**
   * @param {string[]} names
   * @param {object} request
   * @param {Reservation} reservation
   */
  #leave(names, request, reservation) {
    const decision = this.#repeat(request, reservation).then(() => {
      this.#pending.delete(decision)
      reservation.free()
    })
    this.#pending.set(decision, names)
  }

  /**
   * @param {object} request
   * @param {Reservation} reservation
   */
  async #repeat(request, reservation) {
    const { session } = reservation
    while (!this.#closed.aborted) {
      const scope = new Scope([this.#closed])
      const response = await this.#transport.request(request, scope.signal).catch(() => {})
      if (response && decides(response)) return scope.abort()

      // If the refusals go on, only the end of the session decides the commit.
      if (!session.alive()) return session.closed.then(() => scope.abort())
      session.retire()
      session.forget(reservation)
      await sleep(REFUSED_DELAY, scope.signal)
      scope.abort()
    }
  }
}

/** @param {Response} response */
function decides({ ok, status, type }) {
  return ok || status === 409 || status === 412 || type === "gone"
}

/**
 * @param {string[]} names
 * @param {Error} cause
 */
function uncertain(names, cause) {
  const message = `the update of ${names.join(", ")} may have been applied: read before you repeat it`
  return new UncertainError(`${message} (${cause.message})`, { cause })
}

module.exports = { Commits }
