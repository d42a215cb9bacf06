// The text files that the settings name.

"use strict"

const { readFileSync } = require("#node").fs
const { homedir } = require("#node").os
const { sep } = require("#node").path
const { TextDecoder } = require("#node").util

/**
 * Returns the path in a variable, in which a leading ~ is the home directory. No shell expands it
 * in the variables of a service, a crontab or a file.
 *
 * @param {string} variable
 * @returns {string | undefined}
 */
function pathIn(variable) {
  const path = process.env[variable]
  const inHome = path === "~" || path?.startsWith("~/") || path?.startsWith(`~${sep}`)
  return path && inHome ? homedir() + path.slice(1) : path
}

/**
 * Reads a file in UTF-8, with or without a byte order mark. It throws at a NUL byte, which any ASCII
 * text has in UTF-16. Other invalid bytes are replaced, since they may be in a comment.
 *
 * @param {string} path
 * @returns {string}
 */
function readText(path) {
  const bytes = readFileSync(path)
  if (bytes.includes(0)) {
    const code = "ERR_ENCODING_INVALID_ENCODED_DATA"
    throw Object.assign(new TypeError(`${path} has NUL bytes, as UTF-16 does`), { code })
  }
  return new TextDecoder().decode(bytes)
}

module.exports = { pathIn, readText }
