// Certificates and keys, and the files that they come from.

"use strict"

const { X509Certificate } = require("#node").crypto
const { existsSync, readdirSync } = require("#node").fs
const { https } = require("#node")
const { resolve } = require("#node").path
const { createSecureContext } = require("#node").tls
const { TLSError } = require("./errors.js")
const { pathIn, readText } = require("./text.js")

const VARIABLES = {
  ca: "FENCELOCK_CLIENT_CACERT",
  cert: "FENCELOCK_CLIENT_CERT",
  key: "FENCELOCK_CLIENT_KEY",
}

// The common names of a member's certificates, as "fencelock cert create" makes them.
const MEMBER_NAME = "CN=fencelock member"
const PEER_NAME = "CN=fencelock peer"

function hasTLSVariables() {
  return ["FENCELOCK_TLS_DIR", ...Object.values(VARIABLES)].some((name) => process.env[name])
}

/**
 * Returns the paths of the files that the command line would use, if any, by option. loginUser is
 * the user whose name is sent to the members, if there is one. A login by JWT takes only the CA
 * from the directory.
 */
function findTLSFiles(loginUser, jwt) {
  if (!hasTLSVariables()) return undefined

  const paths = {}
  for (const [option, variable] of Object.entries(VARIABLES)) {
    if (process.env[variable]) paths[option] = resolve(pathIn(variable))
  }

  const directory = pathIn("FENCELOCK_TLS_DIR")
  if (!directory) return paths

  paths.ca ??= resolve(directory, "ca.pem")
  if (jwt) return paths

  const user = loginUser ?? process.env.FENCELOCK_CLIENT_USER
  const name = paths.cert || paths.key ? undefined : chooseCertificate(directory, user)
  if (user && !loginUser && name !== user) {
    // Otherwise a misspelled user name would select somebody else's certificate.
    throw new TLSError(
      `FENCELOCK_CLIENT_USER: no certificate of ${user} is taken from FENCELOCK_TLS_DIR: ` +
        "correct or unset the variable, or set FENCELOCK_CLIENT_PASSWORD",
    )
  }

  if (name) {
    paths.cert = resolve(directory, `${name}.pem`)
    paths.key = resolve(directory, `${name}.key`)
  }
  return paths
}

// Returns the name of the user's certificate, or else the only client's, or else root's. If the
// directory has no client certificate, it returns a member's, which identifies no user, or nothing.
// The Go client follows the same rule.
function chooseCertificate(directory, user) {
  const { members, clients } = listCertificates(directory)

  if (clients.includes(user)) return user
  if (clients.length === 0) return members[0]
  if (clients.length === 1) return clients[0]
  if (clients.includes("root")) return "root"
  throw new TLSError(
    `FENCELOCK_TLS_DIR has the certificates of ${clients.join(", ")}: ` +
      "choose one with FENCELOCK_CLIENT_USER",
  )
}

// Returns the names of the certificates for the client port that have a key beside them.
function listCertificates(directory) {
  const members = []
  const clients = []
  try {
    for (const file of readdirSync(directory).sort()) {
      const name = file.slice(0, -".pem".length)
      if (!file.endsWith(".pem") || !existsSync(resolve(directory, `${name}.key`))) continue

      const { subject, ca } = new X509Certificate(readText(resolve(directory, file)))
      const attributes = subject.split("\n")
      if (attributes.includes(MEMBER_NAME)) members.push(name)
      else if (!attributes.includes(PEER_NAME) && !ca) clients.push(name)
    }
  } catch (cause) {
    const message = `read the certificates in FENCELOCK_TLS_DIR, as PEM in UTF-8: ${cause.message}`
    throw new TLSError(message, { cause })
  }

  return { members, clients }
}

function readTLSFiles(paths) {
  const tls = {}
  for (const [option, path] of Object.entries(paths)) {
    try {
      tls[option] = readText(path)
    } catch (error) {
      const variable = VARIABLES[option]
      const wanted = process.env[variable]
        ? `${variable} must name a file`
        : `FENCELOCK_TLS_DIR: ${path} must be a file`
      throw new TLSError(`${wanted} that can be read, in UTF-8 (${error.code})`)
    }
  }
  return tls
}

/** Parses keys and certificates. That is slow, so connections share the result. */
function newTLSContext(tls) {
  if (Boolean(tls.cert) !== Boolean(tls.key)) {
    throw new TLSError("a client certificate and its key go together: give both")
  }
  try {
    return createSecureContext(tls)
  } catch (cause) {
    throw new TLSError(`a key or certificate is unusable: ${cause.message}`, { cause })
  }
}

/** An agent that reads its files again for each connection, so that they can be renewed. */
class RenewingAgent extends https.Agent {
  #tls // the contents of the last files that were usable
  #context // made from #tls
  #paths

  constructor(options, tls, paths) {
    // A resumed session would go on with the old certificate.
    super({ ...options, maxCachedSessions: 0 })
    this.#tls = tls
    this.#paths = paths
  }

  createConnection(options, ...rest) {
    try {
      this.#reload()
    } catch {
      // The files are being replaced, one after the other. The last good ones serve meanwhile.
    }

    this.#context ??= newTLSContext(this.#tls)
    return super.createConnection({ ...options, secureContext: this.#context }, ...rest)
  }

  #reload() {
    const tls = readTLSFiles(this.#paths)
    const files = Object.entries(tls)
    if (files.some(([, content]) => content.length === 0)) return
    if (files.every(([option, content]) => content === this.#tls[option])) return

    this.#context = newTLSContext(tls)
    this.#tls = tls
  }
}

module.exports = { RenewingAgent, findTLSFiles, hasTLSVariables, newTLSContext, readTLSFiles }
