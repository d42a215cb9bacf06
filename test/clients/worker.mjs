// The worker of the JavaScript client. worker_test.go describes its commands.

import { once } from "node:events"
import { createInterface } from "node:readline"
import * as fencelock from "../../client/js/fencelock.js"

const [endpoints, ttl] = process.argv.slice(2)
const client = new fencelock.Client({ endpoints, ttl: Number(ttl) })

const outcomes = [
  [fencelock.UncertainError, "uncertain"],
  [fencelock.LostError, "lost"],
  [fencelock.LockedError, "locked"],
  [fencelock.UnavailableError, "unavailable"],
]

let held // the last lock
let leave // ends its block
let result // of its block

const commands = {
  lock: (name, timeout) =>
    new Promise((entered, failed) => {
      const block = (lock) => {
        held = lock
        entered(lock.sequencer)
        return new Promise((resolve) => (leave = resolve))
      }
      result = client.lock(name, block, { timeout: Number(timeout) })
      result.catch(failed)
    }),
  unlock: () => {
    leave()
    return result
  },
  get: async (key) => (await held.get(key))?.toString(),
  put: (key, value) => held.put(key, value),
  check: () => held.check(),
  "await-end": async () => {
    if (!held.signal.aborted) await once(held.signal, "abort")
  },
}

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...args] = line.split(" ")
  try {
    console.log("ok", (await commands[command](...args)) ?? "")
  } catch (error) {
    const [, outcome] = outcomes.find(([kind]) => error instanceof kind) ?? [Error, "failed"]
    console.log(outcome, String(error).replaceAll("\n", " "))
  }
}
