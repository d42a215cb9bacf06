// Updates: what they cost, what their functions see, and what becomes of their commits.

import assert from "node:assert/strict"
import { AsyncResource } from "node:async_hooks"
import { describe, it } from "node:test"
import { FenceError, IDReusedError, LockedError, ReentrantError, UncertainError } from "fencelock"
import {
  awaitFree,
  awaitWaiters,
  breakLock,
  control,
  eventually,
  inspect,
  newClient,
  retryUntilAnswered,
  startCluster,
  startProgram,
  startProxy,
  unique,
  writeAsService,
} from "./support.js"

const READ = ["POST", "/v1/update/read"]
const COMMIT = ["POST", "/v1/update/commit"]

const numbered = (count, item) => Array.from({ length: count }, (_, index) => item(index))
const balance = async (tx) => Number(await tx.get("balance"))
const request = (lock, more) => ({ id: "id", lock, input: "10", remember: "1h", ...more })

// Runs a call as another program would: not in the context of an update's function.
const outside = AsyncResource.bind((call) => call())

// Returns two accounts with 100 each, a client behind a proxy, and another that has no proxy.
async function openAccounts(t) {
  const prefix = `${unique()}/`
  const names = [`${prefix}a`, `${prefix}b`]
  const other = newClient(t)
  await other.updateAll(names, (txs) => names.forEach((name) => txs.of(name).put("balance", "100")))
  await Promise.all(names.map(awaitFree))

  const faults = await startProxy(t)
  const client = newClient(t, { endpoints: faults.url })
  const balances = () =>
    other.updateAll(names, (txs) => Promise.all(names.map(txs.of).map(balance)))
  return { prefix, names, client, other, faults, balances }
}

function move([from, to], amount = 10) {
  return async (txs) => {
    const [debited, credited] = await Promise.all([balance(txs.of(from)), balance(txs.of(to))])
    if (debited < amount) return "declined"
    txs.of(from).put("balance", String(debited - amount))
    txs.of(to).put("balance", String(credited + amount))
    return "paid"
  }
}

async function outcomeOf(updating) {
  const { result, repeat } = await updating
  return [String(result), repeat]
}

