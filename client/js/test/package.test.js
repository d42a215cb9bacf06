import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { readFileSync } from "node:fs"
import { describe, it } from "node:test"
import { promisify } from "node:util"
import * as fencelock from "fencelock"
import { database } from "./databases.js"
import { cluster, connect, modules, program, root } from "./support.js"

const read = (path) => readFileSync(new URL(path, root), "utf8")

describe("the package", { concurrency: 2, timeout: 300_000 }, () => {
  it("declares what it exports", () => {
    const declared = read("fencelock.d.ts").matchAll(/^export (?:class|function) (\w+)/gm)
    const names = [...declared].map(([, name]) => name)
    assert.deepEqual(new Set(names), new Set(Object.keys(fencelock)))
  })

  it("has types that accept real programs, and refuse wrong ones", async () => {
    const tsc = modules().resolve("typescript/lib/tsc.js")
    const options = "--strict --noEmit --target es2022 --lib es2022 --module node16 --types node"
    const args = [tsc, ...options.split(" "), "test/usage.ts"]
    const run = promisify(execFile)(process.execPath, args, { cwd: root })
    await run.catch((error) => assert.fail(error.stdout + error.stderr))
  })

  it("runs the examples of its documentation", async (t) => {
    const [db, { http }] = await Promise.all([database(t, { dialect: "postgresql" }), cluster(t)])
    await db.query("CREATE TABLE requests (name text PRIMARY KEY)")
    const env = { DATABASE_URL: db.url, FENCELOCK_HTTP: http[0] }
    const text = read("README.md") + read("../../docs/javascript.md")
    for (const [, example] of text.matchAll(/^```js\n([^]*?)^```/gm)) {
      await program(t, example, { env }).exits()
    }
    assert.equal(await db.balance(), 60)
    const lock = await connect(t, { endpoints: http }).acquire("accounts/42")
    assert.equal(String(await lock.get("balance")), "10")
  })
})
