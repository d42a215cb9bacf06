// What a wait for a lock gives back when it ends, in virtual time.

import assert from "node:assert/strict"
import { describe } from "node:test"
import { DeniedError, LockedError, UnavailableError } from "fencelock"
import { A, B, HANG, it, pass } from "./virtual.js"

const LANES = 128

function abortAfter(seconds) {
  const controller = new AbortController()
  pass(seconds).then(() => controller.abort())
  return controller.signal
}

describe("a waiter", () => {
  for (const [end, fault] of Object.entries({
    "a busy lock": {},
    silence: HANG,
    "a refusal": { status: 403 },
    "a break": { status: 409, problem: "not-held", delay: 0.3 },
  })) {
    it(`frees its lane and its place in the session after ${end}`, async (sim) => {
      const client = sim.client()
      sim.busy.add("a")
      await sim.during("POST locks", fault, async () => {
        await assert.rejects(client.acquire("a", { timeout: "2s" }))
        await assert.rejects(client.acquire("a", { signal: abortAfter(1) }))
      })

      await client.lock("b", () => client.lock("c", () => {}))
      const lanes = sim.seen("POST locks").map(({ query }) => query.request % LANES)
      assert.deepEqual(lanes.slice(-2), [1, 2])

      await pass(21)
      assert.equal(sim.seen("DELETE sessions").length, 1)
    })
  }

  it("opens a session after others have failed to", async (sim) => {
    const client = sim.client()
    const refused = sim.during("POST sessions", { status: 401 }, () => client.acquire("a"))
    await assert.rejects(refused, DeniedError)

    const opener = assert.rejects(client.acquire("a", { signal: abortAfter(2) }))
    const follower = client.acquire("b", { timeout: "10s" })
    await sim.during("POST sessions", HANG, () => pass(1))

    await opener
    assert.equal((await follower).held, true)
  })

  it("warns of each lasting outage, and blames none that is over", async (sim) => {
    sim.busy.add("a")
    const waiting = sim.client().acquire("a", { timeout: "90s" })
    for (let i = 0; i < 2; i++) {
      await sim.during("POST locks", { status: 503 }, () => pass(15))
      await pass(15)
    }

    // Without an answer to the last poll, the error depends on what the waiter remembers.
    await pass(19)
    await sim.during("POST locks", HANG, () => assert.rejects(waiting, LockedError))
    assert.equal(sim.warnings.length, 2)
  })

  it("does not blame the holder for an outage that follows its answer", async (sim) => {
    sim.busy.add("a")
    const waiting = sim.client().acquire("a", { timeout: "20s" })
    await pass(1)

    await sim.during("POST locks", { status: 503 }, () => assert.rejects(waiting, UnavailableError))
  })

  for (const [outage, fault] of Object.entries({
    hangs: HANG,
    fails: { status: 503, delay: 0.3 },
  })) {
    for (const timeout of ["11s", "18s", "60s"]) {
      for (const [host, error] of [
        [undefined, UnavailableError],
        [A, LockedError],
      ]) {
        it(`gets ${error.name} after ${timeout} if ${host ?? "every member"} ${outage}`, async (sim) => {
          sim.busy.add("a")
          const waiting = sim.client(A, B).acquire("a", { timeout })
          await pass(9.9)

          await sim.during("", { ...fault, host }, () => assert.rejects(waiting, error))
        })
      }
    }
  }

  it("keeps the lock beyond the timeout and the signal of its wait", async (sim) => {
    sim.busy.add("a")
    const waiting = sim.client().acquire("a", { timeout: "20s", signal: abortAfter(15) })
    await sim.during("POST locks", { status: 503 }, () => pass(1))
    await pass(1)
    sim.busy.clear()

    const lock = await waiting
    await pass(30)
    assert.equal(lock.held, true)
    assert.deepEqual(sim.warnings, [])
  })

  it("goes on once the lock under which it was started is released", async (sim) => {
    const client = sim.client()
    let waiting
    await client.lock("a", () => {
      sim.busy.add("a")
      waiting = client.acquire("a", { timeout: "1h" }).catch((error) => error)
    })

    await pass(15)
    sim.busy.clear()
    assert.equal((await waiting).held, true)
  })
})