describe("an update", { concurrency: 4 }, () => {
  it("makes a transfer in two requests, or in three with an ID", async (t) => {
    const { names, client, faults } = await openAccounts(t)
    const paths = async () => (await faults.requests("POST", "/v1/")).map(({ path }) => path)

    // A stalled machine adds duplicates, so one exact count is enough.
    async function costs(want, call) {
      await eventually(`a transfer costs only ${want}`, async () => {
        const before = (await paths()).length
        await call()
        return String((await paths()).slice(before)) === String(want)
      })
    }
    let id = 0
    const once = () => client.updateOnce(names, request(names[0], { id: `${id}` }), move(names, 1))

    await client.update(names[0], balance)
    assert.deepEqual(new Set(await paths()), new Set([READ[1]]), "reading opens no session")

    await costs([READ[1], COMMIT[1]], () => client.updateAll(names, move(names, 1)))
    await costs([READ[1], READ[1], COMMIT[1]], () => (id++, once()))
    await costs([READ[1]], once)
    assert.deepEqual(await faults.requests("POST", "/v1/locks"), [])
  })

  it("runs its function once if nobody interferes, even under a new lock", async (t) => {
    const client = newClient(t)
    const blind = () => false
    const reading = (tx, key) => tx.get(key)
    const plain = (name, work) => client.updateAll([name], work)
    const withID = (name, work) => client.updateOnce([name], request(name), work)

    for (const exists of [blind, reading]) {
      for (const call of [plain, withID]) {
        const name = unique()
        const keys = ["ann", "bob"].values() // a second run would find it exhausted
        let runs = 0
        await call(name, async (txs) => {
          runs++
          const tx = txs.of(name)
          for (const key of keys) if (!(await exists(tx, key))) tx.put(key, "10")
        })

        const stored = await client.update(name, (tx) => tx.list())
        assert.deepEqual([runs, stored.map(({ key }) => key)], [1, ["ann", "bob"]])
      }
    }
  })

  it("commits nothing if its function returns an iterator", async (t) => {
    const { names, client, balances } = await openAccounts(t)
    const [name] = names
    function* steps(tx) {
      yield tx.delete("balance")
    }
    async function* asyncSteps(tx) {
      yield* steps(tx)
    }

    for (const lazy of [(tx) => ["balance"].values().map(tx.delete), steps, asyncSteps]) {
      const work = async (txs) => {
        txs.of(name).put("balance", "0")
        return lazy(txs.of(name))
      }
      await assert.rejects(client.updateAll([name], work), /TypeError: .*an iterator/)
      await assert.rejects(client.updateOnce([name], request(name), work), /an iterator/)
      await assert.rejects(client.update(name, lazy), TypeError)
    }
    assert.deepEqual(await balances(), [100, 100])

    for (const result of [null, "text", new Set([1]), { records: [], next: () => {} }]) {
      assert.equal(await client.update(name, () => result), result)
    }
  })

  it("sees its own changes as they were at the read, and copies values", async (t) => {
    const client = newClient(t)
    const name = unique()
    const text = (records) => records.map(({ key, value }) => `${key}=${value}`).join(" ")
    await client.update(name, (tx) => ["a/1", "a/2", "a/\uffff", "b"].forEach((k) => tx.put(k, "")))

    const result = await client.update(name, async (tx) => {
      const before = Promise.all([tx.get("a/1"), tx.list("a/")])
      const bytes = Buffer.from("x")
      tx.put("a/\u{1f512}", bytes)
      tx.put("a/0", bytes)
      tx.delete("a/1")
      bytes.fill("y")
      ;(await tx.get("a/0")).fill("z")

      const [value, records] = await before
      assert.deepEqual([value, text(records)], [Buffer.alloc(0), "a/1= a/2= a/\uffff="])
      assert.deepEqual([await tx.get("a/1"), await tx.get("missing")], [undefined, undefined])
      return text(await tx.list("a/"))
    })

    assert.equal(result, "a/0=x a/2= a/\uffff= a/\u{1f512}=x")
    assert.equal(text(await client.update(name, (tx) => tx.list())), `${result} b=`)
  })

  it("reads records that do not fit into one answer", async (t) => {
    const client = newClient(t)
    const names = [unique(), unique()]
    const value = Buffer.alloc(2 ** 20, 255)
    for (const key of "abcde") await client.update(names[0], (tx) => tx.put(key, value))
    await client.update(names[1], (tx) => tx.put("a", value))

    await client.updateAll(names, async (txs) => {
      const values = await Promise.all(names.map((name) => txs.of(name).get("a")))
      assert(values.every((each) => each.equals(value)))
      assert.equal((await txs.of(names[0]).list()).map(({ key }) => key).join(""), "abcde")
    })
  })

  it("loses nothing among several clients and a holder", async (t) => {
    const { names, client, other, balances } = await openAccounts(t)
    const hold = () =>
      other.lock(names[0], async (l) => l.put("balance", String((await balance(l)) + 1)))

    await Promise.all([
      ...numbered(10, () => client.updateAll(names, move(names, 3))),
      ...numbered(10, () => other.updateAll([...names].reverse(), move([...names].reverse(), 1))),
      ...numbered(3, hold),
    ])
    assert.deepEqual(await balances(), [83, 120])
  })

  for (const step of ["read", "commit"]) {
    it(`starts over under the lock if its ${step} comes after another write`, async (t) => {
      const { names, client, other, balances } = await openAccounts(t)
      const holders = []

      const seen = await client.update(names[0], async (tx) => {
        holders.push((await inspect(names[0])).holders.length)
        const found = await balance(tx)
        if (holders.length === 1) await outside(() => other.updateAll(names, move(names)))
        if (step === "read") await tx.get("other")
        tx.put("balance", String(found + 1))
        return found
      })

      assert.deepEqual([seen, holders, await balances()], [90, [0, 1], [91, 110]])
    })
  }

  it("rejects no read for a conflict, so helpers may be awaited in turn", async (t) => {
    const { names, client, other } = await openAccounts(t)
    const seen = []
    const inTurn = async (tx) => {
      const helpers = ["a", "b"].map(async (key) => String(await tx.get(key)))
      seen.push(`${await helpers[0]} ${await helpers[1]}`)
      tx.put("a", "mine")
    }

    await client.update(unique(), inTurn) // a new lock has to be taken
    await client.update(names[0], async (tx) => {
      await balance(tx)
      const write = (tx) => ["a", "b"].forEach((key) => tx.put(key, "theirs"))
      if (seen.length === 1) await outside(() => other.update(names[0], write))
      await inTurn(tx)
    })
    assert.deepEqual(seen, ["undefined undefined", "undefined undefined", "theirs theirs"])
  })

  it("leaves the queue if its function fails while a read waits for the lock", async (t) => {
    const { names, client, other } = await openAccounts(t)
    const held = await other.acquire(names[0])
    const updating = client.update(names[0], async (tx) => {
      void tx.get("balance")
      await awaitWaiters(names[0], 1)
      throw new Error("enough")
    })

    await assert.rejects(updating, /enough/)
    await awaitWaiters(names[0], 0)
    const wrapping = (tx) => tx.get("balance").catch(() => assert.fail("this is dropped"))
    const timeout = { timeout: "0s" }
    await assert.rejects(
      retryUntilAnswered(() => client.update(names[0], wrapping, timeout)),
      LockedError,
    )
    await held.release()
  })

  it("runs again under the lock if a service writes with its token", async (t) => {
    const client = newClient(t)
    const name = unique()
    let runs = 0

    await client.update(name, async (tx) => {
      const found = await tx.get("k")
      if (++runs > 2) return tx.put("k", `${found}+update`)
      tx.put("k", "lost")
      const [{ token }] = (await inspect(name)).holders
      await writeAsService(
        { name, headers: { "Fencing-Token": `${name}#${token}` } },
        "k",
        "service",
      )
    })
    assert.equal(String(await client.peek(name, "k")), "service+update")
  })

  it("waits for a holder, until its timeout or signal", async (t) => {
    const { names, client, other, balances } = await openAccounts(t)
    const held = await other.acquire(names[1])
    const transfer = (options) => client.updateAll(names, move(names), options)
    await assert.rejects(
      retryUntilAnswered(() => transfer({ timeout: "0s" })),
      LockedError,
    )

    const stop = new AbortController()
    const stopped = assert.rejects(transfer({ signal: stop.signal }), /enough/)
    await awaitWaiters(names[1], 1)
    stop.abort(new Error("enough"))
    await stopped

    const waiting = transfer()
    await held.put("balance", "0")
    await held.release()
    assert.equal(await waiting, "paid")
    assert.deepEqual(await balances(), [90, 10])
  })

  it("writes nothing if a lock that it has taken is broken", async (t) => {
    const client = newClient(t)
    const names = [unique(), unique()]
    const updating = client.updateAll(names, async (txs) => {
      await txs.of(names[0]).get("k")
      await breakLock(names[1])
      txs.of(names[0]).put("k", "v")
    })

    await assert.rejects(updating, new RegExp(`StaleError: .*lock ${names[1]} was lost`))
    assert.equal(await client.peek(names[0], "k"), undefined)
  })

  it("commits nothing after a mistake, even one that its function catches", async (t) => {
    const { names, client, faults, balances } = await openAccounts(t)
    const [name] = names
    const swallow = (step) => (tx, txs) => (async () => step(tx, txs))().catch(() => {})
    const own = new LockedError("from elsewhere")
    const large = Buffer.alloc(2 ** 19 + 1)

    for (const [work, want] of [
      [() => Promise.reject(own), (error) => error === own],
      [swallow((tx) => tx.put("k", 90)), /TypeError: the value of k/],
      [swallow((tx) => tx.delete("")), /TypeError: a key/],
      [swallow((tx) => tx.get("\ud800")), /TypeError: a key/],
      [swallow((tx) => tx.list(7)), /TypeError: a prefix/],
      [swallow((_, txs) => txs.of("other")), /TypeError: other is not a lock of this update/],
      [(tx) => numbered(100, (index) => tx.put(`${index}`, "")), /RangeError: .* 100 records/],
      [(tx) => [tx.put("a", large), tx.put("b", large)], /1 MiB/],
      [() => client.update(unique(), () => {}), /ReentrantError: updates cannot be nested/],
      [() => client.lock(name, () => {}), ReentrantError],
    ]) {
      const updating = client.updateAll([name], (txs) => {
        txs.of(name).put("balance", "0")
        return work(txs.of(name), txs)
      })
      await assert.rejects(updating, want)
    }

    await faults.inject("refuse", ...READ, { status: 403, problem: "denied", count: 1 })
    const denied = client.update(name, async (tx) => {
      tx.put("balance", "0")
      await tx.get("k").catch(() => {})
    })
    await assert.rejects(denied, /DeniedError/)

    assert.deepEqual(await faults.requests(...COMMIT), [])
    assert.deepEqual(await balances(), [100, 100])
  })

  it("commits nothing if its function has not awaited a read", async (t) => {
    const { names, client, balances } = await openAccounts(t)
    const later = (tx, key) =>
      void tx
        .get(key)
        .then(() => tx.put(key, "1"))
        .catch(() => {})

    for (const work of [
      (tx) => later(tx, "unknown"),
      (tx) => later(tx, "balance"), // it is known, and so takes no request
      (tx) => void tx.list(),
      (tx) => (tx.put("balance", String(Number(tx.get("balance")) + 1)), tx.get("unknown")),
    ]) {
      const updating = client.update(names[0], async (tx) => {
        tx.put("balance", String((await balance(tx)) + 1))
        return work(tx)
      })
      await assert.rejects(updating, /FenceError: .*without waiting for a read/)
    }
    assert.deepEqual(await balances(), [100, 100])
  })

  it("gives reads that overlap one snapshot", async (t) => {
    const { names, client, other, faults } = await openAccounts(t)
    await other.update(names[0], (tx) => tx.put("copy", "100"))
    await faults.inject("late-answer", ...READ)
    const seen = []

    const updating = client.update(names[0], async (tx) => {
      seen.push(String(await Promise.all([tx.get("balance"), tx.get("copy")])))
    })
    await eventually("a read is answered", async () => (await faults.requests(...READ))[0]?.status)
    await other.update(names[0], (tx) => ["balance", "copy"].forEach((key) => tx.put(key, "7")))
    await faults.heal()

    await updating
    assert.deepEqual(seen, ["100,100"])
  })

  it("ends its tx, and lets what its function has started update afterwards", async (t) => {
    const { names, client, balances } = await openAccounts(t)
    const returned = Promise.withResolvers()
    let next

    const kept = await client.update(names[0], (tx) => {
      next = returned.promise.then(() => client.updateAll(names, move(names)))
      return tx
    })
    assert.throws(() => kept.put("balance", "0"), FenceError)
    await assert.rejects(kept.get("balance"), FenceError)

    returned.resolve()
    await next
    assert.deepEqual(await balances(), [90, 110])
  })

  it("takes 100 changes and 1 MiB under 25 locks, with the largest request", async (t) => {
    const client = newClient(t)
    const names = numbered(25, unique)
    const value = Buffer.alloc(Math.floor(2 ** 20 / 100), 255)
    const keys = [..."abcd"].map((letter) => letter.repeat(1024))
    const result = Buffer.alloc(4096, 255)

    for (const letter of "éü") {
      // first under the locks, and then without
      const largest = request(names[0], { id: letter.repeat(64), input: Buffer.alloc(2 ** 16) })
      await client.updateOnce(names, largest, (txs) => {
        for (const name of names) for (const key of keys) txs.of(name).put(key, value)
        return result
      })
      assert.deepEqual(await client.updateOnce(names, largest, assert.fail), {
        result,
        repeat: true,
      })
    }
    assert.deepEqual(await client.peek(names[24], keys[3]), value)
  })

  it("refuses wrong arguments before any request", async (t) => {
    const faults = await startProxy(t)
    const client = newClient(t, { endpoints: faults.url })
    const once = (more) => client.updateOnce(["a"], request("a", more), assert.fail)

    for (const [call, want] of [
      [() => client.update("a"), /pass the function/],
      [() => client.update("a/undefined", assert.fail), /missing value/],
      [() => client.update("a", assert.fail, { shared: true }), /unknown option shared/],
      [() => client.updateAll("a", assert.fail), /array of names/],
      [() => client.updateAll(["a", "a"], assert.fail), /named twice/],
      [() => client.updateAll(numbered(26, unique), assert.fail), /RangeError: .*1 to 25/],
      [() => once({ id: undefined }), /TypeError: id/],
      [() => once({ id: "" }), /TypeError: id/],
      [() => once({ id: "é".repeat(65) }), /TypeError: id/],
      [() => once({ id: "\ud800" }), /TypeError: id/],
      [() => once({ id: `pay:${undefined}` }), /TypeError: the ID .* missing value/],
      [() => once({ id: `pay-${{}}` }), /TypeError: the ID .* an object/],
      [() => once({ input: `${{ amount: 1 }}` }), /TypeError: the input .* default text/],
      [() => once({ input: Buffer.from(`${[{}, new Map()]}`) }), /TypeError: the input/],
      [() => once({ lock: "b" }), /TypeError: the request's lock/],
      [() => once({ input: undefined }), /TypeError: .*input/],
      [() => once({ input: Buffer.alloc(2 ** 16 + 1) }), /RangeError: input/],
      [() => once({ remember: undefined }), /set remember/],
      [() => once({ remember: "0s" }), /set remember/],
      [() => once({ remember: 3600 }), /a number and a unit/],
    ]) {
      await assert.rejects(call, want)
    }
    assert.deepEqual(await faults.requests("POST", "/v1/"), [])
  })

  it("waits out an outage", async (t) => {
    const { names, client, faults, balances } = await openAccounts(t)
    await faults.inject("refuse", ...READ, { count: 2 })
    await faults.inject("refuse", "POST", "/v1/sessions", { count: 2 })
    await client.updateAll(names, move(names))
    assert.deepEqual(await balances(), [90, 110])
  })

  it("lets the process exit, even with a pending commit", async (t) => {
    const { names, faults } = await openAccounts(t)
    const program = startProgram(
      t,
      `import { peek, update } from "fencelock"
      await update("${names[0]}", (tx) => tx.put("balance", "1"))
      console.log(String(await peek("${names[0]}", "balance")))

      const stop = new AbortController()
      await new Promise((resolve) => process.stdin.once("data", resolve))
      process.stdin.on("end", () => stop.abort())
      await update("${names[0]}", (tx) => tx.delete("balance"), { signal: stop.signal })
        .catch((error) => console.log(error.name))`,
      { env: { FENCELOCK_HTTP: faults.url } },
    )
    assert.equal(await program.line(), "1")

    await faults.inject("hang", ...COMMIT)
    program.child.stdin.write("go\n")
    await awaitHungCommit(faults)
    program.child.stdin.end()
    assert.equal(await program.line(), "UncertainError")
    await program.exits()
  })
})

describe("a request with an ID", { concurrency: 4 }, () => {
  it("is applied once, and a repeat gets its result", async (t) => {
    const { names, client, other, balances } = await openAccounts(t)
    const pay = (each) => outcomeOf(each.updateOnce(names, request(names[0]), move(names)))

    const outcomes = await Promise.all([client, other, client, other].map(pay))
    assert.deepEqual(outcomes.sort(), [["paid", false], ...numbered(3, () => ["paid", true])])

    const reused = client.updateOnce(names, request(names[0], { input: "11" }), assert.fail)
    await assert.rejects(reused, IDReusedError)
    assert.deepEqual(await balances(), [90, 110])
    assert.equal((await client.update(names[0], (tx) => tx.list())).length, 1)
  })

  it("stays declined when the money has arrived", async (t) => {
    const { names, client, balances } = await openAccounts(t)
    const pay = () => outcomeOf(client.updateOnce(names, request(names[0]), move(names, 500)))

    assert.deepEqual(await pay(), ["declined", false])
    await client.update(names[0], (tx) => tx.put("balance", "1000"))
    assert.deepEqual(await pay(), ["declined", true])
    assert.deepEqual(await balances(), [1000, 100])
  })

  it("is not retried on a plain etcd", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("refuse", ...READ, { status: 501, problem: "plain-etcd" })
    const client = newClient(t, { endpoints: faults.url })
    await assert.rejects(client.updateOnce(["a"], request("a"), assert.fail), { status: 501 })
  })

  it("stores an empty result, but no error", async (t) => {
    const client = newClient(t)
    const name = unique()
    const once = (work) => client.updateOnce([name], request(name, { input: "" }), work)

    await assert.rejects(
      once(() => assert.fail("own")),
      /own/,
    )
    await assert.rejects(
      once(() => ({ paid: true })),
      /TypeError: .*result/,
    )
    await assert.rejects(
      once(() => "x".repeat(4097)),
      /RangeError: .*4096/,
    )
    assert.deepEqual(await outcomeOf(once(() => {})), ["", false])
    assert.deepEqual(await outcomeOf(once(assert.fail)), ["", true])
  })
})

