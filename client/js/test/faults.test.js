import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { LockedError, LostError, UnavailableError, UncertainError } from "fencelock"
import {
  awaitAbort,
  awaitFree,
  awaitWaiters,
  breakLock,
  control,
  eventually,
  inspect,
  members,
  newClient,
  startCluster,
  startProxy,
  unique,
} from "./support.js"

// Returns a client of three members, a function that hangs the member that the client has asked for
// a lock, and a function that counts the client's long polls.
async function threeProxies(t) {
  const proxies = await Promise.all(members.map((member) => startProxy(t, member)))
  const client = newClient(t, { endpoints: proxies.map(({ url }) => url) })

  const hang = async (name) => {
    for (const faults of proxies) {
      if ((await faults.requests("POST", `/v1/locks/${name}`)).length === 0) continue
      await faults.inject("hang", "", "/")
      return faults
    }
  }

  const polls = async (except) => {
    const others = proxies.filter((faults) => faults !== except)
    const requests = await Promise.all(others.map((faults) => faults.requests("POST", "/v1/locks")))
    return requests.flat().filter(({ query }) => query.includes("wait=10")).length
  }

  return { client, hang, polls }
}

describe("a hung member", { concurrency: 4 }, () => {
  it("delays neither a write nor a release, and is then avoided", async (t) => {
    const { client, hang } = await threeProxies(t)
    const name = unique()

    let hung
    await client.lock(name, async (lock) => {
      hung = await hang(name)
      await lock.put("key", "value")
    })
    await awaitFree(name)

    for (let i = 0; i < 10; i++) await client.lock(`${name}/later`, () => {})
    assert((await hung.requests("POST", `/v1/locks/${name}/later`)).length < 10)
  })

  it("is found out before a long poll ends, and the waiter keeps its place", async (t) => {
    // The poll lasts 10 s. A stalled machine gets another try.
    await eventually("another member is polled within 8 s", async () => {
      const { client, hang, polls } = await threeProxies(t)
      const holder = await newClient(t).acquire(unique())

      const first = client.acquire(holder.name)
      await eventually("it polls", async () => (await polls()) > 0)
      const began = Date.now()
      await awaitWaiters(holder.name, 1)
      const second = newClient(t).acquire(holder.name)
      await awaitWaiters(holder.name, 2)

      const hung = await hang(holder.name)
      await eventually("it has moved", async () => (await polls(hung)) > 0)
      const elapsed = Date.now() - began

      await holder.release()
      await (await first).release()
      await second
      await hung.heal()
      return elapsed < 8000
    })
  })
})

describe("requests", { concurrency: 4 }, () => {
  for (const fault of ["lose-request", "lose-answer", "duplicate", "duplicate-later", "refuse"]) {
    it(`take and release a lock once despite the fault ${fault}`, async (t) => {
      const faults = await startProxy(t)
      await faults.inject(fault, "POST", "/v1/sessions", { count: 1 })
      await faults.inject(fault, "POST", "/v1/locks/", { count: 1 })
      await faults.inject(fault, "DELETE", "/v1/locks/", { count: 1 })

      const client = newClient(t, { endpoints: faults.url })
      const name = unique()
      await client.lock(name, () => {})

      const next = await client.acquire(name, { timeout: "30s" })
      await faults.deliver()
      await next.release()
      await awaitFree(name)
    })
  }

  async function numbersOfFiveClaims(t) {
    const faults = await startProxy(t)
    const client = newClient(t, { endpoints: faults.url })
    const taken = await newClient(t).acquire(unique())

    await client.lock(unique(), async () => {
      await client.lock(unique(), () => {})
      await assert.rejects(client.acquire(taken.name, { timeout: "0s" }), LockedError)
      await client.lock(unique(), () => {})
    })
    await client.lock(unique(), () => {})

    const requests = await faults.requests("POST", "/v1/locks/")
    return requests.map(({ query }) => Number(new URLSearchParams(query).get("request")))
  }

  it("reuse the deduplication slots of those that have ended", async (t) => {
    // A slow try is sent twice. Its duplicate may withdraw its claim, and then it rightly takes another slot.
    let numbers = await numbersOfFiveClaims(t)
    for (let i = 0; i < 5 && numbers.filter((n) => n === 2 + 128).length > 1; i++) {
      numbers = await numbersOfFiveClaims(t)
    }
    assert.deepEqual(new Set(numbers), new Set([1, 2, 2 + 128, 2 + 256, 1 + 128]))
  })

  it("withdraw a claim whose grant never arrived, also after an outage", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("late-answer", "POST", "/v1/locks/")
    await faults.inject("refuse", "DELETE", "/v1/")

    const name = unique()
    const controller = new AbortController()
    const client = newClient(t, { endpoints: faults.url })
    const taking = client.acquire(name, { signal: controller.signal })
    await eventually("it is granted", async () => (await inspect(name)).holders.length === 1)

    controller.abort()
    await assert.rejects(taking, { name: "AbortError" })

    await faults.heal()
    await awaitFree(name)
  })

  it("do not pass off an unverified lock as unbroken", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("refuse", "DELETE", "/v1/locks/", { status: 200 })
    await faults.inject("refuse", "GET", "/v1/verify/", { status: 200 })

    const name = unique()
    const client = newClient(t, { endpoints: faults.url })
    await assert.rejects(
      client.lock(name, () => breakLock(name)),
      UncertainError,
    )
  })

  it("tell an absent cluster from a held lock, and warn while they wait", async (t) => {
    const client = newClient(t, { endpoints: "127.0.0.1:1" })
    const waiting = assert.rejects(client.acquire("a"), /closed/)
    await assert.rejects(client.acquire("a", { timeout: "0s" }), UnavailableError)
    await eventually("it warns", () => /ECONNREFUSED/.test(client.warnings))

    await client.close()
    await waiting
  })

  it("refuse endpoints of two clusters, although a third one hangs", async (t) => {
    const [other, hung] = await Promise.all([startCluster(t), startProxy(t)])
    await hung.inject("hang", "", "/")
    const client = newClient(t, { endpoints: [hung.url, members[0], other.http[0]] })

    await eventually("both have answered", () =>
      client.lock(unique(), () => false).catch((error) => /two clusters/.test(error.message)),
    )
    await assert.rejects(client.acquire(unique()), /two clusters/)
  })

  it("never go to another cluster that was absent at first", async (t) => {
    const [own, foreign] = await Promise.all([
      startProxy(t),
      startProxy(t, (await startCluster(t)).http[0]),
    ])
    await foreign.inject("refuse", "", "/")
    const lock = await newClient(t, { endpoints: [own.url, foreign.url] }).acquire(unique())

    await own.inject("refuse", "GET", "/v1/kv/", { count: 3 })
    await foreign.heal()
    await lock.get("key")

    assert.deepEqual(await foreign.requests("GET", "/v1/kv/"), [])
  })

  for (const length of [1, 2]) {
    it(`report a new cluster once, with ${length} endpoints`, async (t) => {
      const proxies = await Promise.all(Array.from({ length }, () => startProxy(t)))
      const next = await startCluster(t)
      const client = newClient(t, { endpoints: proxies.map(({ url }) => url) })

      // Each TTL has a session of its own.
      const reports = async (ttl) => {
        await client.lock(unique(), () => {}, { ttl: `${ttl}s` })
        return client.warnings.filter((text) => /cluster has been replaced/.test(text)).length
      }

      assert.deepEqual([await reports(57), await reports(58)], [0, 0])

      for (const faults of proxies) await faults.retarget(next.http[0])
      assert.deepEqual([await reports(59), await reports(60)], [1, 1])
    })
  }
})

