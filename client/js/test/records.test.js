import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { StaleError, UncertainError } from "fencelock"
import {
  breakLock,
  control,
  eventually,
  members,
  newClient,
  startCluster,
  startProxy,
  unique,
} from "./support.js"

async function behindProxy(t) {
  const faults = await startProxy(t)
  const lock = await newClient(t, { endpoints: faults.url }).acquire(unique())
  await lock.put("balance", "100")
  return { faults, lock }
}

describe("records", { concurrency: 4 }, () => {
  it("are written in the order of the calls, and can be empty or deleted", async (t) => {
    const lock = await newClient(t).acquire(unique())
    const calls = [lock.put("a", "1"), lock.put("a", ""), lock.get("a"), lock.delete("a")]
    const results = await Promise.all([...calls, lock.get("a"), lock.delete("a")])
    assert.deepEqual([results[2], results[4]], [Buffer.alloc(0), undefined])

    const [key, largest] = ['\0"\\\ufffd🔒', Buffer.alloc(1 << 20, 0xff)]
    await lock.put(key, largest)
    assert.ok(largest.equals(await lock.get(key)))

    await assert.rejects(lock.put("a", undefined), TypeError)
    await assert.rejects(lock.put("a", "9".repeat(2 << 20)), { name: "FencelockError" })
  })

  for (const fault of ["lose-request", "lose-answer", "duplicate", "duplicate-later"]) {
    it(`are written once despite the fault ${fault}`, async (t) => {
      const { faults, lock } = await behindProxy(t)
      await faults.inject(fault, "POST", "/v1/commit", { count: 1 })
      await lock.put("balance", "110")
      await faults.inject(fault, "POST", "/v1/commit", { count: 1 })
      await lock.delete("balance")
      await lock.put("balance", "120")
      await faults.deliver()

      assert.equal(String(await lock.get("balance")), "120")
    })
  }

  it("report a write whose answer and lock were lost as uncertain", async (t) => {
    const { faults, lock } = await behindProxy(t)
    await faults.inject("lose-answer", "POST", "/v1/commit")
    const writing = assert.rejects(lock.put("balance", "110"), UncertainError)
    await eventually("a retry finds the write applied", async () => {
      const applied = await fetch(`${members[1]}/v1/kv/${lock.name}?key=balance`, lock)
      return (await applied.text()) === "110"
    })

    await breakLock(lock.name)
    await faults.heal()
    await writing

    await assert.rejects(lock.put("balance", "120"), StaleError)
  })

  it("report a write as uncertain if the read that would decide it fails", async (t) => {
    const { faults, lock } = await behindProxy(t)
    await faults.inject("duplicate", "POST", "/v1/commit")
    await faults.inject("refuse", "GET", "/v1/kv/", { status: 404 })

    await assert.rejects(lock.put("balance", "110"), UncertainError)
    await assert.rejects(lock.get("balance"), /such as a proxy/) // not a missing record
  })

  it("are not read while an earlier write may still arrive", async (t) => {
    const { faults, lock } = await behindProxy(t)
    await faults.inject("refuse", "POST", "/v1/commit", { status: 403 })
    await faults.inject("lose-request", "POST", "/v1/commit", { count: 1 })

    await assert.rejects(lock.put("balance", "90"), UncertainError)
    await assert.rejects(lock.get("balance"), UncertainError)

    await faults.heal()
    const seen = await lock.get("balance")
    await faults.deliver()
    assert.deepEqual(await lock.get("balance"), seen)
  })

  it("may have been written when the store is full, but no lock is taken", async (t) => {
    const own = await startCluster(t)
    const client = newClient(t, { endpoints: own.http })
    const lock = await client.acquire("a")
    await lock.get("balance")

    await control("POST", `${own.control}/fill`)
    await assert.rejects(lock.put("balance", "1"), UncertainError)
    await assert.rejects(client.acquire("b"), { name: "FencelockError", message: /store is full/ })
  })
})
