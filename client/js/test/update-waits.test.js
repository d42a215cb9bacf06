// How long an update waits, and what it gives back, in virtual time.

import assert from "node:assert/strict"
import { describe } from "node:test"
import {
  ConflictError,
  LockedError,
  ReentrantError,
  UnavailableError,
  UncertainError,
} from "fencelock"
import { HANG, it, pass } from "./virtual.js"

const put = (tx) => tx.put("k", "v")

describe("an update", () => {
  for (const request of ["POST update/read", "POST sessions"]) {
    it(`gives up at its timeout if ${request} is not answered`, async (sim) => {
      const updating = () => sim.client().update("a", put, { timeout: "8s" })
      await sim.during(request, { status: 503 }, () => assert.rejects(updating, UnavailableError))

      assert.equal(sim.now(), 8)
      assert.match(sim.warnings.join(), /still trying to update a/)
      assert.deepEqual(sim.seen("POST update/commit"), [])
    })
  }

  it("waits out an outage of any length without a timeout", async (sim) => {
    const updating = sim.client().update("a", put)
    await sim.during("POST", { status: 503 }, () => pass(100))
    await updating
    assert.equal(sim.seen("POST update/commit").length, 1)
  })

  it("gives up after 10 s of conflicts under the lock", async (sim) => {
    const updating = () => assert.rejects(sim.client().update("a", put), ConflictError)
    await sim.during("POST update/commit", { status: 412, problem: "moved" }, updating)
    assert.deepEqual([Math.floor(sim.now()), sim.seen("DELETE locks").length], [10, 1])
  })

  it("is refused if its caller holds the lock", async (sim) => {
    const client = sim.client()
    await client.lock("a", async () => {
      sim.busy.add("a")
      const updating = () => assert.rejects(client.update("a", put), ReentrantError)
      await sim.during("POST update/read", { status: 412, problem: "moved" }, updating)
    })
  })

  it("sends few reads in vain in a crowd, whose callers learn that the lock is held", async (sim) => {
    const client = sim.client()
    sim.busy.add("a")
    const updating = () => assert.rejects(client.update("a", put, { timeout: "2s" }), LockedError)
    await sim.during("POST update/read", { delay: 0.1, status: 412, problem: "moved" }, () =>
      Promise.all(Array.from({ length: 200 }, updating)),
    )
    assert(sim.seen("POST update/read").length <= 16)
  })

  it("does not wait for ever for its commit, nor does the next read", async (sim) => {
    const client = sim.client()
    await sim.during("POST update/commit", HANG, async () => {
      await assert.rejects(client.update("a", put), UncertainError)
      await assert.rejects(client.peek("a", "k"), /UnavailableError: .*may still be applied/)
      assert.equal(sim.now(), 30 + 15)
    })

    await pass(50)
    assert.equal(sim.seen("DELETE sessions").length, 1, "the commit no longer keeps it open")
  })

  it("may have been applied when the store is full, but delays no read", async (sim) => {
    const client = sim.client()
    await client.lock("keeps the session open", () =>
      sim.during("POST update/commit", { status: 507, problem: "full" }, async () => {
        await assert.rejects(client.update("a", put), UncertainError)
        await client.update("a", (tx) => tx.list())
      }),
    )
    assert.deepEqual([sim.now(), sim.seen("POST update/commit").length], [0, 1])
  })

  it("shares no deduplication slot with releases that are under way", async (sim) => {
    const client = sim.client()
    await sim.during("DELETE locks", HANG, async () => {
      for (let i = 0; i < 128; i++) (await client.acquire(`${i}`)).release()
      await client.update("a", put)
    })

    const [commit] = sim.seen("POST update/commit")
    assert.notEqual(commit.query.session, sim.seen("POST locks")[0].query.session)
    await pass(10)
  })
})
