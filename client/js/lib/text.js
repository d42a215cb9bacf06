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
 * Reads a file in UTF-8, with or without a byte order mark, and throws if it is in another encoding.
 *
 * @param {string} path
 * @returns {string}
 */
function readText(path) {
  return new TextDecoder("utf-8", { fatal: true }).decode(readFileSync(path))
}

module.exports = { pathIn, readText }
