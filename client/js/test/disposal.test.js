// The end of a holder's work: await using, and reads and writes that are still under way.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { Client, LostError, acquire } from "fencelock"
import {
  awaitFree,
  breakLock,
  inspect,
  newClient,
  startProgram,
  startProxy,
  unique,
} from "./support.js"

const holders = async (name) => (await inspect(name)).holders.length

describe("await using", { concurrency: 4 }, () => {
  for (const options of [{}, { shared: true }, { limit: 1 }]) {
    it(`releases what was acquired with ${JSON.stringify(options)}`, async (t) => {
      const client = newClient(t)
      const name = unique()
      const failure = new Error("declined")
      const block = async (step) => {
        await using held = await client.acquire(name, { ...options, timeout: "30s" })
        assert(held.held)
        return step(held)
      }

      assert.equal((await block((held) => held)).held, false)
      await assert.rejects(
        block(() => {
          throw failure
        }),
        (error) => error === failure,
      )
      await client.acquire(name, { limit: options.limit, timeout: "30s" })
    })
  }

  it("reports a loss, beside the error of the block", async (t) => {
    const client = newClient(t)
    const failure = new Error("declined")
    const block = async (fails) => {
      await using lock = await client.acquire(unique())
      await breakLock(lock.name)
      if (fails) throw failure
    }

    await assert.rejects(block(false), { name: "LostError", message: /broken/ })
    await assert.rejects(
      block(true),
      ({ error, suppressed }) => error instanceof LostError && suppressed === failure,
    )
  })

  it("waits for an earlier release, and does not repeat its error", async (t) => {
    const client = newClient(t)
    const name = unique()
    let released = false
    {
      await using lock = await client.acquire(name)
      lock.release().then(() => (released = true))
    }
    assert(released)

    await using lost = await client.acquire(name)
    await breakLock(name)
    await assert.rejects(lost.release(), LostError)
  })

  it("does not swallow the error of a release that nobody has awaited", async (t) => {
    const source = `import { acquire } from "fencelock"
      import { breakLock } from "./support.js"
      await using lock = await acquire("${unique()}")
      await breakLock(lock.name)
      lock.release()`
    assert.match(await startProgram(t, source).exits(1), /LostError/)
  })

  it("releases a set inside its function, and all of it despite a loss", async (t) => {
    const client = newClient(t)
    const names = [unique(), unique()]
    const result = await client.lockAll(names, async (locks) => {
      {
        await using set = locks
        await set.commit({ [names[0]]: { key: "1" } })
      }
      return Promise.all(names.map(holders))
    })
    assert.deepEqual(result, [0, 0])

    const losing = client.lockAll(names, async (locks) => {
      await breakLock(names[0])
      await assert.rejects(locks[Symbol.asyncDispose](), LostError)
      assert.equal(await holders(names[1]), 0)
    })
    await assert.rejects(losing, { name: "LostError", message: /broken/ })
  })

  it("closes a client", async () => {
    let lock
    {
      await using client = new Client({ ttl: "60s" })
      lock = await client.acquire(unique())
    }
    assert.match(lock.signal.reason.message, /the client was closed/)
    await awaitFree(lock.name)
  })

  it("is asked for by a plain using, which releases the lock", async (t) => {
    const name = unique()
    await assert.rejects(async () => {
      using lock = await newClient(t).acquire(name)
      await lock.put("key", "1")
    }, /TypeError: .* has run, .* "await using"/)
    await awaitFree(name)
  })

  it("refuses the promise of acquire before the block runs, and releases the lock", async (t) => {
    const client = newClient(t)
    for (const take of [acquire, (name) => client.acquire(name)]) {
      const name = unique()
      const promise = take(name)
      await assert.rejects(async () => {
        await using lock = promise
        assert.fail(`the block has run with ${lock}`)
      }, /TypeError: .* = await acquire/)
      assert.equal((await promise).held, false)
      await awaitFree(name)
    }
  })
})

describe("a read that is returned from the block", { concurrency: 4 }, () => {
  async function read(client, name) {
    await using lock = await client.acquire(name)
    return lock.get("key")
  }

  it("ends before the release", async (t) => {
    const client = newClient(t)
    const name = unique()
    await client.update(name, (tx) => tx.put("key", "1"))
    assert.equal(String(await read(client, name)), "1")
    assert.equal(await holders(name), 0)
  })

  it("reports its failure to the caller", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("refuse", "GET", "/v1/kv", { status: 403, problem: "denied" })
    const client = newClient(t, { endpoints: faults.url })
    await assert.rejects(read(client, unique()), { name: "DeniedError" })
  })

  it("does not keep the lock for long if it hangs", { timeout: 45_000 }, async (t) => {
    const faults = await startProxy(t)
    await faults.inject("hang", "GET", "/v1/kv")
    const name = unique()
    await assert.rejects(read(newClient(t, { endpoints: faults.url }), name), {
      name: "StaleError",
    })
    await awaitFree(name)
  })
})

describe("writes that nobody has awaited", { concurrency: 4 }, () => {
  const write = (lock) => ["a", "b"].forEach((key) => lock.put(key, "1"))

  for (const [end, hold] of Object.entries({
    lock: (client, name) => client.lock(name, write),
    once: (client, name) => client.once(name, write, { every: "1h" }),
    lockAll: (client, name) =>
      client.lockAll([unique(), name], (locks) => void locks.commit({ [name]: { b: "1" } })),
    "await using": async (client, name) => {
      await using lock = await client.acquire(name)
      write(lock)
    },
  })) {
    it(`are applied before ${end} ends`, async (t) => {
      const client = newClient(t)
      const name = unique()
      await hold(client, name)
      assert.equal(String(await client.peek(name, "b")), "1")
    })
  }

  it("end the process if they fail", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("refuse", "POST", "/v1/commit", { status: 403, problem: "denied" })
    const source = `import { lock } from "fencelock"
      await lock("${unique()}", (l) => void l.put("key", "1"))`
    const program = startProgram(t, source, { env: { FENCELOCK_HTTP: faults.url } })
    assert.match(await program.exits(1), /DeniedError/)
  })
})
