// The slots, duplicates, probes and logins of requests, in virtual time.

import assert from "node:assert/strict"
import { getEventListeners } from "node:events"
import { writeFileSync } from "node:fs"
import { join } from "node:path"
import { describe } from "node:test"
import { Connections } from "../node_modules/fencelock/lib/http.js"
import { openJWTFile } from "../node_modules/fencelock/lib/jwt.js"
import { Scope, atMost, sleep } from "../node_modules/fencelock/lib/time.js"
import { Transport } from "../node_modules/fencelock/lib/transport.js"
import { temporaryDirectory } from "./support.js"
import { A, B, C, HANG, it, pass } from "./virtual.js"

const MIN_IN_FLIGHT = 8
const MAX_IN_FLIGHT = 64
const INSPECT = { method: "GET", path: "locks/a", expect: () => true }

function newTransport(hosts, jwt) {
  return new Transport({ endpoints: hosts.map((host) => `http://${host}:2382`), jwt })
}

// Sends a request for at most some seconds, and resolves to its response or its error.
async function send(transport, seconds = 60, request = INSPECT) {
  const scope = new Scope([], seconds * 1000)
  const outcome = await transport.request(request, scope.signal).catch((error) => error)
  scope.abort()
  return outcome
}

function burst(transport, count, seconds) {
  return Promise.all(Array.from({ length: count }, () => send(transport, seconds)))
}