describe("sessions", { concurrency: 4 }, () => {
  const sessionOf = async (faults) => {
    const [{ query }] = await faults.requests("POST", "/v1/locks/")
    return new URLSearchParams(query).get("session")
  }

  it("are shared by up to 100 locks", async (t) => {
    const faults = await startProxy(t)
    const client = newClient(t, { endpoints: faults.url })
    await Promise.all(Array.from({ length: 120 }, () => client.acquire(unique())))

    const requests = await faults.requests("POST", "/v1/locks/")
    const sessions = requests.map(({ query }) => new URLSearchParams(query).get("session"))
    assert.equal(new Set(sessions).size, 2)
  })

  it("are replaced when they have ended, also during a wait", async (t) => {
    const faults = await startProxy(t)
    const client = newClient(t, { endpoints: faults.url })
    const holder = await newClient(t).acquire(unique())
    const lost = await client.acquire(unique())
    const waiting = client.acquire(holder.name)
    await awaitWaiters(holder.name, 1)

    await control("DELETE", `${members[1]}/v1/sessions/${await sessionOf(faults)}`)
    await holder.release()

    await (await waiting).release()
    await assert.rejects(lost.release(), LostError)
  })

  it("report failed renewals, which become the cause of the loss", async (t) => {
    const faults = await startProxy(t)
    const client = newClient(t, { endpoints: faults.url, ttl: "15s" })
    await faults.inject("refuse", "PUT", "/v1/sessions/", { status: 502 })

    const lock = await client.acquire(unique())
    await awaitAbort(lock.signal)

    assert.match(lock.signal.reason.cause.message, /502|no answer/)
    assert.match(client.warnings.join(), new RegExp(`renewal failed for ${lock.name}`))
    assert.match(client.warnings.join(), new RegExp(`lost the session of ${lock.name}`))
  })

  it("name every member in an outage", async (t) => {
    const [refusing, hanging] = [await startProxy(t), await startProxy(t)]
    await refusing.inject("refuse", "GET", "/", { status: 502 })
    await hanging.inject("hang", "GET", "/")
    const client = newClient(t, { endpoints: [refusing.url, hanging.url] })

    const namesBoth = ({ message }) => [refusing, hanging].every(({ url }) => message.includes(url))
    const attempt = () => assert.rejects(client.acquire(unique(), { timeout: "0s" }), namesBoth)
    await Promise.all([attempt(), attempt()])
  })

  it("are renewed again after a refusal", async (t) => {
    // A stalled machine gets another try.
    await eventually("a lock outlasts a refusal", async () => {
      const faults = await startProxy(t)
      await faults.inject("refuse", "PUT", "/v1/sessions/", { status: 401, count: 1 })
      const lock = await newClient(t, { endpoints: faults.url, ttl: "6s" }).acquire(unique())

      await eventually("it is renewed or lost", async () => {
        const renewals = await faults.requests("PUT", "/v1/sessions/")
        return !lock.held || renewals.some(({ status }) => status === 200)
      })
      return lock.held
    })
  })

  it("do not repeat a refused login at once", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("refuse", "PUT", "/v1/sessions/", { status: 401 })

    const lock = await newClient(t, { endpoints: faults.url, ttl: "6s" }).acquire(unique())
    await awaitAbort(lock.signal)
    assert((await faults.requests("PUT", "/v1/sessions/")).length <= 3)
  })
})
