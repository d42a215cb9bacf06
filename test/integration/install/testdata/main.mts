// Takes a lock with the package at the top of the repository, which must stand for the one in client/js.

import assert from "node:assert/strict"
import { readFileSync } from "node:fs"
import { createRequire } from "node:module"
import * as fencelock from "fencelock"

const read = (path: string): string => readFileSync(`node_modules/fencelock/${path}`, "utf8")
const outer = JSON.parse(read("package.json").replaceAll("client/js/", ""))
const inner = JSON.parse(read("client/js/package.json"))
for (const field of ["name", "license", "main", "types", "exports", "engines", "dependencies"]) {
  assert.deepEqual(outer[field], inner[field], field)
}

const required = createRequire(import.meta.url)("fencelock")
const imported: Record<string, unknown> = fencelock
for (const [, name] of read(`client/js/${inner.types}`).matchAll(/^export (?:class|function) (\w+)/gm)) {
  assert(required[name] && required[name] === imported[name], name)
}

// @ts-expect-error: the types were found, so a number is no name
export const wrong = () => fencelock.lock(42, () => {})

await fencelock.lock("javascript", (lock) => console.log(String(lock.token)))