describe("a burst", () => {
  const takeAll = (client, count) =>
    Promise.all(
      Array.from({ length: count }, (_, i) => client.lock(`n${i}`, () => {}, { timeout: "0s" })),
    )

  for (const [end, fault] of Object.entries({
    "an answer": { delay: 0.05 },
    "a timeout": HANG,
    "several failures": { status: 503 },
  })) {
    it(`starts with a few slots and gains more, also after ${end}`, async (sim) => {
      const transport = newTransport([A])
      await sim.during("", fault, () =>
        // The last requests give up first, while they are still queued.
        Promise.all([burst(transport, 20, 0.1), burst(transport, 3, 0.05)]),
      )
      await pass(5)

      const next = sim.during("", { delay: 0.4 }, () => burst(transport, 20))
      await pass(0.01)
      assert.equal(sim.open().length, MIN_IN_FLIGHT)
      await pass(0.3)
      assert.equal(sim.open().length, MIN_IN_FLIGHT + 1)
      await next
    })
  }

  for (const [state, fault] of Object.entries({ hangs: HANG, fails: { status: 503 } })) {
    it(`leaves a member that ${state} with the first answer of another`, async (sim) => {
      const transport = newTransport([A, B])
      await transport.requireOneCluster()
      await sim.during("", { ...fault, host: A }, () => burst(transport, 100))

      const hosts = sim.seen("GET locks").map(({ host }) => host)
      const wasted = hosts.filter((host) => host === A).length
      const want = fault === HANG ? MIN_IN_FLIGHT + 1 : MIN_IN_FLIGHT // it gains one slot in 0.4 s
      assert(wasted <= want, `got ${wasted} requests to that member, want at most ${want}`)
      assert(sim.now() <= 0.8, `got all answers in ${sim.now()} s, want at most 0.8`)
    })

    it(`that ${state} delays no holder, waiter or renewal`, async (sim) => {
      const client = sim.client()
      const lock = await client.acquire("held")
      sim.busy.add("busy")
      const waiter = client.lock("busy", () => sim.now())
      await pass(8)
      sim.busy.clear()

      await sim.during("POST locks/n", fault, async () => {
        const refused = assert.rejects(takeAll(client, 90), { name: "UnavailableError" })
        assert.equal(await waiter, 10) // with its second poll
        await lock.put("k", "v")
        await lock.release()
        assert.equal(sim.now(), 10)
        assert.deepEqual(sim.times("PUT sessions"), [10])
        await refused
      })
    })
  }

  it("gains no slots while its timers are late", async (sim, t) => {
    const { uptime } = process
    t.mock.method(process, "uptime", () => 2 * uptime())

    await sim.during("", HANG, () => burst(newTransport([A]), 20, 0.31))
    assert.equal(sim.seen().length, MIN_IN_FLIGHT)
  })

  it("sends nothing more while it times out", async (sim) => {
    const errors = await sim.during("", HANG, () => burst(newTransport([A]), 100, 0.1))
    assert.equal(sim.seen().length, MIN_IN_FLIGHT)
    assert.match(errors[0].message, /no answer/)
    assert.match(errors[MIN_IN_FLIGHT].message, /too many of this client's requests/)
  })

  it("soon uses all slots if the members are merely far away", async (sim) => {
    const answered = sim.during("", { delay: 0.35 }, () => burst(newTransport([A]), 300))
    await pass(1.805)
    assert.equal(sim.open().length, MAX_IN_FLIGHT)
    await answered
  })

  it("keeps its idle connections for as long as members answer", async (sim, t) => {
    const closeIdle = t.mock.method(Connections.prototype, "closeIdle")
    const transport = newTransport([A])

    await sim.during("GET", HANG, async () => {
      const slow = send(transport, 7)
      await pass(1.5)
      await send(transport, 1, { ...INSPECT, method: "DELETE" })
      await pass(1.5)
      assert.equal(closeIdle.mock.callCount(), 0)

      await slow
      assert.equal(closeIdle.mock.callCount(), 1)
    })
  })
})

describe("requests", () => {
  it("leave no attempt and no listener behind", async (sim) => {
    const transport = newTransport([A, B])
    const { signal } = new Scope()
    await transport.request(INSPECT, signal)
    const listeners = getEventListeners(signal, "abort").length

    await sim.during("", { ...HANG, host: A }, () => transport.request(INSPECT, signal))
    await sim.during("", HANG, () => send(transport, 1))
    assert.equal(sim.open().length, 1) // the slower attempt of the request that was answered
    await pass(5)
    assert.deepEqual(sim.open(), [])

    await transport.requestRenewal(INSPECT, 10_000, signal)
    await atMost(10_000, sleep(1, signal))
    assert.equal(getEventListeners(signal, "abort").length, listeners)
  })

  it("are delayed only once by each member that hangs", async (sim) => {
    const transport = newTransport([A, B])
    const times = []
    for (const host of [A, B, A, B]) {
      for (let i = 0; i < 3; i++) await sim.during("", { ...HANG, host }, () => send(transport))
      times.push(sim.now())
    }

    assert.deepEqual(times, [0.4, 0.8, 1.2, 1.6])
  })

  it("avoid a member at which a single attempt has failed", async (sim) => {
    const transport = newTransport([A, B])
    const once = () => transport.requestOnce(INSPECT, new Scope().signal).catch((error) => error)

    for (const host of [A, B, A]) {
      await sim.during("", { ...HANG, host }, async () => {
        assert.match((await once()).message, /no answer/)
        assert.equal((await once()).status, 204)
      })
    }
  })

  it("that poll are probed for as long as they last", async (sim) => {
    const transport = newTransport([A, B, C])
    const polled = () => sim.open("GET locks").map(({ host }) => host)

    for (const [host, next] of [
      [A, B],
      [B, C],
    ]) {
      await sim.during("GET locks", HANG, async () => {
        const poll = send(transport, 10, { ...INSPECT, wait: 60_000 })
        await pass(5)
        assert.deepEqual(polled(), [host])

        await sim.during("", { ...HANG, host }, () => pass(2))
        assert.deepEqual(polled(), [host, next])
        await poll
      })

      sim.exchanges = []
      await pass(5)
      assert.deepEqual(sim.seen(), [])
    }
  })

  it("ask an absent member for its cluster once in every interval", async (sim) => {
    const transport = newTransport([A, B])
    sim.foreign.add(B)
    await sim.during("", { host: B, status: 503 }, async () => {
      for (let i = 0; i < 12; i++) {
        await transport.requireOneCluster()
        await pass(4)
      }
    })
    assert.deepEqual(sim.times("GET cluster"), [0, 0, 12, 24, 36])

    await transport.requireOneCluster() // it starts a survey, but does not wait for it
    await pass(1)
    await assert.rejects(transport.requireOneCluster(), /two clusters/)
  })
})

describe("slow members", () => {
  const take = (client, name = "a") => client.lock(name, () => {}, { timeout: "0s" })

  for (const hosts of [[A], [A, B, C]]) {
    for (const delay of [0.6, 2.2, 3.5]) {
      it(`get few duplicates if ${hosts.length} of them take ${delay} s`, async (sim) => {
        const client = sim.client(...hosts)
        const writes = () => sim.seen("POST").length + sim.seen("DELETE").length
        const slowly = (step) =>
          sim.during("POST locks", { delay }, () => sim.during("DELETE", { delay }, step))

        await slowly(() => take(client))
        for (let i = 0; i < 10; i++) {
          const before = writes()
          // Reads and renewals are still prompt.
          await slowly(() => client.lock("a", (lock) => lock.get("k"), { timeout: "0s" }))
          assert(writes() - before <= 3, `got ${writes() - before} requests, want at most 3`)
        }

        const abandoned = sim.seen().filter((exchange) => exchange.abandoned)
        assert.deepEqual(abandoned, [])
      })
    }
  }

  for (const hosts of [[A], [A, B, C]]) {
    for (const delay of [0.6, 0.9, 2.2, 3.5]) {
      it(`cost no try if ${hosts.length} took ${delay} s and connections drop`, async (sim) => {
        const client = sim.client(...hosts)
        const fillPools = () => Promise.all([..."abcdefgh"].map((name) => take(client, name)))
        await take(client)

        for (let i = 0; i < 2; i++) {
          await sim.during("", { delay }, fillPools)
          await pass(delay) // the slower attempts end
          sim.dropConnections()

          const began = sim.now()
          await take(client)
          assert(sim.now() - began < 5, `got a lock in ${sim.now() - began} s, want less than 5`)
        }
      })
    }
  }

  it("are left once another has recovered", async (sim) => {
    const client = sim.client(A, B)
    for (const host of [A, B]) {
      await sim.during("DELETE", { delay: 2.2 }, () => take(client))
      await sim.during("", { host, delay: 2.2 }, async () => {
        for (let i = 0; i < 4; i++) await take(client)

        const began = sim.now()
        await take(client)
        assert(sim.now() - began < 0.2, `got a lock in ${sim.now() - began} s, want it at once`)
      })
    }
  })

  it("are not forgotten when a poll ends on time", async (sim) => {
    const transport = newTransport([A, B])
    await sim.during("GET locks", { delay: 2.2 }, () => send(transport))

    const poll = { ...INSPECT, method: "POST", query: { wait: 10 }, wait: 10_000 }
    await sim.during("POST locks", { status: 423 }, () => send(transport, 60, poll))
    assert.equal(transport.hedging.delay, 4000)
  })

  it("are not inferred from the time in a queue", async (sim) => {
    const transport = newTransport([A, B])
    const poll = { ...INSPECT, wait: 10_000 }
    await sim.during("GET locks", { delay: 8 }, () => send(transport, 60, poll))

    await sim.during("", { ...HANG, host: A }, () => send(transport))
    assert.equal(sim.now(), 8.4)
  })
})

describe("a write", () => {
  for (const [state, fault] of Object.entries({ applied: HANG, lost: { status: 503 } })) {
    it(`that was ${state} without an answer is retried until it is decided`, async (sim) => {
      const uncertain = { name: "UncertainError" }
      const lock = await sim.client().acquire("a")
      await sim.during("POST commit", fault, () => assert.rejects(lock.put("old", "v"), uncertain))

      for (const next of [fault, { status: 403 }, { status: 403 }]) {
        await sim.during("POST commit", next, () => assert.rejects(lock.get("old"), uncertain))
      }

      sim.exchanges = []
      await lock.put("new", "v")
      await lock.get("new")
      const keys = sim.seen("POST commit").map(({ body }) => body.locks[0].changes[0].key)
      assert.deepEqual(keys, ["old", "new"])
    })
  }

  it("that was refused is not applied later", async (sim) => {
    const lock = await sim.client().acquire("a")
    const refused = sim.during("POST commit", { status: 403 }, () => lock.put("k", "v"))
    await assert.rejects(refused, { name: "DeniedError" })

    await lock.get("k")
    assert.equal(sim.seen("POST commit").length, 1)
  })
})

describe("a JWT", () => {
  // Returns a file with a JWT, and a function that sends a request and returns each attempt's JWT.
  function logIn(sim, t) {
    const file = join(temporaryDirectory(t), "jwt")
    writeFileSync(file, "a.b.1")
    const transport = newTransport([A], openJWTFile(file))

    const logins = async () => {
      sim.exchanges = []
      await send(transport, 0.1)
      return sim.seen().map(({ headers }) => headers.Authorization.split(" ")[1])
    }
    return { file, logins }
  }

  it("is tried until it works, after each rotation", async (sim, t) => {
    const { file, logins } = logIn(sim, t)
    for (const [old, next] of [
      ["a.b.1", "a.b.2"],
      ["a.b.2", "a.b.3"],
    ]) {
      writeFileSync(file, next)
      sim.refusedJWT = next
      for (let i = 0; i < 2; i++) {
        assert.deepEqual(await logins(), [next, old])
        await pass(6)
        assert.deepEqual(await logins(), [old])
        await pass(6)
      }

      sim.refusedJWT = undefined
      for (let i = 0; i < 2; i++) assert.deepEqual(await logins(), [next])
    }
  })

  it("is dropped if it expires between two trials of its successor", async (sim, t) => {
    const { file, logins } = logIn(sim, t)
    writeFileSync(file, "a.b.2")
    sim.refusedJWT = "a.b.2"
    await logins()

    sim.refusedJWT = "a.b.1"
    assert.deepEqual(await logins(), ["a.b.1", "a.b.2"])
  })
})
