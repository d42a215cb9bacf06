// The warning of misspelled environment variables. The patterns are copies of those in the Go
// package internal/envvars, which explains them.

"use strict"

const KNOWN = new RegExp(
  "^FENCELOCK_(" +
    "CLIENT_(ENDPOINTS|NAMESPACE|REQUEST_TIMEOUT|TTL|OWNER)|" +
    "CLIENT_(USER|PASSWORD|JWT_FILE|CACERT|CERT|KEY)|" +
    "HTTP|TLS_DIR|CONFIG|OUTPUT|NEW_PASSWORD|SQL_SCHEMA|" +
    "LOCK|TOKEN|SEQUENCERS?|SESSIONS|TICK|" +
    "ENDPOINTS(_[0-9]+_?)?|TTL|OWNER|USERNAME|PASSWORD|JWT_?FILE|SSL_BUNDLE|" +
    "SQL_(ENABLED|TRANSACTION_?MANAGER|DATA_?SOURCE)|" +
    "BIN|IMAGE|VERSION|TEST_.+" +
    ")$",
)
const SERVICE = new RegExp(
  "^[^=]+_(" +
    "SERVICE_HOST=|SERVICE_PORT(_[^=]+)?=|" +
    "PORT=(tcp|udp|sctp)://|PORT_[0-9]+_(TCP|UDP|SCTP)(_[^=]+)?=" +
    ")",
)

/** @type {Set<string>} */
const reported = new Set()

/**
 * Warns of each unknown variable, once, and without its value.
 *
 * @param {(message: string) => void} warn
 */
function warnOfUnknownVariables(warn) {
  for (const name of Object.keys(process.env).sort()) {
    if (!name.startsWith("FENCELOCK_") || name.startsWith("FENCELOCK_SERVER_")) continue

    const value = process.env[name]
    const known = KNOWN.test(name) || SERVICE.test(`${name}=${value}`)
    if (value && !known && !reported.has(name)) {
      reported.add(name)
      warn(`unknown variable ${name} is ignored; check its spelling`)
    }
  }
}

module.exports = { warnOfUnknownVariables }
