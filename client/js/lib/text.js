// Text files, however they were named and saved.

"use strict"

const { readFileSync } = require("#node").fs
const { homedir } = require("#node").os
const { sep } = require("#node").path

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
 * Reads ASCII text, such as PEM or a JWT, that may be in UTF-16 or have a BOM. Those add only zeros
 * and the bytes of the mark, and such text has neither.
 *
 * @param {string} path
 * @returns {string}
 */
function readASCII(path) {
  return readFileSync(path, "latin1").replace(/[\0\xef\xbb\xbf\xfe\xff]/g, "")
}

module.exports = { pathIn, readASCII }
