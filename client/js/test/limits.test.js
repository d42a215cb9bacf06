import assert from "node:assert/strict"
import { once } from "node:events"
import { describe, it } from "node:test"
import { LostError, OverdueError, StaleError } from "fencelock"
import { Watchdog } from "../node_modules/fencelock/lib/limits.js"
import { database } from "./databases.js"
import {
  eventually,
  inspect,
  members,
  newClient,
  startProgram,
  startProxy,
  unique,
} from "./support.js"

const TICK = new Date("2026-01-31T02:00:00Z")
const SILENT = "the holder gave it up after 1s without progress"

// Waits until a lock has been broken, and returns the reason.
async function recordedReason(name, sequencer) {
  let response
  await eventually("the claim is gone", async () => {
    const headers = { "Fencing-Token": sequencer }
    response = await fetch(`${members[1]}/v1/verify/${name}`, { headers })
    return response.status === 409
  })
  return (await response.json()).break?.reason
}

const untilAborted = ({ signal }) => signal.aborted || once(signal, "abort")

// The start of a program with skip(seconds), which moves the clock of its main thread only.
const WITH_SKIP = `import os from "node:os"
  import * as fencelock from "fencelock"
  const { uptime } = os
  let skipped = 0
  os.uptime = () => uptime() + skipped
  const skip = (seconds) => (skipped += seconds)`

