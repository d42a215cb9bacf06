import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { LockedError } from "fencelock"
import {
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

  it("run nothing if one is lost during the wait", async (t) => {
    const client = newClient(t)
    const names = twoNames()
    const holder = await client.acquire(names[1])
    const waiting = client.lockAll(names, never, { maxDuration: "1s" })
    const refused = assert.rejects(waiting, (error) => {
      return error.name === "OverdueError" && !error.completed && !error.cause
    })

    await awaitWaiters(names[1], 1)
    await awaitFree(names[0])
    await holder.release()
    await refused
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
