// The members that the endpoints lead to: one for each address of each host.
//
// A member is a plain object, so that it can be sent to another thread. It has an endpoint, and an
// address, a clusterId and a namespaceProblem (null for none) once those are known. Until a host
// name has been looked up, one member without an address stands for it.
//
// Lookups run in libuv's thread pool, behind the program's own work with files, crypto and zlib. So
// requests wait only for the first lookup. During later ones, they use the last known addresses.

"use strict"

const { dns } = require("#node")
const { isIP } = require("#node").net
const { hostOf } = require("./http.js")

/** Returns how messages refer to a member. */
function nameOf({ endpoint, address }) {
  return !address || address === hostOf(endpoint) ? endpoint : `${endpoint} at ${address}`
}

class Members {
  /** The members, in the order in which they are tried. */
  list
  #lookups = new Map() // by endpoint, while they are under way
  #onChange

  /** known is the list of another thread, if any. onChange is called when addresses come or go. */
  constructor(endpoints, known, onChange) {
    const unresolved = (endpoint) => {
      const host = hostOf(endpoint)
      return { endpoint, address: isIP(host) ? host : undefined }
    }
    this.list = known ?? endpoints.map(unresolved)
    this.#onChange = onChange
  }

  of(endpoint) {
    return this.list.filter((member) => member.endpoint === endpoint)
  }

  /** Moves a member to the front, and the previous first to the end. Reports whether it moved. */
  prefer(member) {
    if (this.list.indexOf(member) <= 0) return false
    const [previous, ...others] = this.list.filter((other) => other !== member)
    this.list = [member, ...others, previous]
    return true
  }

  /** Looks up the endpoint's host, or joins a lookup under way. Resolves to the error, if any. */
  async refresh(endpoint) {
    const host = hostOf(endpoint)
    if (isIP(host)) return undefined

    if (!this.#lookups.has(endpoint)) {
      const lookup = dns.promises
        .lookup(host, { all: true })
        .finally(() => this.#lookups.delete(endpoint))
        .then((found) => this.#update(endpoint, found))
        .catch((error) => error)
      this.#lookups.set(endpoint, lookup)
    }
    return this.#lookups.get(endpoint)
  }

  #update(endpoint, found) {
    found.sort((a, b) => a.family - b.family) // members listen on IPv4 by default

    const added = new Set(found.map(({ address }) => address))
    const removed = new Set()
    for (const member of this.of(endpoint)) {
      member.address ??= found[0].address
      if (!added.delete(member.address)) removed.add(member)
    }
    if (added.size === 0 && removed.size === 0) return

    this.list = this.list.filter((member) => !removed.has(member))
    for (const address of added) this.list.push({ endpoint, address })
    this.#onChange()
  }
}

module.exports = { Members, nameOf }
