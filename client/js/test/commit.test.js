// Several records change at once, and no read sees half of that.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { runInNewContext } from "node:vm"
import { LostError, UncertainError } from "fencelock"
import {
  awaitFree,
  breakLock,
  control,
  newClient,
  startCluster,
  startProxy,
  unique,
  writeAsService,
} from "./support.js"

const COMMIT = ["POST", "/v1/commit"]

// Calls work with two locks behind a proxy, each with a balance of 100. It may end them.
async function withAccounts(t, work) {
  const faults = await startProxy(t)
  const prefix = unique()
  let working

  const holding = newClient(t, { endpoints: faults.url }).lockAll(
    [`${prefix}/a`, `${prefix}/b`],
    async (locks) => {
      for (const lock of locks) await lock.put("balance", "100")
      working = work(locks, faults)
      await working.catch(() => {}) // a lost lock would hide a failed assertion
    },
  )
  await holding.catch((error) => assert(error instanceof LostError && error.completed, error))
  await working
}

function move(locks) {
  const [a, b] = locks
  return locks.commit({ [a.name]: { balance: "90" }, [b.name]: { balance: "110" } })
}

const balance = async (lock) => Number(await lock.get("balance"))
const balances = (locks) => Promise.all(locks.map(balance))
const numbered = (count, item) => Array.from({ length: count }, (_, index) => item(index))

// Lets a commit end in doubt, with an attempt that deliver can still send.
async function leaveUndecided(locks, faults) {
  await faults.inject("refuse", ...COMMIT, { status: 403 })
  await faults.inject("lose-request", ...COMMIT, { count: 1 })
  await assert.rejects(move(locks), UncertainError)
  await faults.heal()
}

