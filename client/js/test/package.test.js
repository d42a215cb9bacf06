import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { readFileSync, readdirSync } from "node:fs"
import { dirname } from "node:path"
import { describe, it } from "node:test"
import { promisify } from "node:util"
import * as fencelock from "fencelock"
import { database } from "./databases.js"
import { cluster, connect, control, modules, program, root } from "./support.js"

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

  it("runs the code of its guide and its examples", async (t) => {
    const { url } = await control("POST", `${process.env.TEST_RIG}/databases/postgresql`)
    const { http } = await cluster(t)
    const cwd = dirname(process.env.FENCELOCK_BIN)
    const mariadb = await database(t, { dialect: "mysql" })
    const sqlite = await database(t, { dialect: "sqlite" })
    const databases = { DATABASE_URL: url, MARIADB_URL: mariadb.url, SQLITE_FILE: sqlite.path }
    const env = { ...process.env, ...databases, FENCELOCK_HTTP: http[0] }
    const run = async (...args) => (await promisify(execFile)(...args, { cwd, env })).stdout.trim()
    const query = (sql) => run("psql", ["-XAtc", sql, url])

    const guide = read("../../docs/javascript.md")
    const block = /^ *```(.*)\n([^]*?)^ *```/gm
    assert.doesNotMatch(guide.replace(block, ""), /\n\n {4}/, "an indented block is not run")
    const readme = read("README.md")
    for (const [, language, code] of (readme + guide).matchAll(block)) {
      if (language === "js") await program(t, code, { env }).exits()
      else if (language === "sh") await run("sh", ["-ec", code])
      else assert.fail(`this block is not run:\n${code}`)
    }
    assert.equal(await query("SELECT balance FROM accounts WHERE id = 42"), "90")
    assert.deepEqual([await mariadb.balance(), await sqlite.balance()], [90, 90])
    const lock = await connect(t, { endpoints: http }).acquire("accounts/42")
    assert.equal(String(await lock.get("balance")), "10")
    await lock.release()

    await query("INSERT INTO accounts VALUES (7, 0); CREATE TABLE requests (name text PRIMARY KEY)")
    for (const file of readdirSync(new URL("examples", root))) {
      assert(guide.includes(`examples/${file}`), `the guide does not link to ${file}`)
      await program(t, read(`examples/${file}`), { env }).exits()
    }
    assert.equal(await query("SELECT balance FROM accounts ORDER BY id"), "10\n60")
  })
})
