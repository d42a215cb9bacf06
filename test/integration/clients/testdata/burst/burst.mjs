// JavaScript's worker for burst_test.go.

import { createRequire } from "node:module"
import { createInterface } from "node:readline"

const require = createRequire(new URL("../../../../../client/js/test/", import.meta.url))
const { Client } = require("fencelock")

const client = new Client({ endpoints: process.argv[2] })
for await (const line of createInterface({ input: process.stdin })) {
  const [callers, prefix] = line.split(" ")
  const call = (_, i) => client.lock(prefix + i, () => {}, { timeout: "20s" })
  await Promise.all(Array.from({ length: Number(callers) }, call))
  console.log("ok")
}
