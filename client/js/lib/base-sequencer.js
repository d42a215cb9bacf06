// A sequencer as a plain value, which is all that a transaction needs. The public Sequencer can also
// start a transaction, so it is defined a layer above.

"use strict"

const { FenceError } = require("./errors.js")
const { checkName } = require("./names.js")

const MAX_TOKEN = 2n ** 63n - 1n

class BaseSequencer {
  constructor(name, token) {
    checkName(name)
    if (typeof token === "number" || !isToken(String(token))) {
      throw new RangeError(`a token is a string or a bigint from 1 to ${MAX_TOKEN}`)
    }

    this.name = name
    this.token = String(token)
    Object.freeze(this)
  }

  static parse(text, { name } = {}) {
    if (typeof name !== "string") throw new TypeError("say whose sequencer this must be: { name }")
    checkName(name)

    const [, encoded, token] = /^([^#]+)#(\d+)$/.exec(text) ?? []
    if (!isToken(token) || decode(encoded) !== name) {
      throw new FenceError(
        `got no sequencer of the exclusive lock ${name}: send the Fencing-Token header of ` +
          "that lock. Shared locks and permits have none",
      )
    }
    return new BaseSequencer(name, token)
  }

  toString() {
    return `${this.name.replace(/[^!-~]|%/gu, encodeURIComponent)}#${this.token}`
  }
}

function isToken(text) {
  return /^[1-9]\d{0,18}$/.test(text) && BigInt(text) <= MAX_TOKEN
}

function decode(text) {
  try {
    return decodeURIComponent(text)
  } catch {
    return undefined
  }
}

module.exports = { BaseSequencer }
