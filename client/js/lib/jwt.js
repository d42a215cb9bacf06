// The login with a JWT that the platform keeps in a file. Its state is a plain { path, header }, so
// that the keeper's thread can get a copy. While the file has no JWT, the last one serves.

import { readFileSync } from "node:fs"
import { resolve } from "node:path"
import { sleep } from "./time.js"

const JWT = /^[\w-]+\.[\w-]+\.[\w-]*$/
const REPLACEMENT_TIME = 1000 // for which a file that is being replaced may lack a JWT

export function openJWTFile(path) {
  if (typeof path !== "string") throw new TypeError("jwtFile must be a path, as a string")
  const file = { path: resolve(path) }
  const problem = read(file)
  if (!problem) return file
  throw new TypeError(
    `jwtFile or FENCELOCK_CLIENT_JWT_FILE must name a file with a JWT (${problem})`,
  )
}

/** Returns the Authorization header for an attempt. */
export function bearer(file) {
  read(file)
  return file.header
}

/** Reports whether there is another JWT than the one in a refused header. */
export async function hasReplaced(file, refused, signal) {
  if (read(file) && file.header === refused) await sleep(REPLACEMENT_TIME, signal)
  return bearer(file) !== refused
}

// Returns what is wrong, if anything, without the path: that may be a JWT. The read is synchronous
// because it takes microseconds, and a renewal must not queue in the program's thread pool.
function read(file) {
  let content
  try {
    content = readFileSync(file.path, "latin1").trim()
  } catch (error) {
    return error.code ?? "it cannot be read"
  }
  if (!JWT.test(content)) return "it is empty, or has something else"
  file.header = `Bearer ${content}`
}
