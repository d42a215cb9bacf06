// examples/member.mjs, in a shell whose variables lead to another cluster.

import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { readFileSync, readdirSync } from "node:fs"
import { delimiter, dirname } from "node:path"
import { describe, it } from "node:test"
import { fileURLToPath } from "node:url"
import { promisify } from "node:util"
import { project, root, startProxy, temporaryDirectory, tests } from "./support.js"

const script = (path) => fileURLToPath(new URL(`node_modules/${path}`, tests))

// Like most applications, it makes its client when it is imported.
const application = `const client = new Client()
  const reset = () => client.update("wallets/1", (tx) => tx.put("balance", "0"), { timeout: "1m" })`

const common = {
  "package.json": "{}",
  "member.mjs": readFileSync(new URL("examples/member.mjs", root)),
  "app.mjs": `import { Client } from "fencelock"\n${application}\nexport { reset }`,
  "app.cjs": `const { Client } = require("fencelock")\n${application}\nexports.reset = reset`,
}

// With any one of these, the member would not start, or the client could not use it.
const otherSettings = {
  FENCELOCK_CONFIG: "missing.yaml",
  FENCELOCK_TLS_DIR: "missing",
  FENCELOCK_CLIENT_CACERT: "missing.pem",
  FENCELOCK_CLIENT_USER: "ann",
  FENCELOCK_CLIENT_JWT_FILE: "missing.jwt",
  FENCELOCK_CLIENT_NAMESPACE: "a#b",
  FENCELOCK_SERVER_QUOTA: "much",
  FENCELOCK_CLIENT_CERT: "missing.pem",
  FENCELOCK_CLIENT_KEY: "missing.key",
  FENCELOCK_CLIENT_PASSWORD: "secret",
}

// Runs Node.js in a project, and checks that it neither uses the shell's cluster nor leaves files.
async function run(t, files, args, variables) {
  const shells = await startProxy(t)
  const PATH = dirname(process.env.FENCELOCK_BIN) + delimiter + process.env.PATH
  const env = { PATH, TMPDIR: temporaryDirectory(t), FENCELOCK_HTTP: shells.url, ...variables }
  const options = { cwd: project(t, { ...common, ...files }), env, signal: t.signal }

  const outcome = await promisify(execFile)(process.execPath, args, options).catch((error) => error)
  assert.deepEqual(await shells.requests("", "/"), [])
  const left = readdirSync(env.TMPDIR).filter((name) => name.startsWith("fencelock-"))
  assert.deepEqual(left, [])
  return { code: outcome.code ?? 0, output: outcome.stdout + outcome.stderr }
}

describe("the fixture", { concurrency: 2, timeout: 300_000 }, () => {
  const esm = `import "./member.mjs"
    import { test } from "node:test"
    import { reset } from "./app.mjs"
    test("reset", reset)`
  const commonJS = `require("./member.mjs")
    require("node:test")("reset", require("./app.cjs").reset)`
  const jest = `const { reset } = require("./app.cjs")
    test("reset", reset, 120_000)`
  const vitest = {
    "vitest.config.mjs": 'export default { test: { globalSetup: "./member.mjs" } }',
    "a.test.mjs": `import { test } from "vitest"
      import { reset } from "./app.mjs"
      test("reset", () => reset(), 120_000)`,
  }
  const dotenv = {
    ".env": Object.entries({
      ...otherSettings,
      FENCELOCK_HTTP: "not an endpoint",
      FENCELOCK_SERVER_QUOTA: "1GiB",
    })
      .map(([name, value]) => `${name}=${value}\n`)
      .join(""),
    "a.test.cjs": `require("./member.mjs")
      process.loadEnvFile()
      require("node:child_process").execFileSync("fencelock", ["locks"])
      ${commonJS}`,
  }
  const jestArgs = [script("jest/bin/jest.js"), "--globalSetup=./member.mjs"]

  for (const [tool, files, args, variables] of [
    ["node:test", { "a.test.mjs": esm }, ["--test"]],
    ["node:test in CommonJS", { "a.test.cjs": commonJS }, ["--test"], otherSettings],
    ["an application that loads .env", dotenv, ["--test"]],
    ["Jest", { "a.test.js": jest }, jestArgs],
    ["Vitest", vitest, [script("vitest/vitest.mjs"), "run", "--no-cache"]],
  ]) {
    it(`gives ${tool} a cluster of its own`, async (t) => {
      const { code, output } = await run(t, files, args, variables)
      assert.equal(code, 0, output)
      assert.match(output, /pass 1|1 passed/)
    })
  }

  it("cleans up after SIGTERM", async (t) => {
    const source = `import "./member.mjs"
      setInterval(() => {}, 1000)
      process.kill(process.pid, "SIGTERM")`
    const { code, output } = await run(t, { "a.test.mjs": source }, ["a.test.mjs"])
    assert.equal(code, 143, output)
  })

  it("refuses to come after the application", async (t) => {
    const files = { "a.test.mjs": `import "./app.mjs"\n${esm}` }
    const { code, output } = await run(t, files, ["--test"])
    assert.equal(code, 1, output)
    assert.match(output, /import member.mjs before/)
  })
})
