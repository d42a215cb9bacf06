// The client in virtual time, for tests that follow its timers through many rounds. Real members
// cannot share that clock, so scripted ones answer in their place.
//
// Importing this module replaces the timers, the clocks and the network of the whole process. So a
// file that uses it can have no tests with real members, and its tests run one at a time.

import assert from "node:assert/strict"
import dns from "node:dns"
import { EventEmitter } from "node:events"
import http from "node:http"
import net from "node:net"
import os from "node:os"
import { it as test } from "node:test"
import { setImmediate as nextTurn } from "node:timers/promises"
import threads from "node:worker_threads"
import { Client } from "fencelock"
import { startRenewalWorker } from "../node_modules/fencelock/lib/worker.js"

export const [A, B, C] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
export const HANG = { delay: Infinity }

const MAX_TIME = 3600 // virtual seconds for each test
const TURNS = 4 // of the event loop before time moves on, for messages to and from the renewal worker

const timers = new Set()
let clock = 0 // milliseconds
let round = 1 // how long a round of the event loop takes; timers fire only between two of them

function startTimer(callback, delay) {
  const timer = { callback, due: clock + Math.max(Math.ceil(delay), 1) }
  timers.add(timer)
  return timer
}

function fireNextTimer() {
  assert(timers.size > 0, "got a wait that no timer can end, want the test to go on")
  const timer = [...timers].reduce((a, b) => (b.due < a.due ? b : a))
  clock = Math.max(clock, Math.ceil(timer.due / round) * round)
  timers.delete(timer)
  timer.callback()
}

