// The worker of the JavaScript client. worker_test.go describes its commands.

import { execFileSync } from "node:child_process"
import { once } from "node:events"
import { createRequire } from "node:module"
import { createInterface } from "node:readline"
import * as fencelock from "../../client/js/fencelock.js"

const [endpoints, ttl] = process.argv.slice(2)
const client = new fencelock.Client({ endpoints, ttl: `${ttl}s` })

const outcomes = [
  [fencelock.UncertainError, "uncertain"],
  [fencelock.LostError, "lost"],
  [fencelock.StaleError, "lost"],
  [fencelock.FenceLostError, "gone"],
  [fencelock.FenceError, "misused"],
  [fencelock.LockedError, "locked"],
  [fencelock.UnavailableError, "unavailable"],
]

let held // the last lock
let leave // ends its block
let result // of its block
let db

const commands = {
  lock: (name, timeout) =>
    new Promise((entered, failed) => {
      const block = (lock) => {
        held = lock
        entered(lock.sequencer)
        return new Promise((resolve) => (leave = resolve))
      }
      result = client.lock(name, block, { timeout: `${timeout}s` })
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
  connect: async (connectionString) => {
    execFileSync("../../client/js/test/modules.sh")
    const pg = createRequire(new URL("../../client/js/", import.meta.url))("pg")
    db = new pg.Client({ connectionString })
    await db.connect()
  },
  begin: async () => {
    await db.query("BEGIN")
    await held.fence("postgresql", db)
  },
  execute: async (...words) => {
    await db.query(words.join(" "))
  },
  commit: () => commands.execute("COMMIT"),
  rollback: () => commands.execute("ROLLBACK"),
  transact: async (...words) => {
    await fencelock.transaction("postgresql", db, held, (tx) => tx.query(words.join(" ")))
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
