// Checks and copies what a caller wants to write, before anything is sent.

"use strict"

const { isMap, isUint8Array } = require("#node").util.types
const { FencelockError } = require("./errors.js")

const MAX_KEY = 1024 // bytes

// The limits of one write.
const MAX_LOCKS = 25
const MAX_CHANGES = 100
const MAX_VALUES = 1 << 20 // bytes, in all its values together
const MAX_RESULT = 4096 // bytes, of a request with an ID

function checkKey(key) {
  if (typeof key !== "string" || key === "") throw new TypeError("a key must be a non-empty string")
  // UTF-8 has no lone surrogates, so different keys would name the same record.
  if (Buffer.byteLength(key) > MAX_KEY || /\p{Cs}/u.test(key)) {
    throw new TypeError(`a key must have at most ${MAX_KEY} bytes, and no lone surrogate`)
  }
}

function checkPrefix(prefix) {
  if (typeof prefix !== "string" || /\p{Cs}/u.test(prefix)) {
    throw new TypeError('a prefix must be a string without a lone surrogate, or "" for all records')
  }
}

/** Returns a copy of what the function of updateOnce has returned, as a Buffer. */
function parseResult(returned) {
  if (returned === undefined) return Buffer.alloc(0)

  const result = encode("the function's result", returned)
  if (result.length > MAX_RESULT) {
    throw new RangeError(`a result may have at most ${MAX_RESULT} bytes, not ${result.length}`)
  }
  return result
}

/** Returns a copy of a value as a Buffer. */
function encode(key, value) {
  if (typeof value !== "string" && !isUint8Array(value)) {
    throw new TypeError(`the value of ${key} must be a string or a Uint8Array`)
  }
  return Buffer.from(value)
}

/**
 * Returns the entries of a plain object or a Map. Other objects, such as a Promise, are refused,
 * because they would look empty.
 */
function entriesOf(changes, what) {
  if (isMap(changes)) return [...changes]

  // This goes by names, because under Jest the caller's Object is not ours.
  if ({}.toString.call(changes) === "[object Object]") {
    const isPlain = !changes.constructor || changes.constructor.name === "Object"
    if (isPlain || Object.hasOwn(changes, "constructor")) return Object.entries(changes)
  }
  throw new TypeError(`${what} must be a plain object or a Map`)
}

/** Returns a Map from each claim of a set to the changes that the caller has listed for its name. */
function changesByClaim(claims, byName) {
  const given = new Map(claims.map((claim) => [claim, {}]))
  for (const [name, records] of entriesOf(byName, "the changes")) {
    const claim = claims.find((each) => each.name === name)
    if (!claim) {
      throw new TypeError(`${name} is not the name of a lock in this set: pass it to lockAll`)
    }
    given.set(claim, records)
  }
  return given
}

/** Returns a Map from each claim to a Map from keys to Buffers, or to null for a deletion. */
function parseChanges(given) {
  if (given.size > MAX_LOCKS) {
    throw new RangeError(
      `a commit covers all locks of its set, and at most ${MAX_LOCKS}, not ${given.size}: ` +
        "take fewer locks at a time",
    )
  }

  const changes = new Map()
  for (const [claim, records] of given) {
    const copy = new Map()
    for (const [key, value] of entriesOf(records, `the changes of ${claim.name}`)) {
      checkKey(key)
      copy.set(key, value === null ? null : encode(key, value))
    }
    changes.set(claim, copy)
  }

  checkSizes(changes)
  return changes
}

/** Checks the limits of one write. changes has a Map for each lock, as from parseChanges. */
function checkSizes(changes) {
  const values = [...changes.values()].flatMap((records) => [...records.values()])
  if (values.length > MAX_CHANGES) {
    throw new RangeError(`a commit may change at most ${MAX_CHANGES} records, not ${values.length}`)
  }
  if (values.reduce((sum, value) => sum + (value?.length ?? 0), 0) > MAX_VALUES) {
    // The member may hang up on such a request, which would look like a lost answer.
    throw new FencelockError("the values of one write must not add up to more than 1 MiB")
  }
}

/** Returns the changes of one lock as the HTTP API takes them. */
function formatChanges(records) {
  return [...records].map(([key, value]) =>
    value ? { key, value: value.toString("base64") } : { key, delete: true },
  )
}

module.exports = {
  MAX_LOCKS,
  changesByClaim,
  checkKey,
  checkPrefix,
  checkSizes,
  encode,
  formatChanges,
  parseChanges,
  parseResult,
}
