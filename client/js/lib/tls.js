// Certificates and keys, and the files that they come from.

import { readFileSync } from "node:fs"
import https from "node:https"
import { resolve } from "node:path"
import { createSecureContext } from "node:tls"
import { TLSError } from "./errors.js"

const VARIABLES = {
  ca: "FENCELOCK_CLIENT_CACERT",
  cert: "FENCELOCK_CLIENT_CERT",
  key: "FENCELOCK_CLIENT_KEY",
}

/** Returns the paths of the files that the command line would use, if any, by option. */
export function findTLSFiles() {
  const paths = Object.entries(VARIABLES)
    .filter(([, variable]) => process.env[variable])
    .map(([option, variable]) => [option, resolve(process.env[variable])])
  return paths.length > 0 ? Object.fromEntries(paths) : undefined
}

export function readTLSFiles(paths) {
  const tls = {}
  for (const [option, path] of Object.entries(paths)) {
    try {
      tls[option] = readFileSync(path)
    } catch (error) {
      throw new TLSError(`${VARIABLES[option]} must name a file that can be read (${error.code})`)
    }
  }
  return tls
}

export function checkTLS(tls) {
  if (Boolean(tls.cert) !== Boolean(tls.key)) {
    throw new TLSError("a client certificate and its key go together: give both")
  }
  try {
    createSecureContext(tls)
  } catch (cause) {
    throw new TLSError(`a key or certificate is unusable: ${cause.message}`, { cause })
  }
}

/** An agent that reads its files again for each connection, so that they can be renewed. */
export class RenewingAgent extends https.Agent {
  #tls
  #paths

  constructor(options, tls, paths) {
    // A resumed session would go on with the old certificate.
    super({ ...options, maxCachedSessions: 0 })
    this.#tls = tls
    this.#paths = paths
  }

  createConnection(options, ...rest) {
    try {
      const tls = readTLSFiles(this.#paths)
      checkTLS(tls)
      if (Object.values(tls).every((file) => file.length > 0)) this.#tls = tls
    } catch {
      // The files are being replaced, one after the other. The last good ones serve meanwhile.
    }
    return super.createConnection({ ...options, ...this.#tls }, ...rest)
  }
}