globalThis.setTimeout = startTimer
globalThis.clearTimeout = (timer) => timers.delete(timer)
net.Socket = class {
  #timer
  setTimeout(delay, callback) {
    clearTimeout(this.#timer)
    if (delay > 0) this.#timer = setTimeout(callback, delay)
  }
}
process.uptime = () => clock / 1000
os.uptime = () => clock / 1000
Math.random = () => 0.5

// Without a thread of its own, the renewal worker runs on this one, and so shares the clock.
threads.Worker = undefined
await startRenewalWorker(() => {})

/** Waits for some virtual seconds. */
export function pass(seconds) {
  return new Promise((resolve) => setTimeout(resolve, seconds * 1000))
}

/** Declares a test that runs body(sim, t) in virtual time, and must leave no timer behind. */
export function it(title, body) {
  test(title, async (t) => {
    const sim = new Simulation()
    timers.clear()
    http.request = (options) => sim.request(options)
    dns.promises.lookup = async () => sim.addresses.map((address) => ({ address, family: 4 }))

    let ended = false
    const running = body(sim, t).finally(() => sim.close())
    running.catch(() => {}).then(() => (ended = true))
    for (;;) {
      for (let i = 0; i < TURNS; i++) await nextTurn()
      if (ended) break
      fireNextTimer()
      assert(sim.now() < MAX_TIME, `got no end after ${MAX_TIME} s, want the test to finish`)
    }

    await running
    const left = [...timers].map(({ callback }) => String(callback))
    assert.deepEqual(left, [], `got the timers [${left}] after the end, want none`)
  })
}

class Simulation {
  busy = new Set() // the names of the locks that somebody else holds
  held = new Set() // the client's sequencers; delete one to break its lock
  listsClaims = true
  revision = 1 // of every fence
  foreign = new Set() // the hosts that belong to another cluster
  addresses = [A] // of every host name
  refusedJWT
  handshakeTime = 0 // seconds for which each new connection waits for its member
  exchanges = [] // for each request: { line, query, headers, host, time, open, abandoned }
  warnings = []

  #began = clock
  #rules = []
  #clients = []
  #sockets = []

  /** Returns the seconds since the test began, rounded to tenths. */
  now() {
    return Math.round((clock - this.#began) / 100) / 10
  }

  /** Returns a client that renews every 10 s, and relies on a renewal for 27 s. */
  client(...hosts) {
    const endpoints = (hosts.length > 0 ? hosts : [A]).map((host) => `http://${host}:2382`)
    const logger = { warn: (message) => this.warnings.push(message) }
    this.#clients.push(new Client({ endpoints, logger, ttl: "30s" }))
    return this.#clients.at(-1)
  }

  async close() {
    for (const client of this.#clients) await client.close()
    await pass(5.1) // slower attempts have 5 s to finish, and the probe ends sooner
  }

  /**
   * Applies a fault to the requests that begin with prefix, such as "PUT sessions", until step has
   * ended. A fault may have a host, a delay in seconds, and the status and problem of a refusal.
   */
  async during(prefix, fault, step) {
    this.#rules.unshift({ prefix, ...fault })
    try {
      return await step()
    } finally {
      this.#rules.shift()
    }
  }

  /** Makes each round of the event loop take some seconds, until step has ended. */
  async lagging(seconds, step) {
    round = seconds * 1000
    await pass(0)
    try {
      return await step()
    } finally {
      round = 1
    }
  }

  /** Silently drops all open connections, as a firewall does. New ones work. */
  dropConnections() {
    for (const socket of this.#sockets) socket.dropped = true
  }

  timerCount() {
    return timers.size
  }

  seen(prefix = "") {
    return this.exchanges.filter(({ line }) => line.startsWith(prefix))
  }

  times(prefix) {
    return this.seen(prefix).map(({ time }) => time)
  }

  /** Returns the requests that are neither answered nor abandoned. */
  open(prefix) {
    return this.seen(prefix).filter(({ open }) => open)
  }

  /** Stands in for http.request. */
  request(options) {
    const request = new EventEmitter()
    return Object.assign(request, { end: (sent) => this.#send(request, options, sent) })
  }

  #send(request, { agent, host, method, path, headers }, sent) {
    const socket = this.#connect(agent, host)
    const [resource, search] = path.slice("/v1/".length).split("?")
    const line = `${method} ${resource}`
    const query = Object.fromEntries(new URLSearchParams(search))
    const exchange = { line, query, headers, host, time: this.now(), open: true }
    if (sent?.length) exchange.body = JSON.parse(sent)
    this.exchanges.push(exchange)

    const matches = (rule) => line.startsWith(rule.prefix) && (rule.host ?? host) === host
    const fault = socket.dropped ? { ...HANG, status: 503 } : this.#rules.find(matches)
    const { delay = 0, status, problem } = fault ?? {}
    const [statusCode, body] = status ? [status, { type: `#${problem}` }] : this.#apply(exchange)
    const wait = statusCode === 423 ? Number(query.wait) : 0

    const response = Object.assign(new EventEmitter(), { statusCode })
    response.headers =
      statusCode < 400
        ? { "content-type": "application/json", "fence-revision": String(this.revision) }
        : { "content-type": "application/problem+json" }

    const deliver = () => {
      socket.established = true
      exchange.open = false
      agent.freeSockets[host].push(socket)
      request.emit("response", response)
      response.emit("data", Buffer.from(JSON.stringify(body)))
      response.emit("end")
    }
    const handshake = socket.established ? 0 : this.handshakeTime
    const timer = setTimeout(deliver, (handshake + delay + wait) * 1000)
    request.destroy = () => {
      exchange.abandoned = true
      exchange.open = false
      clearTimeout(timer)
    }
  }

  // Takes the idle socket that was used last, as an agent does, or opens a new one.
  #connect(agent, host) {
    const idle = (agent.freeSockets[host] ?? []).filter(({ destroyed }) => !destroyed)
    agent.freeSockets[host] = idle
    if (idle.length > 0) return idle.pop()

    const socket = { destroy: () => (socket.destroyed = true) }
    this.#sockets.push(socket)
    return socket
  }

  // Returns the status and the body of a healthy member's answer.
  #apply({ line, query, headers, host, body }) {
    const [operation, name] = line.split("/")
    if (headers.Authorization === `Bearer ${this.refusedJWT}`) return [401, { type: "#login" }]

    switch (operation) {
      case "GET cluster":
        return [200, { id: this.foreign.has(host) ? "other" : "ours" }]
      case "POST sessions":
        return [200, { session: `s${clock}`, ttl: 30, cluster: "ours" }]
      case "PUT sessions":
        return [200, { session: name, claims: this.listsClaims ? [...this.held] : undefined }]
      case "POST locks":
        if (this.busy.has(name)) return [423, { type: "#locked" }]
        this.held.add(`${name}#${query.request}`)
        return [200, { sequencer: `${name}#${query.request}` }]
      case "GET verify":
        return this.held.has(headers["Fencing-Token"]) ? [204, {}] : [409, { type: "#not-held" }]
      case "POST break":
        return [200, { token: query.token }]
      case "POST runs":
        return [200, { outcome: "running" }]
      case "POST update":
        return name === "read" ? [200, { snapshot: String(this.revision) }] : [204, {}]
      case "POST commit":
        if (body.locks[0].fence_revision !== String(this.revision)) return [412, { type: "#moved" }]
        this.revision++
    }
    return [204, {}]
  }
}
