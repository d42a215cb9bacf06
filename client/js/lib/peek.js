// Reads records without their locks, and without a session.

"use strict"

const { checkKey, checkPrefix } = require("./changes.js")
const { UnavailableError } = require("./errors.js")
const { checkName } = require("./names.js")
const { Scope, keepAlive } = require("./time.js")
const { pathOf, refusal } = require("./transport.js")

const PEEK_TIMEOUT = 15_000 // for a record or a page

/**
 * @typedef {import("./update.js").Client} Client
 * @typedef {import("./commits.js").Response} Response
 */

/**
 * @param {Client} client
 * @param {string} name
 * @param {string} key
 * @returns {Promise<Buffer | undefined>}
 */
async function peekRecord(client, name, key) {
  checkName(name)
  checkKey(key)
  const request = {
    method: "GET",
    path: pathOf("peek", name),
    query: { key },
    expect: (/** @type {Response} */ { headers }) =>
      headers["content-type"] === "application/octet-stream",
  }

  const response = await keepAlive(send(client, request, (lock) => lock === name))
  if (response.ok) return response.body
  if (response.type === "not-found") return undefined
  throw refusal(`peek at ${name}`, response)
}

/**
 * @param {Client} client
 * @param {string} prefix
 */
async function* peekRecords(client, prefix) {
  checkPrefix(prefix)
  const expect = (/** @type {Response} */ { json }) => Array.isArray(json?.records)

  let after
  do {
    const request = { method: "GET", path: "peek", query: { prefix, after }, expect }
    /** @type {Response} */
    const response = await keepAlive(send(client, request, (lock) => lock.startsWith(prefix)))
    if (!response.ok) throw refusal(`peek under ${JSON.stringify(prefix)}`, response)

    for (const { lock, key, value = "" } of response.json.records) {
      yield { lock, key, value: Buffer.from(value, "base64") }
    }
    after = response.json.next
  } while (after)
}

/**
 * @param {Client} client
 * @param {object} request
 * @param {(name: string) => boolean} isRead
 */
async function send({ transport, commits, closed }, request, isRead) {
  const scope = new Scope([closed], PEEK_TIMEOUT)
  try {
    await transport.requireOneCluster()
    await commits.awaitDecisions(isRead, scope.signal)
    return await transport.request(request, scope.signal)
  } catch (error) {
    throw error instanceof UnavailableError && closed.aborted ? closed.reason : error
  } finally {
    scope.abort()
  }
}

module.exports = { peekRecord, peekRecords }