describe("a lock with limits", { concurrency: 4, timeout: 300_000 }, () => {
  it("is given up alone, although its function hangs", async (t) => {
    const client = newClient(t)
    const name = unique()
    const beside = await client.acquire(unique())
    const hang = async (lock) => {
      await newClient(t).acquire(name)
      assert(lock.signal.reason instanceof OverdueError, "it was given up before it was told")
      assert.equal(await recordedReason(name, lock.sequencer), SILENT)
      await assert.rejects(lock.put("key", "late"), StaleError)
    }

    const error = await client.lock(name, hang, { maxSilence: "1s" }).catch((error) => error)
    assert(error instanceof OverdueError && error instanceof LostError, error)
    assert.ifError(error.cause)
    await beside.put("key", "still held")
  })

  it("says that it was overdue if its function fails on a late write", async (t) => {
    const late = async (lock) => {
      await untilAborted(lock)
      await lock.put("key", "late")
    }

    const error = await newClient(t)
      .lock(unique(), late, { maxSilence: "1s" })
      .catch((error) => error)
    assert(error instanceof OverdueError && error.message.includes(SILENT), error)
    assert(error.cause instanceof StaleError, error.cause)
  })

  it("is given up while the event loop is blocked", async (t) => {
    const name = unique()
    const source = `import { readSync, writeSync } from "node:fs"
      import { acquire } from "fencelock"
      const lock = await acquire("${name}", { ttl: "60s", maxSilence: "1s" })
      writeSync(1, lock.sequencer + "\\n")
      readSync(0, Buffer.alloc(1))
      lock.progress()
      console.log(lock.held, lock.signal.reason?.name)`

    const holder = startProgram(t, source)
    assert.equal(await recordedReason(name, await holder.line()), SILENT)

    holder.child.stdin.end("\n")
    assert.equal(await holder.line(), "false OverdueError")
  })

  it("is released if its break fails, while the event loop is blocked", async (t) => {
    const name = unique()
    const faults = await startProxy(t)
    await faults.inject("refuse", "POST", "/v1/break/", { status: 404 })

    const source = `import { readSync, writeSync } from "node:fs"
      import { acquire } from "fencelock"
      writeSync(1, (await acquire("${name}", { ttl: "60s", maxSilence: "1s" })).sequencer + "\\n")
      readSync(0, Buffer.alloc(1))`

    const holder = startProgram(t, source, { env: { FENCELOCK_HTTP: faults.url } })
    assert.equal(await recordedReason(name, await holder.line()), undefined)
  })

  it("is given up by every call, in every mode", async (t) => {
    const client = newClient(t)
    const name = unique()
    const options = { maxDuration: "1s" }

    const calls = [
      client.lock(unique(), untilAborted, { ...options, shared: true }),
      client.locked(unique(), untilAborted, options)(),
      client.semaphore(name, 1, () => newClient(t).acquire(name, { limit: 1 }), options),
      client.once(name, untilAborted, { tick: TICK, ...options }),
    ]

    const overdue = { name: "OverdueError", message: /gave it up after holding it for 1s/ }
    await Promise.all(calls.map((call) => assert.rejects(call, overdue)))
    assert.notEqual((await inspect(name)).last_run?.outcome, "succeeded")
  })

  it("is not revived by late progress, and records why even if the program exits", async (t) => {
    const [name, permits] = [unique(), unique()]
    const source = `${WITH_SKIP}
      const options = { ttl: "45s", maxSilence: "20s" }
      const lock = await fencelock.acquire("${name}", options)
      const permit = await fencelock.acquire("${permits}", { ...options, limit: 1 })
      const inspected = await fetch("${members[1]}/v1/locks/${permits}?semaphore=true")
      console.log(lock.sequencer)
      console.log((await inspected.json()).holders[0].token)
      skip(21)
      lock.progress()
      permit.progress()
      process.exit(lock.held ? 1 : 0)`

    const run = async () => {
      const holder = startProgram(t, source)
      const lock = await holder.line()
      const permit = `${permits}#${await holder.line()}/permit`
      await holder.exits()
      return [await recordedReason(name, lock), await recordedReason(permits, permit)]
    }

    // An exit waits only briefly, so on a stalled machine a reason may go unrecorded.
    let reasons = await run()
    for (let retries = 3; retries > 0 && reasons.includes(undefined); retries--) {
      reasons = await run()
    }

    const reason = "the holder gave it up after 20s without progress"
    assert.deepEqual(reasons, [reason, reason])
  })

  it("counts writes and progress(), but neither reads nor rollbacks", async (t) => {
    const db = await database(t, "postgresql")
    const source = `${WITH_SKIP}
      import pg from "pg"
      const pool = new pg.Pool({ connectionString: "${db.url}" })
      const steps = {
        progress: (lock) => lock.progress(),
        put: (lock) => lock.put("key", "value"),
        delete: (lock) => lock.delete("key"),
        get: (lock) => lock.get("key"),
        transaction: (lock) =>
          fencelock.transaction(pool, [new fencelock.Sequencer("first", 1n), lock], () => {}),
        sequencer: ({ name, token }) =>
          new fencelock.Sequencer(name, token).transaction(pool, () => {}),
        rollback: (lock) => lock.transaction(pool, () => Promise.reject(1)).catch(() => {}),
      }
      const options = { ttl: "60s", maxSilence: "30s" }
      const locks = {}
      for (const step in steps) {
        locks[step] = await fencelock.acquire("${unique()}/" + step, options)
      }
      locks.duration = await fencelock.acquire("${unique()}", { ...options, maxDuration: "30s" })
      skip(15)
      for (const step in steps) await steps[step](locks[step])
      locks.duration.progress()
      skip(15.1)
      console.log(Object.keys(locks).filter((step) => !locks[step].held).join())`

    assert.equal(await startProgram(t, source).line(), "get,rollback,duration")
  })

  it("does not count a slow start of a run against its limits", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("refuse", "POST", "/v1/runs/")

    const source = `${WITH_SKIP}
      import { once } from "node:events"
      import { setTimeout as sleep } from "node:timers/promises"
      const options = { ttl: "60s", maxSilence: "30s", maxDuration: "30s" }
      const run = fencelock.once("${unique()}", () => {}, { tick: new Date(${+TICK}), ...options })
      await once(process.stdin, "data")
      skip(15)
      await sleep(500)
      skip(15.1)
      console.log("skipped")
      console.log((await run).ran)`

    const runner = startProgram(t, source, { env: { FENCELOCK_HTTP: faults.url } })
    await eventually("it starts", async () => (await faults.requests("POST", "/v1/runs/")).length)
    runner.child.stdin.end("\n")
    await runner.line()

    await faults.heal()
    assert.equal(await runner.line(), "true")
  })

  it("shows its limits, and sends nothing if they are bad", async (t) => {
    const faults = await startProxy(t)
    const client = newClient(t, { endpoints: [faults.url] })

    for (const option of ["maxSilence", "maxDuration"]) {
      for (const bad of ["-1s", "0s", "999ms", "1000000h", 30_000, "30", null, true]) {
        const refusal = new RegExp(`^(Type|Range)Error: ${option}`)
        const options = { tick: TICK, [option]: bad }
        await assert.rejects(client.once(unique(), assert.fail, options), refusal)
      }
    }
    assert.deepEqual(await faults.requests("", ""), [])

    await client.lock(unique(), () => {}, { maxSilence: "30.5s", maxDuration: "1h" })
    const sent = JSON.stringify(await faults.requests("POST", "/v1/locks/"))
    assert.match(sent, /max_silence=30.5&max_duration=3600/)
  })

  it("writes its limits as Go does", () => {
    const texts = [1.1, 59.999, 60, 90.5, 3600, 90_061].map((maxDuration) => {
      const watchdog = Watchdog.start({ maxDuration })
      new BigInt64Array(watchdog.shared.duration.buffer).fill(0n)
      return watchdog.overdue().split(" ").at(-1)
    })
    assert.deepEqual(texts, ["1.1s", "59.999s", "1m0s", "1m30.5s", "1h0m0s", "25h1m1s"])
  })
})
