// The code in the pages of the guide.

import assert from "node:assert/strict"
import { readFileSync } from "node:fs"

export const BLOCK = /^ *```(.*)\n([^]*?)^ *```/gm

const read = (path) => readFileSync(new URL(`../../../${path}`, import.meta.url), "utf8")

const pages = ["libraries", "javascript", "javascript-frameworks"]

export const guide = pages.map((page) => read(`docs/guides/${page}.md`)).join("")

/** Returns the name of the file that a block is to be saved as, if its first line has one. */
export const fileName = (code) => /^\/\/ (\S+\.mjs)\n/.exec(code)?.[1]

/** Returns the first block with a file's name, after a heading if one is given. */
export function file(name, heading = "") {
  return blocksAfter(heading).find((code) => fileName(code) === name)
}

/** The command that writes the fence's migration, and a later migration. */
export const migrations = blocksAfter("Install the fence with Prisma Migrate").slice(0, 2)

function blocksAfter(heading) {
  const start = guide.indexOf(`# ${heading}`)
  assert(start >= 0, `the guide has no heading ${heading}`)
  return [...guide.slice(start).matchAll(BLOCK)].map(([, , code]) => code)
}
