// JavaScript's worker for names_test.go.

import { createRequire } from "node:module"
import { createInterface } from "node:readline"

const require = createRequire(new URL("../../../../../client/js/test/", import.meta.url))
const { Client, Sequencer } = require("fencelock")

const client = new Client({ endpoints: process.argv[2], ttl: `${process.argv[3]}s` })
const work = () => {}

const calls = {
  one: [
    ([name]) => client.lock(name, work),
    ([name]) => client.lock(name, work, { shared: true }),
    ([name]) => client.semaphore(name, 2, work),
    async ([name]) => (await client.acquire(name)).release(),
    ([name]) => client.locked(name, work)(),
    ([name]) => client.locked(() => name, work)(),
    ([name]) => client.once(name, work, { tick: new Date("2026-01-05T00:00:00Z") }),
    ([name]) => Sequencer.parse(String(new Sequencer(name, 1n)), { name }),
  ],
  all: [(names) => client.lockAll(names, work)],
  request: [
    ([id, input]) => {
      const lock = `requests/${crypto.randomUUID()}`
      return client.updateOnce([lock], { id, lock, input, remember: "1m" }, work)
    },
  ],
}

async function outcome(call, names) {
  try {
    await call(names)
    return "valid"
  } catch (error) {
    return error instanceof TypeError || error instanceof RangeError ? "invalid" : String(error)
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...words] = line.split(" ")
  const names = words.map((word) => Buffer.from(word.slice(1), "hex").swap16().toString("utf16le"))

  const outcomes = []
  for (const call of calls[command]) outcomes.push(await outcome(call, names))
  console.log("ok", ...outcomes)
}
