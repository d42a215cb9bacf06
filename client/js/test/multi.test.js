import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { LockedError } from "fencelock"
import {
  awaitAbort,
  awaitFree,
  awaitWaiters,
  breakLock,
  newClient,
  retryUntilAnswered,
  startProxy,
  unique,
} from "./support.js"

// Returns two names in the order of UTF-8, which UTF-16 reverses.
function twoNames() {
  const prefix = unique()
  return [`${prefix}/\uff21`, `${prefix}/\u{1f512}`]
}

const NOT_RUN = { name: "LostError", completed: false, message: /has not run/ }

const never = () => assert.fail("the function has run")
const awaitAllFree = (names) => Promise.all(names.map(awaitFree))

describe("several locks", { concurrency: 4 }, () => {
  it("are taken in the order of their bytes, and passed in the caller's", async (t) => {
    const names = twoNames()
    const [second, first] = await newClient(t).lockAll([names[1], names[0]], (locks) => locks)

    assert.deepEqual([first.name, second.name], names)
    assert(BigInt(first.token) < BigInt(second.token))
    await awaitAllFree(names)
  })

  it("refuse mistakes before any request", async (t) => {
    const client = newClient(t, { endpoints: "127.0.0.1:1" })
    for (const [names, message] of [
      [["a", "b", "a"], /named twice/],
      [["a", "b#"], /not the name of a lock/],
      [[], /1 to 100 locks/],
      ["ab", /an array/],
    ]) {
      await assert.rejects(client.lockAll(names, never, { timeout: "0s" }), message)
    }
  })

  it("are all released if one is busy, or the wait is aborted", async (t) => {
    const client = newClient(t)
    const names = twoNames()
    await client.acquire(names[1])

    const attempt = () => client.lockAll(names, never, { timeout: "0s" })
    await assert.rejects(retryUntilAnswered(attempt), LockedError)
    await awaitFree(names[0])

    const stop = new AbortController()
    const waiting = client.lockAll(names, never, { signal: stop.signal })
    await awaitWaiters(names[1], 1)
    stop.abort()
    await assert.rejects(waiting, { name: "AbortError" })
    await awaitFree(names[0])
  })

  it("have one timeout", async (t) => {
    const prefix = unique()
    const [slow, busy] = [`${prefix}/a`, `${prefix}/b`]
    await newClient(t).acquire(busy)
    const proxy = await startProxy(t)
    await proxy.inject("late-answer", "POST", `/v1/locks/${slow}`, { seconds: 1 })

    const client = newClient(t, { endpoints: proxy.url })
    const attempt = () => client.lockAll([slow, busy], never, { timeout: "900ms" })
    await assert.rejects(retryUntilAnswered(attempt), LockedError)

    const requests = await proxy.requests("POST", `/v1/locks/${busy}`)
    const waits = requests.map(({ query }) => new URLSearchParams(query).get("wait"))
    assert.deepEqual(new Set(waits), new Set(["0"]))
  })

  it("run nothing after a break that no renewal has found", async (t) => {
    const client = newClient(t)
    const names = twoNames()
    const holder = await client.acquire(names[1])
    const refused = assert.rejects(client.lockAll(names, never), NOT_RUN)

    await awaitWaiters(names[1], 1)
    await breakLock(names[0])
    await holder.release()
    await refused
    await awaitAllFree(names)
  })

  it("stop waiting once a loss is known", async (t) => {
    const names = twoNames()
    await newClient(t).acquire(names[1])
    const waiting = newClient(t).lockAll(names, never, { ttl: "6s", timeout: "30s" })
    const refused = assert.rejects(waiting, NOT_RUN)

    await awaitWaiters(names[1], 1)
    await breakLock(names[0])
    await refused
    await awaitWaiters(names[1], 0)
  })

  it("start their limits with the function", async (t) => {
    const client = newClient(t)
    const names = twoNames()
    const holder = await client.acquire(names[1])
    const outlast = (locks) => Promise.all(locks.map(({ signal }) => awaitAbort(signal)))
    const waiting = client.lockAll(names, outlast, { maxSilence: "2s", maxDuration: "2s" })
    const overdue = assert.rejects(waiting, { name: "OverdueError", completed: true })

    await awaitWaiters(names[1], 1)
    const later = await client.acquire(unique(), { maxDuration: "2s" })
    await awaitAbort(later.signal)
    await holder.release()
    await overdue
  })

  it("are not verified if they were free", async (t) => {
    const proxy = await startProxy(t)
    await newClient(t, { endpoints: proxy.url }).lockAll(twoNames(), () => {})
    assert.deepEqual(await proxy.requests("GET", "/v1/verify/"), [])
  })

  it("are released in the background if the call fails in an outage", async (t) => {
    const names = twoNames()
    await newClient(t).acquire(names[1])
    const proxy = await startProxy(t)
    await proxy.inject("hang", "DELETE", `/v1/locks/${names[0]}`)

    const client = newClient(t, { endpoints: proxy.url })
    const stop = new AbortController()
    const waiting = client.lockAll(names, never, { signal: stop.signal })
    await awaitWaiters(names[1], 1)
    const began = performance.now()
    stop.abort()
    await assert.rejects(waiting, { name: "AbortError" })
    assert(performance.now() - began < 5000, "it has waited as long as a release does")

    await proxy.heal()
    await awaitFree(names[0])
  })

  it("say whether the function has completed, whichever is lost", async (t) => {
    const client = newClient(t)
    for (const broken of [[0], [1], [0, 1]]) {
      for (const completed of [true, false]) {
        const names = twoNames()
        const call = client.lockAll(names, async () => {
          for (const index of broken) await breakLock(names[index])
          if (!completed) throw new Error("connection reset")
        })

        await assert.rejects(call, { name: "LostError", completed })
        await awaitAllFree(names)
      }
    }
  })

  it("have not completed if an inner lock is lost", async (t) => {
    const client = newClient(t)
    const inner = () => client.lock(unique(), ({ name }) => breakLock(name))
    await assert.rejects(client.lockAll(twoNames(), inner), { name: "LostError", completed: false })
  })
})