describe("a commit", { concurrency: 4 }, () => {
  it("writes and deletes records of one lock, as they were at the call", async (t) => {
    const lock = await newClient(t).acquire(unique())
    await lock.commit(runInNewContext("({ old: 'v' })")) // as under Jest
    assert.equal(String(await lock.get("old")), "v")

    await lock.commit({ constructor: "v" })
    assert.equal(String(await lock.get("constructor")), "v")

    const bytes = new Uint8Array([255, 0])
    const changes = { bytes, ["__proto__"]: "é", "\u{1f512}&": "", old: null, missing: null }
    const committing = lock.commit(changes)
    bytes[0] = 1
    changes.old = "changed"
    await committing
    await lock.commit(new Map())

    const found = await Promise.all(Object.keys(changes).map((key) => lock.get(key)))
    const written = [Buffer.from([255, 0]), Buffer.from("é"), Buffer.alloc(0)]
    assert.deepEqual(found, [...written, undefined, undefined])
  })

  it("takes 100 changes and 1 MiB under 25 locks", async (t) => {
    const names = numbered(25, unique)
    const value = Buffer.alloc(Math.floor(2 ** 20 / 100), 255)
    const records = new Map([..."abcd"].map((letter) => [letter.repeat(1024), value]))

    await newClient(t).lockAll(names, async (locks) => {
      assert.deepEqual(Object.keys(locks), Object.keys(names))
      await locks.commit(new Map(names.map((name) => [name, records])))
      for (const lock of locks) assert.deepEqual(await lock.get("d".repeat(1024)), value)
    })
  })

  it("refuses mistakes before any request", (t) =>
    withAccounts(t, async (locks, faults) => {
      const [a, b] = locks.map(({ name }) => name)
      const many = new Map(numbered(51, (index) => [String(index), ""]))
      const large = { k: Buffer.alloc(2 ** 19 + 1) }
      const before = (await faults.requests(...COMMIT)).length

      for (const [changes, message] of [
        [{ other: {} }, /TypeError: other is not the name of a lock in this set/],
        [undefined, /plain object or a Map/],
        [[], /plain object or a Map/],
        [Promise.resolve({}), /plain object or a Map/],
        [{ [a]: Promise.resolve({}) }, /plain object or a Map/],
        [{ [a]: undefined }, /plain object or a Map/],
        [{ [a]: { k: undefined } }, /TypeError: the value of k/],
        [{ [a]: { k: 90 } }, /TypeError: the value of k/],
        [{ [a]: new Map([[1, "v"]]) }, /TypeError: a key/],
        [{ [a]: { "": "v" } }, /TypeError: a key/],
        [{ [a]: { ["é".repeat(513)]: "v" } }, /TypeError: a key/],
        [{ [a]: { "\ud800": "v" } }, /TypeError: a key/],
        [{ [a]: many, [b]: many }, /RangeError: .* at most 100 records/],
        [{ [a]: large, [b]: large }, /1 MiB/],
      ]) {
        await assert.rejects(locks.commit(changes), message)
      }
      assert.equal((await faults.requests(...COMMIT)).length, before)

      const client = newClient(t)
      const crowd = client.lockAll(numbered(26, unique), (all) => all.commit({}))
      await assert.rejects(crowd, /RangeError: .* at most 25/)
      assert.equal((await client.acquire(unique(), { shared: true })).commit, undefined)
    }))

  for (const fault of ["lose-request", "lose-answer", "duplicate", "duplicate-later"]) {
    it(`is applied once despite the fault ${fault}`, (t) =>
      withAccounts(t, async (locks, faults) => {
        await faults.inject(fault, ...COMMIT, { count: 1 })
        await move(locks)
        await locks[1].put("balance", "120")

        await faults.deliver()
        assert.deepEqual(await balances(locks), [90, 120])
      }))
  }

  it("does not take a proxy's timeout for a refusal", (t) =>
    withAccounts(t, async (locks, faults) => {
      await faults.inject("refuse", ...COMMIT, { status: 408, problem: "timeout", count: 1 })
      await move(locks)
      assert.deepEqual(await balances(locks), [90, 110])
    }))

  it("is uncertain if another service has written", (t) =>
    withAccounts(t, async (locks) => {
      const [a, b] = locks
      await a.put("balance", "90") // only the second record differs from the commit
      await writeAsService(b, "balance", "7")

      await assert.rejects(move(locks), /UncertainError: .*another service/)
      assert.deepEqual(await balances(locks), [90, 7])
    }))

  for (const first of [0, 1]) {
    it(`is decided before lock ${first} is read`, (t) =>
      withAccounts(t, async (locks, faults) => {
        await leaveUndecided(locks, faults)

        const before = await balance(locks[first])
        await faults.deliver()
        assert.equal(before + (await balance(locks[1 - first])), 200)
      }))
  }

  for (const state of ["lost", "applied"]) {
    for (const ending of ["break", "release"]) {
      it(`that was ${state} is decided after the ${ending} of another lock`, (t) =>
        withAccounts(t, async (locks, faults) => {
          const [a, b] = locks
          await leaveUndecided(locks, faults)
          if (state === "applied") await faults.deliver()
          await (ending === "break" ? breakLock(b.name) : b.release())
          await awaitFree(b.name)

          await a.put("note", "v") // it must not rely on the old revision
          await faults.deliver()
          assert.equal(await balance(a), state === "applied" ? 90 : 100)
          assert(a.held)
        }))
    }
  }

  it("is refused if a lock without changes is lost, and names it", (t) =>
    withAccounts(t, async (locks) => {
      const [a, b] = locks
      await breakLock(b.name)

      // The member refuses it. If it is slow, an unanswered duplicate leaves a doubt.
      const commit = () => locks.commit({ [a.name]: { balance: "90" } })
      await assert.rejects(commit, new RegExp(`(Stale|Uncertain)Error: .*lock ${b.name} was lost`))
      await assert.rejects(commit, new RegExp(`StaleError: .*lock ${b.name} was lost`))

      assert.equal(await balance(a), 100)
      await a.commit({ balance: "80" })
      assert.equal(await balance(a), 80)
    }))

  it("does not take a path that the member does not know for a missing record", (t) =>
    withAccounts(t, async (locks, faults) => {
      await faults.inject("refuse", ...COMMIT, { status: 404, problem: "not-found" })
      await assert.rejects(move(locks))
    }))

  it("may have been applied when the store is full", async (t) => {
    const own = await startCluster(t)
    await newClient(t, { endpoints: own.http }).lockAll(["a", "b"], async (locks) => {
      await control("POST", `${own.control}/fill`)
      await assert.rejects(move(locks), /UncertainError: .*store is full/)
      await assert.rejects(locks[1].get("balance"), /UncertainError: .*may still be applied/)
    })
  })
})
