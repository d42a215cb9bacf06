// One HTTP exchange with one member.
//
// This does not use fetch, whose connections the whole program shares and may limit, and which
// chooses among a host's addresses by itself.

"use strict"

const { http, https } = require("#node")
const { accept, bearer, hasReplaced } = require("./jwt.js")
const { Timer } = require("./time.js")
const { RenewingAgent, newTLSContext } = require("./tls.js")

/** Returns an endpoint's host name or address, the latter without brackets. */
function hostOf(endpoint) {
  return new URL(endpoint).hostname.replace(/^\[|\]$/g, "")
}

/** A member's answer. problem is set if it is one of fencelock's problem documents. */
class Response {
  constructor(message, body) {
    this.status = message.statusCode
    this.headers = message.headers
    this.body = body
    this.ok = this.status >= 200 && this.status < 300

    const type = message.headers["content-type"] ?? ""
    this.json = type.includes("json") ? parseJSON(body) : undefined
    const timeout = [408, 499].includes(this.status) // a proxy may have sent the request on
    this.problem = type.includes("problem+json") && !timeout ? this.json : undefined
    this.type = String(this.problem?.type).split("#")[1]
    this.detail = this.problem?.detail ?? `status ${this.status}`
  }
}

function parseJSON(body) {
  try {
    return JSON.parse(body)
  } catch {
    return undefined
  }
}

class Connections {
  #agents
  #namespace
  #authorization
  #jwt

  constructor({ namespace, authorization, jwt, tls, tlsFiles }) {
    const options = { keepAlive: true }
    this.#agents = {
      http: new http.Agent(options),
      https: tlsFiles
        ? new RenewingAgent(options, tls, tlsFiles)
        : new https.Agent({ ...tls, ...options, secureContext: tls && newTLSContext(tls) }),
    }

    this.#namespace = namespace && { "Fencelock-Namespace": encodeURIComponent(namespace) }
    this.#authorization = authorization
    this.#jwt = jwt
  }

  /**
   * Sends a request, and rejects if there is no complete answer before the timeout or signal. It
   * starts over if its JWT is refused and the file has a new one, as can happen in a long poll.
   */
  async send(member, request, timeout, signal) {
    for (;;) {
      const login = this.#jwt ? bearer(this.#jwt) : this.#authorization
      const headers = {
        ...(login && { Authorization: login }),
        ...this.#namespace,
        ...request.headers,
      }
      const response = await this.#exchange(member, { ...request, headers }, timeout, signal)

      if (response.ok && this.#jwt) accept(this.#jwt, login)
      if (response.status !== 401 || !this.#jwt) return response
      if (!(await hasReplaced(this.#jwt, login, signal))) return response
    }
  }

  #exchange({ endpoint, address }, { method, path, query = {}, headers, body }, timeout, signal) {
    const url = new URL(endpoint)
    const parameters = Object.entries(query).filter(([, value]) => value !== undefined)
    const search = parameters.length > 0 ? `?${new URLSearchParams(parameters)}` : ""
    const host = hostOf(endpoint)
    const secure = url.protocol === "https:"

    return new Promise((resolve, reject) => {
      signal.throwIfAborted()
      const request = (secure ? https : http).request({
        host: address,
        servername: host === address ? undefined : host, // the name that TLS verifies
        port: url.port,
        method,
        path: `${url.pathname.replace(/\/$/, "")}/v1/${path}${search}`,
        headers: { Host: url.host, ...headers },
        agent: secure ? this.#agents.https : this.#agents.http,
      })

      const settle = (how, result) => {
        timer.stop()
        signal.removeEventListener("abort", abort)
        how(result)
      }
      const fail = (error) => settle(reject, error)
      const abort = () => {
        fail(new Error("no answer in time"))
        request.destroy()
      }
      const timer = new Timer(timeout, abort)
      signal.addEventListener("abort", abort)

      request.on("error", fail)
      request.on("socket", (socket) => socket.unref())
      request.on("response", (message) => {
        const chunks = []
        message.on("error", fail)
        message.on("data", (chunk) => chunks.push(chunk))
        message.on("end", () => settle(resolve, new Response(message, Buffer.concat(chunks))))
      })
      request.end(body)
    })
  }

  /** Reports whether a request to the member would have to open a TLS connection. */
  needsHandshake({ endpoint, address }) {
    if (!endpoint.startsWith("https:")) return false

    const port = Number(new URL(endpoint).port || 443)
    const idle = Object.values(this.#agents.https.freeSockets ?? {}).flat()
    return !idle.some((socket) => socket.remoteAddress === address && socket.remotePort === port)
  }

  /** Closes the sockets that no request uses. */
  closeIdle() {
    for (const agent of Object.values(this.#agents)) {
      for (const socket of Object.values(agent.freeSockets).flat()) socket.destroy()
    }
  }

  /** Closes all sockets. */
  close() {
    this.#agents.http.destroy()
    this.#agents.https.destroy()
  }
}

module.exports = { Connections, Response, hostOf }
