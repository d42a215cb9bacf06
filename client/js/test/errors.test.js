// Two faults in one call: the second never hides that a write may have been applied.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { UncertainError } from "fencelock"
import {
  breakLock,
  eventually,
  members,
  newClient,
  startProxy,
  unique,
  writeAsService,
} from "./support.js"

const tick = new Date("2026-01-31T02:00:00Z")

const refusals = [
  { status: 401, problem: "login" },
  { status: 403, problem: "denied" },
  { status: 409, problem: "stale" },
  { status: 409, problem: "not-held" },
  { status: 507, problem: "full" },
  { status: 403 }, // from a proxy
]

async function behindProxy(t) {
  const faults = await startProxy(t)
  return { faults, client: newClient(t, { endpoints: faults.url }) }
}

describe("an unknown outcome", { concurrency: 4 }, () => {
  for (const refusal of refusals) {
    const name = refusal.problem ?? "of a proxy"

    it(`of a write outlasts the refusal ${name}`, async (t) => {
      const { faults, client } = await behindProxy(t)
      const lock = await client.acquire(unique())
      await faults.inject("refuse", "POST", "/v1/commit", refusal)
      await faults.inject("lose-answer", "POST", "/v1/commit", { count: 1 })

      await assert.rejects(lock.put("k", "v"), UncertainError)
      await assert.rejects(lock.get("k"), "the write is still undecided")
    })

    it(`of a duplicate outlasts the read's refusal ${name}`, async (t) => {
      const { faults, client } = await behindProxy(t)
      const lock = await client.acquire(unique())
      await lock.get("k")
      await faults.inject("refuse", "GET", "/v1/kv/", refusal)
      await faults.inject("refuse", "POST", "/v1/commit", { status: 412, problem: "moved" })
      await faults.inject("lose-answer", "POST", "/v1/commit", { count: 1 })

      await assert.rejects(lock.put("k", "v"), UncertainError)
    })

    it(`of a run outlasts the refusal ${name}`, async (t) => {
      const { faults, client } = await behindProxy(t)
      await faults.inject("refuse", "PUT", "/v1/runs/", refusal)
      await faults.inject("lose-answer", "PUT", "/v1/runs/", { count: 1 })

      const running = client.once(unique(), () => {}, { tick })
      await assert.rejects(running, UncertainError)
    })
  }

  for (const fault of ["lose-answer", "hang"]) {
    it(`after the fault ${fault} outlasts the client`, async (t) => {
      const { faults, client } = await behindProxy(t)
      const lock = await client.acquire(unique())
      await faults.inject(fault, "POST", "/v1/commit")
      const writing = assert.rejects(lock.put("k", "v"), UncertainError)
      await eventually(
        "it is sent",
        async () => (await faults.requests("POST", "/v1/commit")).length,
      )

      await client.close()
      await writing
    })
  }

  it("outlasts another service's write", async (t) => {
    const { faults, client } = await behindProxy(t)
    const lock = await client.acquire(unique())
    await faults.inject("lose-answer", "POST", "/v1/commit")
    const writing = assert.rejects(lock.put("k", "ours"), UncertainError)

    const url = `${members[0]}/v1/kv/${lock.name}?key=k`
    await eventually("ours is applied", async () => (await fetch(url, lock)).ok)
    await writeAsService(lock, "k", "theirs")

    await faults.heal()
    await writing
  })

  it("of the work outlasts the loss of its lock", async (t) => {
    const uncertain = new UncertainError("of the work")
    const work = async (lock) => {
      await breakLock(lock.name)
      await assert.rejects(lock.get("k"))
      throw uncertain
    }

    await assert.rejects(newClient(t).lock(unique(), work), uncertain)
    await assert.rejects(newClient(t).once(unique(), work, { tick }), uncertain)
  })
})
