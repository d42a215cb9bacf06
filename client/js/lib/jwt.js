// The login with a JWT that the platform keeps in a file. Its state is a plain object, so that the
// renewal worker can get a copy. If the file holds no JWT, the client uses the one that it read
// last. A member may not have the key for a new JWT yet, so the last accepted one stays in use
// until the new one works.

"use strict"

const { resolve } = require("#node").path
const { readText } = require("./text.js")
const { monotonicNow, sleep } = require("./time.js")

const JWT = /^[\w-]+\.[\w-]+\.[\w-]*$/
const REPLACEMENT_TIME = 1000 // how long a file that is being replaced may lack a JWT
const TRIAL_INTERVAL = 10_000 // between attempts with a JWT that has not worked yet

function openJWTFile(path) {
  if (typeof path !== "string") throw new TypeError("jwtFile must be a path, as a string")

  const file = { path: resolve(path) }
  const problem = read(file)
  if (!problem) return { ...file, accepted: file.header, nextTrial: 0 }
  throw new TypeError(
    `jwtFile or FENCELOCK_CLIENT_JWT_FILE must name a file with a JWT, in UTF-8 (${problem})`,
  )
}

/** Returns the Authorization header for an attempt. */
function bearer(file) {
  read(file)
  if (file.accepted && file.accepted !== file.header) {
    if (monotonicNow() < file.nextTrial) return file.accepted
    file.nextTrial = monotonicNow() + TRIAL_INTERVAL
  }
  return file.header
}

/** Notes that a request with this header has succeeded. */
function accept(file, header) {
  if (header !== file.accepted) Object.assign(file, { accepted: header, nextTrial: 0 })
}

/** Reports whether a JWT other than the refused one is available. */
async function hasReplaced(file, refused, signal) {
  if (file.accepted && file.accepted !== refused) return true

  file.accepted = undefined
  if (read(file) && file.header === refused) await sleep(REPLACEMENT_TIME, signal)
  read(file)
  return file.header !== refused
}

// Reads the file, and returns what is wrong with it, if anything. The text omits the path, in case
// the user has passed the JWT itself as the path. The read is synchronous because it takes
// microseconds, and a renewal must not queue in the program's thread pool.
function read(file) {
  let content
  try {
    content = readText(file.path).trim()
  } catch (error) {
    return error.code ?? "it cannot be read"
  }

  if (!JWT.test(content)) return "it is empty, or has something else"
  file.header = `Bearer ${content}`
}

module.exports = { accept, bearer, hasReplaced, openJWTFile }