describe("the commit of an update", { concurrency: 4 }, () => {
  for (const fault of ["lose-request", "lose-answer", "duplicate", "duplicate-later"]) {
    it(`is applied once despite the fault ${fault}`, async (t) => {
      const { names, client, faults, balances } = await openAccounts(t)
      await faults.inject(fault, ...COMMIT, { count: 1 })
      await client.updateAll(names, move(names))
      await client.updateAll(names, move(names, 1))

      await faults.deliver()
      assert.deepEqual(await balances(), [89, 111])
    })
  }

  it("is applied once in a burst that exceeds the numbers of a session", async (t) => {
    const client = newClient(t)
    const names = numbered(150, unique)
    const add = (name) =>
      client.update(name, async (tx) => tx.put("n", `${(await tx.get("n")) ?? ""}+`))

    await Promise.all(names.map(add))
    await Promise.all(names.map(add))
    for (const name of names) assert.equal(String(await client.peek(name, "n")), "++")
  })

  const readers = {
    update: ({ client, names }) => client.update(names[1], balance),
    peek: async ({ client, names }) => Number(await client.peek(names[1], "balance")),
    async peekAll({ client, prefix }) {
      let last
      for await (const { value } of client.peekAll(prefix)) last = Number(value)
      return last
    },
  }

  for (const [reader, read] of Object.entries(readers)) {
    it(`is decided before ${reader} reads, if its caller has left`, async (t) => {
      const accounts = await openAccounts(t)
      const { client, faults, balances } = accounts
      await abandonTransfer(accounts)

      const reading = read(accounts)
      assert.equal(await client.peek(unique(), "k"), undefined, "other locks are not delayed")
      await faults.heal()
      const found = await reading

      await faults.deliver()
      assert.deepEqual([found, await balances()], [110, [90, 110]])
    })
  }

  it("is decided before a holder reads, if its caller has left", async (t) => {
    const accounts = await openAccounts(t)
    const { names, client, faults, balances } = accounts
    await abandonTransfer(accounts)

    const held = await client.acquire(names[1])
    const reading = balance(held)
    await client.peek(unique(), "k")
    assert.deepEqual(await faults.requests("GET", "/v1/kv"), [])
    await faults.heal()
    assert.equal(await reading, 100)
    await held.release()

    await faults.deliver()
    assert.deepEqual(await balances(), [100, 100])
  })

  it("is decided without a read", async (t) => {
    const accounts = await openAccounts(t)
    const { names, other, faults } = accounts
    await abandonTransfer(accounts)
    await faults.heal()
    await eventually("it is applied", async () => (await other.peek(names[0], "balance")) == "90")
  })

  it("is decided by the end of its session if its repeats are refused", async (t) => {
    const { names, client, faults, balances } = await openAccounts(t)
    await faults.inject("refuse", ...COMMIT, { status: 403, problem: "denied" })
    await faults.inject("lose-request", ...COMMIT, { count: 1 })
    await assert.rejects(client.updateAll(names, move(names)), UncertainError)

    assert.equal(String(await client.peek(names[0], "balance")), "100")
    assert.deepEqual(await faults.deliver(), [410])
    assert.deepEqual(await balances(), [100, 100])
  })

  it("is uncertain if its session has ended, and the next has a new one", async (t) => {
    const { names, client, faults, balances } = await openAccounts(t)
    await faults.inject("refuse", ...COMMIT, { status: 410, problem: "gone", count: 1 })
    const held = await client.acquire(unique())
    await assert.rejects(client.updateAll(names, move(names)), UncertainError)
    await held.put("k", "a member also says that if it has only forgotten the commit")

    await client.updateAll(names, move(names))
    assert.deepEqual(await balances(), [90, 110])
    const sessionOf = ({ query }) => new URLSearchParams(query).get("session")
    const commits = await faults.requests(...COMMIT)
    assert.notEqual(sessionOf(commits[0]), sessionOf(commits.at(-1)))
  })

  it("may have been applied when the store is full", async (t) => {
    const own = await startCluster(t)
    const client = newClient(t, { endpoints: own.http })
    await client.update("a", (tx) => tx.put("k", "old"))
    await control("POST", `${own.control}/fill`)
    await assert.rejects(
      client.update("a", (tx) => tx.put("k", "new")),
      /UncertainError: .*full/,
    )
  })
})

function awaitHungCommit(faults) {
  return eventually("a commit hangs", async () =>
    (await faults.requests(...COMMIT)).some(({ fault }) => fault === "hang"),
  )
}

// Aborts a transfer while the proxy keeps its commit back.
async function abandonTransfer({ names, client, faults }) {
  const stop = new AbortController()
  await faults.inject("hang", ...COMMIT)
  const updating = client.updateAll(names, move(names), { signal: stop.signal })

  await awaitHungCommit(faults)
  stop.abort()
  await assert.rejects(updating, UncertainError)
}
