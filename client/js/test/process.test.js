import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { writeFileSync } from "node:fs"
import { join } from "node:path"
import { describe, it } from "node:test"
import {
  eventually,
  inspect,
  members,
  newClient,
  project,
  startProgram,
  startProxy,
  temporaryDirectory,
  tests,
  unique,
} from "./support.js"

describe("a process", { concurrency: 4, timeout: 300_000 }, () => {
  it("keeps its lock while its event loop and thread pool are blocked", async (t) => {
    const fifo = join(temporaryDirectory(t), "fifo")
    execFileSync("mkfifo", [fifo])

    const faults = await startProxy(t)
    // The first renewal loses its connection, so the next attempt needs the host's address.
    await faults.inject("lose-answer", "PUT", "/v1/sessions/", { count: 1 })

    const holder = startProgram(
      t,
      `import fs from "node:fs"
      import { lock } from "fencelock"
      await lock("${unique()}", async () => {
        const opened = fs.promises.open("${fifo}", "r")
        fs.readFileSync(0)
        fs.openSync("${fifo}", "w")
        await (await opened).close()
      })`,
      {
        env: {
          FENCELOCK_HTTP: faults.url.replace("127.0.0.1", "localhost"),
          UV_THREADPOOL_SIZE: "1",
        },
      },
    )

    await eventually("it has renewed for longer than its TTL", async () => {
      return (await faults.requests("PUT", "/v1/sessions/")).length >= 4
    })
    holder.child.stdin.end()
    await holder.exits()
  })

  for (const [how, ending, code] of [
    ["runs out of work", "", 0],
    ["calls process.exit", "process.exit(3)", 3],
    ["throws", "throw new Error()", 1],
  ]) {
    it(`exits and releases its locks when it ${how}`, async (t) => {
      // The exit waits only briefly for the cluster, so a stalled machine gets another try.
      await eventually("the lock is free after an exit", async () => {
        const name = unique()
        const source = `import { acquire } from "fencelock"
          await acquire("${name}", { ttl: "60s" })
          ${ending}`
        await startProgram(t, source).exits(code)
        return (await inspect(name)).holders.length === 0
      })
    })
  }

  it("stays alive while it waits, and while its function runs", async (t) => {
    const holder = await newClient(t).acquire(unique())
    const waiter = startProgram(
      t,
      `import { lock } from "fencelock"
      console.log("started")
      const idle = () => new Promise((resolve) => setTimeout(resolve, 200).unref())
      await lock("${holder.name}", idle, { ttl: "60s" })`,
    )

    await waiter.line()
    await holder.release()
    await waiter.exits()
  })

  it("lets many waits share a signal, without a warning", async (t) => {
    const source = `import { lock } from "fencelock"
      const options = { signal: new AbortController().signal, ttl: "60s" }
      await Promise.all(Array.from({ length: 12 }, () => lock("${unique()}", () => {}, options)))`
    assert.doesNotMatch(await startProgram(t, source).exits(), /MaxListeners/)
  })

  it("knows at once after a pause that it has lost its lock", async (t) => {
    const name = unique()
    const paused = startProgram(
      t,
      `import fs from "node:fs"
      import { lock } from "fencelock"
      await lock("${name}", (l) => {
        fs.writeSync(1, "held\\n")
        fs.readFileSync(0)
        console.log(l.held)
      }, { ttl: "4s" }).catch((error) => console.log(error.name))`,
    )
    await paused.line()

    paused.child.kill("SIGSTOP")
    await newClient(t).acquire(name)
    paused.child.stdin.end()
    paused.child.kill("SIGCONT")

    assert.deepEqual([await paused.line(), await paused.line()], ["false", "LostError"])
  })

  it("counts the time for which the machine was suspended", async (t) => {
    const source = `import os from "node:os"
      import { acquire } from "fencelock"
      const lock = await acquire("${unique()}", { ttl: "60s" })
      const { uptime } = os
      os.uptime = () => uptime() + 60
      console.log(lock.held)
      os.uptime = uptime // as if a late renewal had moved the deadline
      console.log(lock.held)`

    const holder = startProgram(t, source)
    assert.equal(await holder.line(), "false")
    assert.equal(await holder.line(), "false", "a lock that was lost is held again")
  })

  it("keeps its lock if each thread's clock has its own origin, as in Bun", async (t) => {
    const faults = await startProxy(t)
    const source = `import { once } from "node:events"
      import { lock } from "fencelock"
      const { uptime } = process
      process.uptime = () => uptime() + 3600 // the renewal worker starts an hour later
      await lock("${unique()}", () => once(process.stdin.resume(), "end"))`

    const holder = startProgram(t, source, { env: { FENCELOCK_HTTP: faults.url } })
    await eventually("it has renewed twice, or has failed", async () => {
      const renewals = await faults.requests("PUT", "/v1/sessions/")
      return renewals.filter(({ status }) => status).length >= 2 || holder.child.exitCode !== null
    })

    holder.child.stdin.end()
    await holder.exits()
  })

  it("counts its TTL from when a request was sent, and keeps a margin", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("refuse", "PUT", "/v1/sessions/")

    // The answer that opens the session takes 10 s. The margin is a tenth of the TTL.
    const source = `import { subscribe } from "node:diagnostics_channel"
      import os from "node:os"
      import { acquire } from "fencelock"
      const { uptime } = os
      let skipped = 0
      os.uptime = () => uptime() + skipped
      subscribe("http.client.response.finish", ({ request }) => {
        if (request.path.startsWith("/v1/sessions?")) skipped += 10
      })
      const lock = await acquire("${unique()}", { ttl: "60s" })
      skipped += 45
      console.log(lock.held)`

    const holder = startProgram(t, source, { env: { FENCELOCK_HTTP: faults.url } })
    assert.equal(await holder.line(), "false")
  })

  it("starts once, and renews from its event loop, if it is bundled as worker.js", async (t) => {
    const cwd = temporaryDirectory(t)
    const input = `import { once } from "node:events"
      import { isMainThread } from "node:worker_threads"
      import { lock } from "fencelock"
      if (!isMainThread) throw new Error("the application was started again")
      await lock("${unique()}", () => once(process.stdin.resume(), "end"), { ttl: "21s" })`

    const flags = ["--bundle", "--minify", "--platform=node", "--format=esm", "--log-level=error"]
    const esbuild = "node_modules/.bin/esbuild"
    execFileSync(esbuild, [...flags, `--outfile=${cwd}/worker.js`], { cwd: tests, input })
    writeFileSync(join(cwd, "package.json"), '{"type": "module"}')

    const faults = await startProxy(t, members[2])
    const holder = startProgram(t, 'import "./worker.js"', {
      cwd,
      env: { FENCELOCK_HTTP: faults.url },
    })
    await eventually("it renews", async () => (await faults.requests("PUT", "/v1/sess")).length)

    holder.child.stdin.end()
    assert.match(await holder.exits(), /no worker thread \(Cannot find module/)
  })

  it("runs as a bundle of esbuild with conditions of its own", async (t) => {
    const input = `import { lock } from "fencelock"
      await lock("${unique()}", () => {}, { ttl: "60s" })`
    const cwd = temporaryDirectory(t)
    const flags = ["--bundle", "--platform=node", "--format=esm", "--conditions=development"]
    const output = ["--log-level=error", `--outfile=${cwd}/app.mjs`]
    execFileSync("node_modules/.bin/esbuild", [...flags, ...output], { cwd: tests, input })

    await startProgram(t, 'import "./app.mjs"', { cwd }).exits()
  })

  it("has its worker thread if it is bundled with webpack", async (t) => {
    const cwd = project(t, {
      "app.mjs": `import { lock } from "fencelock"
        await lock("${unique()}", () => console.log("held"), { ttl: "60s" })`,
    })
    const build = `import webpack from "webpack"
      webpack({ mode: "none", target: "node", entry: "./app.mjs" }, (error, stats) => {
        if (error || stats.hasErrors()) throw error ?? new Error(String(stats))
      })`
    await startProgram(t, build, { cwd }).exits()

    const holder = startProgram(t, 'import "./dist/main.js"', { cwd })
    assert.equal(await holder.line(), "held")
    assert.doesNotMatch(await holder.exits(), /no worker thread/)
  })
})
