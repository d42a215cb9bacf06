// What a wait for a lock gives back when it ends, in virtual time.

import assert from "node:assert/strict"
import { describe } from "node:test"
import { DeniedError, LockedError, UnavailableError } from "fencelock"
import { A, B, HANG, it, pass } from "./virtual.js"

const DEDUP_SLOTS = 128

function abortAfter(seconds) {
  const controller = new AbortController()
  pass(seconds).then(() => controller.abort())
  return controller.signal
}

/** Lets a client learn that a lock is contended, and leaves the lock free. */
async function refuse(sim, client, name) {
  sim.busy.add(name)
  await assert.rejects(client.acquire(name, { timeout: "0s" }), LockedError)
  sim.busy.delete(name)
}

describe("a waiter", () => {
  for (const [end, fault] of Object.entries({
    "a busy lock": {},
    silence: HANG,
    "a refusal": { status: 403 },
    "a break": { status: 409, problem: "not-held", delay: 0.3 },
  })) {
    it(`frees its deduplication slot and its place in the session after ${end}`, async (sim) => {
      const client = sim.client()
      sim.busy.add("a")
      await sim.during("POST locks", fault, async () => {
        await assert.rejects(client.acquire("a", { timeout: "2s" }))
        await assert.rejects(client.acquire("a", { signal: abortAfter(1) }))
      })

      await client.lock("b", () => client.lock("c", () => {}))
      const slots = sim.seen("POST locks").map(({ query }) => query.request % DEDUP_SLOTS)
      assert.deepEqual(slots.slice(-2), [1, 2])

      await pass(21)
      assert.equal(sim.seen("DELETE sessions").length, 1)
    })
  }

  const waits = (sim) => sim.seen("POST locks").map(({ query }) => Number(query.wait))

  it("keeps the place that its first request has taken", async (sim) => {
    sim.busy.add("a")
    await assert.rejects(sim.client().acquire("a", { timeout: "15s" }), LockedError)
    assert.deepEqual(waits(sim).map(Math.round), [0, 10, 5])
    assert.equal(new Set(sim.seen("POST locks").map(({ query }) => query.request)).size, 1)
  })

  it("waits with its first request only for a lock that was refused lately", async (sim) => {
    const client = sim.client()
    await refuse(sim, client, "a")
    await pass(30)
    await refuse(sim, client, "b")
    for (const name of ["a", "b", "c"]) await client.lock(name, () => {})
    await pass(31)
    for (const name of ["a", "b"]) await client.lock(name, () => {})
    assert.deepEqual(waits(sim), [0, 0, 1, 1, 0.01, 0.01, 1])
  })

  it("takes a free lock past a hung member as soon as a try does", async (sim) => {
    const client = sim.client(A, B)
    await client.acquire("a")
    const [{ host }] = sim.seen("POST locks")
    await sim.during("POST locks", { ...HANG, host }, () => client.acquire("b"))
    assert(sim.now() <= 0.5, `got the lock at ${sim.now()} s`)
  })

  for (const [state, fault] of Object.entries({
    "behind a holder": { status: 423 },
    "over its quota": { status: 429, problem: "waiting" },
  })) {
    it(`gets LockedError at a short timeout ${state}`, async (sim) => {
      const attempt = () => sim.client().acquire("a", { timeout: "400ms" })
      await sim.during("POST locks", fault, () => assert.rejects(attempt, LockedError))
      assert(sim.now() >= 0.4 && sim.now() <= 0.7, `got an end after ${sim.now()} s`)
    })
  }

  it("gets LockedError if opening its session has taken most of its time", async (sim) => {
    const client = sim.client()
    await refuse(sim, client, "a")
    await pass(30) // the idle session is closed
    sim.busy.add("a")
    const refused = assert.rejects(client.acquire("a", { timeout: "6s" }), LockedError)
    await sim.during("POST sessions", { status: 503 }, () => pass(5.2))
    await sim.during("POST locks", { delay: 0.09 }, () => refused)
  })

  it("leaves a hung member after its first request", async (sim) => {
    const client = sim.client(A, B)
    await client.acquire("a")
    await refuse(sim, client, "b")
    const [{ host }] = sim.seen("POST locks")

    await sim.during("POST locks", { ...HANG, host }, async () => {
      await client.acquire("b")
      const began = sim.now()
      await client.acquire("c")
      assert(began <= 1.5 && sim.now() === began, `got the locks at ${began} and ${sim.now()} s`)
    })
  })

  it("gets past a hung member in time, even if the others have been slow", async (sim) => {
    const client = sim.client(A, B)
    await refuse(sim, client, "b")
    await sim.during("DELETE", { delay: 2.2 }, () => client.lock("a", () => {}))
    await sim.during("POST locks", { delay: 0.5 }, async () => {
      const { host } = sim.seen("DELETE locks")[0]
      await sim.during("", { ...HANG, host }, () => client.acquire("b", { timeout: "2s" }))
    })
  })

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
          await pass(25) // the attempts to open a new session stay open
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

describe("a crowd of waiters", () => {
  const MAX_QUEUED = 8

  // Resolves to the names of the errors with which some calls end, or to "held".
  async function outcomes(client, count, options) {
    const call = () => client.lock("a", () => "held", options).catch((error) => error.name)
    return [...new Set(await Promise.all(Array.from({ length: count }, call)))]
  }

  it("has only a few claims in the cluster, and is served in order", async (sim) => {
    const client = sim.client()
    sim.busy.add("a")
    const served = []
    const call = (_, i) => client.lock("a", () => served.push(i), { timeout: "1h" })
    const crowd = Array.from({ length: 30 }, call)
    const canceled = outcomes(client, 2 * MAX_QUEUED, { signal: abortAfter(1) })
    await pass(2)
    assert.deepEqual(await canceled, ["AbortError"])
    assert.equal(sim.open("POST locks").length, MAX_QUEUED)

    sim.busy.clear()
    await Promise.all(crowd)
    assert.deepEqual(served, [...crowd.keys()])
  })

  for (const timeout of ["0s", "3s"]) {
    it(`shares its last attempts after a timeout of ${timeout}`, async (sim) => {
      const client = sim.client()
      sim.busy.add("a")
      const first = outcomes(client, 1, { timeout: "20s" }) // so both crowds find the same queue

      for (let i = 0; i < 2; i++) {
        const before = sim.seen("POST locks").length
        await sim.during("POST locks", { delay: 0.09 }, async () => {
          assert.deepEqual(await outcomes(client, 300, { timeout }), ["LockedError"])
        })
        assert(sim.seen("POST locks").length - before <= 5 * MAX_QUEUED)
      }
      await first
    })
  }

  for (const [outage, fault] of Object.entries({ hangs: HANG, fails: { status: 503 } })) {
    it(`does not blame the holder if the cluster ${outage}`, async (sim) => {
      const client = sim.client()
      sim.busy.add("a")
      const first = outcomes(client, MAX_QUEUED, { timeout: "20s" })
      assert.deepEqual(await outcomes(client, 20, { timeout: "1s" }), ["LockedError"])

      const began = sim.now()
      await sim.during("", fault, async () => {
        assert.deepEqual(await outcomes(client, 100, { timeout: "3s" }), ["UnavailableError"])
      })
      assert(sim.now() - began < 3 + 5 + 1.5, `got an end after ${sim.now() - began} s`)
      await first
    })
  }

  it("takes no refusal for the answer to a later try, or to a reader", async (sim) => {
    const client = sim.client()
    sim.busy.add("a")
    const first = outcomes(client, MAX_QUEUED, { timeout: "20s" })
    await pass(2)

    // The lock is freed while the refusals of eight tries are on their way.
    await sim.during("POST locks", { delay: 0.09 }, async () => {
      const refused = outcomes(client, MAX_QUEUED, { timeout: "0s" })
      await pass(0.05)
      sim.busy.clear()
      assert.deepEqual(await outcomes(client, 1, { timeout: "0s" }), ["held"])
      assert.deepEqual(await refused, ["LockedError"])
    })

    const began = sim.now()
    assert.deepEqual(await outcomes(client, 1, { shared: true, timeout: "3s" }), ["held"])
    assert(sim.now() - began < 1, "got a reader behind this client's writers")
    await first
  })

  it("opens few connections for a burst of locks, again and again", async (sim) => {
    const client = sim.client()
    for (let i = 0; i < 90; i++) await refuse(sim, client, `n${i}`)
    for (let round = 0; round < 2; round++) {
      const take = (_, i) => client.lock(`n${i}`, () => {})
      const burst = () => Promise.all(Array.from({ length: 90 }, take))
      const taken = sim.during("POST locks", { delay: 0.1 }, burst)
      await pass(0.05)
      assert.equal(sim.open("POST locks").length, 2 * MAX_QUEUED)
      await taken
      await pass(6) // the client forgets the slots that it has gained
    }
  })

  it("is not overtaken while it waits for a connection", async (sim) => {
    const client = sim.client()
    await refuse(sim, client, "late")
    await sim.during("POST locks", { delay: 0.1 }, async () => {
      const burst = Array.from({ length: 90 }, (_, i) => client.lock(`n${i}`, () => {}))
      await pass(0.15)
      await Promise.all([...burst, client.lock("late", () => {})])
    })
    assert.equal(sim.seen("POST locks").at(-1).line, "POST locks/late")
  })

  it("delays no free lock", async (sim) => {
    const client = sim.client()
    sim.busy.add("a")
    const crowd = outcomes(client, 30, { timeout: "5s" })
    await pass(0.01)
    await client.lock("b", () => {})
    assert.equal(sim.now(), 0)
    await crowd
  })

  it("has a claim in the cluster for each reader", async (sim) => {
    sim.busy.add("a")
    const readers = outcomes(sim.client(), 3 * MAX_QUEUED, { shared: true, timeout: "5s" })
    await pass(2)
    assert.equal(sim.open("POST locks").length, 3 * MAX_QUEUED)
    await readers
  })

  it("shares no other error of a last attempt", async (sim) => {
    const client = sim.client()
    sim.busy.add("a")
    const first = outcomes(client, MAX_QUEUED, { timeout: "20s" })
    await pass(2)

    await sim.during("POST locks", { status: 403, delay: 0.09 }, async () => {
      assert.deepEqual(await outcomes(client, 30, { timeout: "0s" }), ["DeniedError"])
    })
    await first
  })

  it("loses no place to callers that have given up", async (sim) => {
    const client = sim.client()
    sim.busy.add("a")
    const first = outcomes(client, MAX_QUEUED, { timeout: "1h" })
    assert.deepEqual(await outcomes(client, MAX_QUEUED, { timeout: "1s" }), ["LockedError"])
    const last = outcomes(client, 1, { timeout: "5m" })

    const began = sim.now()
    sim.busy.clear()
    assert.deepEqual([await first, await last], [["held"], ["held"]])
    assert(sim.now() - began < 30, `got the free lock after ${sim.now() - began} s`)
  })

  it("stops waiting when the client is closed", async (sim) => {
    const client = sim.client()
    sim.busy.add("a")
    const crowd = outcomes(client, 30, { timeout: "1h" })
    await pass(2)
    await client.close()
    assert.deepEqual(await crowd, ["FencelockError"])
  })
})
