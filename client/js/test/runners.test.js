// The package in its users' test runners, with their fake timers.

import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { readFileSync } from "node:fs"
import { describe, it } from "node:test"
import { fileURLToPath } from "node:url"
import { promisify } from "node:util"
import {
  eventually,
  newClient,
  project,
  startProgram,
  startProxy,
  tests,
  unique,
} from "./support.js"

const fakeTime = { "fake-time.cjs": readFileSync(new URL("fake-time.cjs", tests)) }
const script = (path) => fileURLToPath(new URL(`node_modules/${path}`, tests))

// Runs Node.js in a project with these files and fake-time.cjs, and returns all its output.
async function run(t, files, ...args) {
  const cwd = project(t, { ...fakeTime, ...files })
  const env = { ...process.env, NODE_TEST_CONTEXT: undefined }
  const running = promisify(execFile)(process.execPath, args, { cwd, env, signal: t.signal })
  const { stdout, stderr } = await running.catch((e) => assert.fail(e.message + e.stdout))
  return stdout + stderr
}

// Returns the last argument for fake-time.cjs, as source, and a promise that its gate is opened.
async function closeGate(t) {
  const gate = await newClient(t).acquire(unique())
  const proxy = await startProxy(t)
  await proxy.inject("lose-answer", "POST", "/v1/sessions", { count: 1 })

  const hasRenewed = async () => (await proxy.requests("PUT", "/v1/sessions/")).length > 0
  const opened = eventually("a later session is renewed", hasRenewed, 240).then(() =>
    gate.release(),
  )
  return { setup: JSON.stringify({ gate: gate.name, proxy: proxy.url }), opened }
}

// Each tool fakes time before the package is loaded, and never stops.
describe("a user's tests", { concurrency: 5, timeout: 300_000 }, () => {
  it("run in Jest, in several files, and leave nothing open", async (t) => {
    const [modern, legacy] = [await closeGate(t), await closeGate(t)]
    const file = (options, { setup }) => `jest.useFakeTimers(${options})
      const fencelock = require("fencelock")
      test("locks", async () => {
        await require("./fake-time.cjs")(fencelock, jest.advanceTimersByTime, ${setup})
        expect(jest.getTimerCount()).toBe(0)
      }, 240_000)`
    const files = {
      "package.json": "{}",
      "modern.test.js": file("", modern),
      "legacy.test.js": file("{ legacyFakeTimers: true }", legacy),
      "jsdom.test.js": `/** @jest-environment ${script("jest-environment-jsdom")} */
        test("locks", () => require("fencelock").lock("${unique()}", () => {}), 240_000)`,
    }

    const flags = ["--detectOpenHandles", "--cacheDirectory=cache"]
    const running = run(t, files, script("jest/bin/jest.js"), ...flags)
    const [output] = await Promise.all([running, modern.opened, legacy.opened])
    assert.match(output, /Tests: +3 passed/)
    assert.doesNotMatch(output, /open handle|torn down|no worker thread/)
  })

  it("run in Vitest", async (t) => {
    const { setup, opened } = await closeGate(t)
    const source = `import { test, vi } from "vitest"
      import useLocks from "./fake-time.cjs"
      vi.useFakeTimers({ now: 0 })
      const fencelock = await import("fencelock")
      test("locks", () => useLocks(fencelock, vi.advanceTimersByTimeAsync, ${setup}), 240_000)`

    const args = [script("vitest/vitest.mjs"), "run", "--no-cache"]
    await Promise.all([run(t, { "locks.test.mjs": source }, ...args), opened])
  })

  for (const [tool, source] of Object.entries({
    Sinon: `const clock = require("sinon").useFakeTimers({ toNotFake: ["nextTick"] })
      const advance = (time) => clock.tickAsync(time)`,
    "node:test": `const { timers } = require("node:test").mock
      timers.enable()
      const advance = (time) => timers.tick(time)`,
    MockDate: `const MockDate = require("mockdate")
      MockDate.set(0)
      const advance = (time) => MockDate.set(Date.now() + time)`,
  })) {
    it(`fake time with ${tool}`, async (t) => {
      const { setup, opened } = await closeGate(t)
      const main = `${source}
        require("./fake-time.cjs")(require("fencelock"), advance, ${setup})
          .then(() => console.log("finished"))`

      const [output] = await Promise.all([run(t, { "main.cjs": main }, "main.cjs"), opened])
      assert.match(output, /finished/)
    })
  }

  it("are told what to do if they fake process.nextTick, and can lock afterwards", async (t) => {
    const source = `import assert from "node:assert/strict"
      import sinon from "sinon"
      import { lock } from "fencelock"
      const take = () => lock("${unique()}", () => {}, { ttl: "60s" })

      const clock = sinon.useFakeTimers()
      const refusal = await take().catch((error) => error)
      clock.restore()
      assert.match(refusal.message, /process.nextTick is faked.*toFake/)
      await take()`

    await startProgram(t, source).exits()
  })
})
