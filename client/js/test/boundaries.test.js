// The client uses only the public names of other libraries, and changes nothing in them.

import assert from "node:assert/strict"
import { readFileSync, readdirSync } from "node:fs"
import { describe, it } from "node:test"
import pg from "pg"
import { database } from "./databases.js"
import { load, stacks } from "./stacks.js"
import { root, tests } from "./support.js"

const lib = new URL("node_modules/fencelock/lib/", root)
const read = (name, directory) => readFileSync(new URL(name, directory), "utf8")
const withoutComments = (source) => source.replace(/\/\*[^]*?\*\/|(?<=^|\s)\/\/.*/g, "")

// TypeScript has checked these against the libraries' declarations.
const PUBLIC = new Set(withoutComments(read("public.ts", tests)).match(/(?<=\.)[\w$]+/g))

// The modules that touch a library, and a chain of properties of one of its objects there.
const ADAPTERS = ["libraries.js", "pools.js", "handles.js", "failures.js"]
const CHAIN =
  /(?<![\w/])(?:db|tx|pool|connection|builder|configured|object|options|error)((?:\??\.[\w$]+)+)/g

// Returns what is wrong with a module.
function objections(source, { isAdapter }) {
  const code = withoutComments(source)
    .replace("module.exports = ", "")
    .replace("db._engineConfig?.transactionOptions?.timeout", "") // see prismaTimeout
  const found =
    code.match(
      /(\.|\[["'`])_\w+|\bprototype\b|PrototypeOf|(from |require\()"(?!node:|#node"|\.\/).*/g,
    ) ?? []
  if (!isAdapter) return found

  const names = [...code.matchAll(CHAIN)].flatMap(([, chain]) => chain.match(/[\w$]+/g))
  const changes = code.match(
    /[\w$\]](\.[\w$]+|\[.*\]) = |Object\.(assign|define)|Reflect\.|delete /g,
  )
  return [...found, ...names.filter((name) => !PUBLIC.has(name)), ...(changes ?? [])]
}

// Returns the classes and methods of an object, in a form that can be compared.
function methodsOf(object) {
  const found = []
  for (let each = object; each; each = Object.getPrototypeOf(each)) {
    const descriptors = Object.getOwnPropertyDescriptors(each)
    delete descriptors.release // pg's pool sets it anew whenever it lends a connection
    const values = Object.values(descriptors).map(({ value, get }) => get ?? value)
    found.push(each, ...values.filter((value) => typeof value === "function"))
  }
  return found
}

// Reports whether a call leaves the classes and methods of some objects as they are.
async function leavesAlone(objects, call) {
  const before = objects.flatMap(methodsOf)
  await call()
  const after = objects.flatMap(methodsOf)
  return before.length === after.length && before.every((each, index) => each === after[index])
}

describe("the client", { timeout: 300_000 }, () => {
  it("uses no private name of a library, and assigns to none", () => {
    for (const name of readdirSync(lib)) {
      const isAdapter = ADAPTERS.includes(name)
      assert.deepEqual(objections(read(name, lib), { isAdapter }), [], name)
    }
  })

  it("would be caught if it did", () => {
    for (const sample of [
      "pool._clients.length",
      'client["_queryQueue"]',
      "tx.session.client",
      "db?.driver",
      "connection.query = watched",
      "object[name] = watched",
      "Object.assign(pool, { query })",
      "Client.prototype.query",
      "Object.setPrototypeOf(db, Watched)",
      'import pg from "pg"',
      'const pg = require("pg")',
    ]) {
      assert.notDeepEqual(objections(sample, { isAdapter: true }), [], sample)
    }
  })

  it("replaces no method or class of a library", async (t) => {
    const databases = {
      postgresql: await database(t, "postgresql"),
      mysql: await database(t, "mysql"),
    }

    for (const stack of stacks.filter(({ title, library }) => title === library)) {
      const { url, account } = databases[stack.dialect]
      const { db, withdraw } = await load(t, stack, url)
      const { id, holder } = await account()

      // A library may set itself up on first use. A pool will lend the same connection again.
      let handle
      await stack.own(db, async (tx) => void (handle = tx))

      const objects = [db, handle, pg, pg.Client.prototype]
      const call = () => holder(1).transaction(db, (tx) => withdraw(tx, id, 10))
      assert(await leavesAlone(objects, call), stack.title)
    }
  })

  it("would be caught if it replaced one", async () => {
    class Watched extends pg.Pool {}
    for (const patch of [
      (pool) => (pool.query = pool.query.bind(pool)),
      (pool) => Object.setPrototypeOf(pool, Watched.prototype),
    ]) {
      const pool = new pg.Pool()
      assert(!(await leavesAlone([pool], () => patch(pool))), String(patch))
    }
  })
})
