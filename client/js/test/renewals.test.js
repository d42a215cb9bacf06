// The renewal worker's work over many renewals, in virtual time. One is due every 10 s.

import assert from "node:assert/strict"
import { once } from "node:events"
import { describe } from "node:test"
import { OverdueError } from "fencelock"
import { A, B, C, HANG, it, pass } from "./virtual.js"

const RENEW = "PUT sessions"
const OUTAGES = { silence: HANG, failure: { status: 503 }, refusal: { status: 401 } }

describe("a session", () => {
  for (const [outage, fault] of Object.entries(OUTAGES)) {
    it(`counts from its last successful send before a lasting ${outage}`, async (sim) => {
      const lock = await sim.client().acquire("a")
      await sim.during(RENEW, { delay: 0.3 }, () => pass(45))
      assert.deepEqual(sim.times(RENEW), [10, 20, 30, 40])

      await sim.during(RENEW, fault, () => once(lock.signal, "abort"))
      assert.equal(sim.now(), 40 + 27)

      sim.exchanges = []
      await pass(30)
      assert.deepEqual(sim.seen(RENEW), [])
    })

    it(`outlasts one ${outage} after another`, async (sim) => {
      const lock = await sim.client(A, B).acquire("a")
      for (let i = 0; i < 4; i++) {
        await sim.during(RENEW, fault, () => pass(11))
        await pass(30)
        assert.equal(lock.held, true)
      }

      assert.deepEqual(sim.open(RENEW), [])
      if (fault !== HANG) assert.equal(sim.warnings.length, 4)
    })
  }

  it("holds duplicates back only after a slow renewal", async (sim) => {
    await sim.client(A, B, C).acquire("a")
    await pass(5)

    const attempts = []
    for (const delay of [0.6, 0.6, 0, 0.6, 0.6]) {
      sim.exchanges = []
      await sim.during(RENEW, { delay }, () => pass(10))
      attempts.push(sim.seen(RENEW).length)
    }

    assert.deepEqual(attempts, [2, 1, 1, 2, 1])
  })

  it("follows a name each time that it moves", async (sim) => {
    const lock = await sim.client("members.test").acquire("a")
    for (const next of [B, C, A]) {
      const [host] = sim.addresses
      sim.addresses = [next]

      await sim.during("", { ...HANG, host }, () => pass(40))
      assert.equal(lock.held, true)
    }
  })

  for (const listsClaims of [true, false]) {
    it(`notices every break ${listsClaims ? "with" : "without"} lists of claims`, async (sim) => {
      const within = listsClaims ? 11 : 41
      sim.listsClaims = listsClaims
      const client = sim.client()
      const healthy = await client.acquire("healthy")

      for (const name of ["a", "b"]) {
        const lock = await client.acquire(name)
        await pass(within) // the cluster confirms the lock at least once

        sim.held.delete(lock.sequencer)
        await sim.during("GET verify", HANG, () => pass(within))
        await pass(within)
        assert.deepEqual([lock.held, healthy.held], [false, true])
      }
    })
  }

  it("verifies its claims after each interval without a list", async (sim) => {
    await sim.client().acquire("a")
    await pass(25)

    sim.listsClaims = false
    await pass(90)
    assert.deepEqual(sim.times("GET verify"), [50, 80, 110])
  })

  it("ends only after a whole interval without a claim", async (sim) => {
    const client = sim.client()
    for (const seconds of [1, 1, 31]) {
      await client.lock("a", () => pass(seconds))
      await pass(10)
    }
    await pass(40)
    assert.deepEqual(sim.times("DELETE sessions"), [70])
    assert.equal(sim.times(RENEW).at(-1), 70)

    const lock = await client.acquire("a")
    await pass(40)
    assert.equal(lock.held, true)
  })

  it("stops verifying a late release once that is answered", async (sim) => {
    const lock = await sim.client().acquire("a")
    await sim.during("", HANG, async () => {
      const releasing = lock.release()
      await pass(5.5)
      assert.equal(sim.open("GET verify").length, 1)

      await sim.during("DELETE locks", {}, () => releasing)
      assert.deepEqual(sim.open("GET verify"), [])
    })
  })

  it("retries a refused release, takes no more claims, and ends with its last", async (sim) => {
    const client = sim.client()
    const last = await client.acquire("last")
    await sim.during("DELETE locks", { status: 403 }, async () => {
      await client.lock("a", () => {})
      await pass(20)
    })
    await pass(6)
    assert.deepEqual(sim.times("DELETE locks"), [0, 10, 20, 30])

    const next = await client.acquire("next")
    await last.release()
    await pass(1)
    assert.deepEqual(sim.times("DELETE sessions"), [31])
    assert.equal(next.held, true)
  })
})

describe("the renewal worker", () => {
  it("gives up each lock after its latest progress, and none that was released", async (sim) => {
    const client = sim.client()
    await client.lock("released", () => {}, { maxSilence: "5s" })

    for (const name of ["a", "b"]) {
      const lock = await client.acquire(name, { maxSilence: "5s" })
      for (let i = 0; i < 3; i++) {
        await pass(4)
        lock.progress()
      }
      await pass(8)
    }

    assert.deepEqual(sim.times("POST break"), [17, 37])
    assert.deepEqual(sim.times("DELETE locks"), [0, 17, 37])
  })

  for (const limit of ["maxSilence", "maxDuration"]) {
    it(`enforces a job's ${limit} after a slow start`, async (sim) => {
      const options = { tick: new Date(0), [limit]: "1s" }
      const run = () => sim.client().once("a", () => pass(5), options)

      await assert.rejects(sim.during("POST runs", { delay: 1.9 }, run), OverdueError)
      assert.deepEqual(sim.times("POST break"), [2.9])
    })
  }
})
