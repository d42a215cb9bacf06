import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { readFileSync, readdirSync } from "node:fs"
import { createRequire } from "node:module"
import { delimiter, dirname } from "node:path"
import { describe, it } from "node:test"
import { fileURLToPath } from "node:url"
import { promisify } from "node:util"
import fencelock, * as imported from "fencelock"
import { BLOCK, file, fileName, guide, migrations } from "./guide.js"
import { stacks } from "./stacks.js"
import { control, newClient, project, root, startCluster, startProgram, tests } from "./support.js"

const read = (path) => readFileSync(new URL(path, root), "utf8")
const tool = (name) => fileURLToPath(new URL(`node_modules/.bin/${name}`, tests))

async function run(command, args, options) {
  const running = promisify(execFile)(command, args, options)
  const { stdout } = await running.catch((error) => assert.fail(error.message + error.stdout))
  return stdout.trim()
}

describe("the package", { concurrency: 2, timeout: 300_000 }, () => {
  it("is tested as it is installed", () => {
    assert.match(import.meta.resolve("fencelock"), /\/node_modules\/fencelock\//)
  })

  it("declares what it exports", () => {
    const declared = read("fencelock.d.ts").matchAll(/^export (?:class|function) (\w+)/gm)
    const names = [...declared].map(([, name]) => name)
    assert.deepEqual(new Set(names), new Set(Object.keys(fencelock)))
  })

  it("gives import and require the same objects", () => {
    for (const [name, value] of Object.entries(createRequire(import.meta.url)("fencelock"))) {
      assert.equal(imported[name], value, name)
    }
  })

  it("has types that accept real programs, and refuse wrong ones", async () => {
    const options = "--strict --noEmit --target esnext --module nodenext --types node".split(" ")
    await run(tool("tsc"), [...options, "usage.ts"], { cwd: tests })
    // Some of the libraries' declarations refer to packages that are not installed.
    await run(tool("tsc"), [...options, "--skipLibCheck", "public.ts"], { cwd: tests })
  })

  it("has types for CommonJS and for bundlers", async (t) => {
    const cwd = project(t, {
      "app.ts": 'import { lock } from "fencelock"\nlock("a", (l) => l.token)',
    })
    for (const module of ["nodenext", "preserve"]) {
      const options = `--strict --noEmit --skipLibCheck --module ${module} --types node`.split(" ")
      await run(tool("tsc"), [...options, "app.ts"], { cwd })
    }
  })

  it("has a recipe for each library that is tested, at its version", () => {
    const { devDependencies } = JSON.parse(read("test/package.json"))
    const headings = [...guide.matchAll(/^### (\S+) (\S+)$/gm)]
    const tested = new Set(stacks.map(({ library }) => library))
    assert.deepEqual(new Set(headings.map(([, library]) => library)), tested)

    for (const [heading, library, version] of headings) {
      const name = library === "Drizzle" ? "drizzle-orm" : library.toLowerCase()
      assert(devDependencies[name].startsWith(`${version}.`), heading)
    }
  })

  it("runs the code of its guide and its examples", async (t) => {
    const { url } = await control("POST", `${process.env.TEST_RIG}/databases/postgresql`)
    const { http } = await startCluster(t)
    const PATH = dirname(process.env.FENCELOCK_BIN) + delimiter + process.env.PATH
    const env = { ...process.env, PATH, DATABASE_URL: url, FENCELOCK_HTTP: http[0] }
    const query = (sql) => run("psql", ["-XAtc", sql, url])

    assert.doesNotMatch(guide.replace(BLOCK, ""), /\n\n {4}/, "an indented block is not run")
    const balances = []
    let last // the program whose output a block of text shows
    // test/integration/install runs the commands under "Set up".
    const afterSetup = guide.replace(/## Set up\n.*?\n(?=## )/gs, "")
    for (const [, language, code] of (read("README.md") + afterSetup).matchAll(BLOCK)) {
      if (["db.mjs", "app.mjs"].includes(fileName(code))) continue // the scenarios run these
      // TestLeaders in test/integration/clients runs these.
      if (["leader.mjs", "replica.mjs"].includes(fileName(code))) continue
      if (migrations.includes(code)) continue // migrations.test.js runs these

      if (language === "js") {
        last = startProgram(t, code, { env })
        await last.exits()
      } else if (language === "text") {
        assert.match(await last.line(), new RegExp(code.trim().replace(/\d{9,}/, "\\d+")))
      } else if (language === "sh") {
        await run("sh", ["-ec", code], { env })
      } else {
        assert.fail(`this block is not run:\n${code}`)
      }

      if (language === "js" && code.includes("accounts/42")) {
        balances.push(await query("SELECT balance FROM accounts WHERE id = 42"))
      }
    }

    assert.deepEqual(balances, ["90", "500"], "after the withdrawal, and after the stale write")
    await assert.rejects(query("UPDATE accounts SET balance = 0"), /fencelock: .* refused/)

    const lock = await newClient(t, { endpoints: http }).acquire("visits")
    assert.equal(String(await lock.get("count")), "1")

    // Account 7 does not exist yet, so the transfer must take no money.
    await startProgram(t, read("examples/transfer.mjs"), { env }).exits(1)
    assert.equal(await query("SELECT balance FROM accounts"), "500")

    await query("INSERT INTO accounts VALUES (7, 0); CREATE TABLE requests (name text PRIMARY KEY)")
    for (const name of readdirSync(new URL("examples", root))) {
      assert(guide.includes(`examples/${name}`), `the guide does not link to ${name}`)
      if (name === "member.mjs") continue // fixture.test.js runs it
      await startProgram(t, read(`examples/${name}`), { env }).exits()
    }
    assert.equal(await query("SELECT balance FROM accounts ORDER BY id"), "10\n480")

    // The service acknowledges a duplicate, and withdraws only once.
    const duplicating = `const fetch = (...request) =>
      globalThis.fetch(...request).then(() => globalThis.fetch(...request))\n`
    await startProgram(t, duplicating + read("examples/service.mjs"), { env }).exits()
    assert.equal(await query("SELECT balance FROM accounts WHERE id = 42"), "470")

    const transferring = `
      import pg from "pg"
      const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
      await transfer(pool, 7, 42, 3)
      await pool.end()`
    await startProgram(t, file("transfer.mjs") + transferring, { env }).exits()
    assert.equal(await query("SELECT balance FROM accounts ORDER BY id"), "7\n473")
  })
})
