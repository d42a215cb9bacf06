// Repeated work slows down when it does not help, and ends with its purpose. In virtual time.

import assert from "node:assert/strict"
import { describe } from "node:test"
import { handshakeTurn } from "../node_modules/fencelock/lib/limiter.js"
import { Scope } from "../node_modules/fencelock/lib/time.js"
import { Transport } from "../node_modules/fencelock/lib/transport.js"
import { A, B, C, HANG, it, pass } from "./virtual.js"

const RELEASE = { method: "DELETE", path: "locks/a", expect: () => true }

async function connect(...hosts) {
  const transport = new Transport({ endpoints: hosts.map((host) => `http://${host}:2382`) })
  await transport.requireOneCluster()
  return transport
}

// Sends a request for at most some seconds, and resolves to whether it was answered.
async function send(transport, seconds) {
  const scope = new Scope([], seconds * 1000)
  const response = await transport.request(RELEASE, scope.signal).catch(() => {})
  scope.abort()
  return Boolean(response)
}

describe("a process that lags", () => {
  it("sends no duplicate because of that", async (sim) => {
    const transport = await connect(A, B, C)
    await sim.lagging(0.3, () => sim.during("", { delay: 1 }, () => send(transport, 5)))
    assert.equal(sim.seen("DELETE").length, 1)
  })

  it("begins one handshake in each round, and skips those that were aborted", async (sim) => {
    const aborted = new Scope()
    aborted.abort()
    const signals = [new Scope(), aborted, new Scope(), new Scope()].map(({ signal }) => signal)
    const turns = () => signals.map((signal) => handshakeTurn(signal).then(() => sim.now()))

    const times = await sim.lagging(1, () => Promise.all(turns()))
    const rounds = times.map((time) => Math.round(time - times[0]))
    assert.deepEqual(rounds, [0, 1, 1, 2])
  })

  it("gets past a hung member within a try", async (sim) => {
    const transport = await connect(A, B)
    const hung = () => sim.during("", { ...HANG, host: A }, () => send(transport, 5))
    assert(await sim.lagging(0.3, hung))
  })
})

describe("duplicates", () => {
  it("slow down while no member answers", async (sim) => {
    const transport = await connect(A, B, C)
    const counts = []
    for (let i = 0; i < 4; i++) {
      sim.exchanges = []
      await sim.during("", HANG, () => send(transport, 5))
      counts.push(sim.seen().length)
    }
    assert.deepEqual(counts, [6, 6, 6, 4])

    await send(transport, 5)
    assert.equal(transport.hedging.delay, 400)
  })

  it("do not slow down after refusals or short waits", async (sim) => {
    const transport = await connect(A, B, C)
    await sim.during("", HANG, async () => {
      await sim.during("", { host: C, status: 503 }, () => send(transport, 5))
      await send(transport, 2)
    })
    assert.equal(transport.hedging.delay, 400)
  })
})

describe("tries", () => {
  for (const hosts of [[A], [A, B, C]]) {
    for (const seconds of [8, 20]) {
      it(`outlast handshakes of ${seconds} s with ${hosts.length} members`, async (sim) => {
        const client = sim.client(...hosts)
        sim.handshakeTime = seconds
        while (!(await client.lock("a", () => true, { timeout: "0s" }).catch(() => false))) {
          assert(sim.now() < seconds + 10, `got no lock in ${sim.now()} s, want one`)
        }
        sim.handshakeTime = 0
        await pass(30)
      })
    }
  }
})

describe("a release", () => {
  it("is retried for as long as its session lives", async (sim) => {
    const client = sim.client(A, B)
    await client.acquire("other") // a session without claims would be ended instead
    const lock = await client.acquire("a")
    await sim.during("DELETE", HANG, async () => {
      await lock.release()
      await pass(300)
      assert(sim.now() - sim.times("DELETE locks").at(-1) <= 17)

      await sim.during("", HANG, async () => {
        await pass(35)
        sim.exchanges = []
        await pass(60)
      })
    })
    assert.deepEqual(sim.seen(), [])
  })
})
