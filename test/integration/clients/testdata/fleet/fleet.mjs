// JavaScript's fleet. storm_release_test.go describes its commands.

import { createRequire } from "node:module"
import { createInterface } from "node:readline"

const require = createRequire(new URL("../../../../../client/js/test/", import.meta.url))
const { Client } = require("fencelock")

const held = []
for await (const line of createInterface({ input: process.stdin })) {
  for (const name of line.split(" ").slice(1)) {
    held.push(await new Client({ endpoints: process.argv[2] }).acquire(name))
  }
  console.log("ok", held.filter((lock) => lock.signal.aborted).length)
}
