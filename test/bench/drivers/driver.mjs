// Locks and unlocks in concurrent functions. See the type driver in languages.go.

import { createInterface } from "node:readline"
import { setTimeout as sleep } from "node:timers/promises"
import { Client } from "../../../client/js/fencelock.js"

const [ttl, callers, prefix] = process.argv.slice(2)
const client = new Client()
let pairs = 0
let failures = 0
let stopped = false

async function call(name) {
  while (!stopped) {
    try {
      await client.lock(name, () => {}, { ttl: `${ttl}s` })
      pairs++
    } catch {
      failures++
      await sleep(100)
    }
  }
}

const calls = Array.from({ length: Number(callers) }, (_, i) => call(prefix + i))
for await (const _ of createInterface({ input: process.stdin })) console.log(`${pairs} ${failures}`)
stopped = true
await Promise.all(calls)
await client.close()
