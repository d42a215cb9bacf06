import assert from "node:assert/strict"
import { AsyncResource } from "node:async_hooks"
import { describe, it } from "node:test"
import { setTimeout as sleep } from "node:timers/promises"
import { LockedError, LostError, ReentrantError, SkippedError } from "fencelock"
import {
  awaitAbort,
  awaitFree,
  awaitWaiters,
  breakLock,
  cli,
  eventually,
  inspect,
  newClient,
  retryUntilAnswered,
  startProxy,
  unique,
} from "./support.js"

describe("locks", { concurrency: 4 }, () => {
  it("exclude each other, within a client and across clients", async (t) => {
    const name = `${unique()}/ü ?%&+`
    const clients = [newClient(t), newClient(t)]
    const add = async (lock) => {
      const count = Number((await lock.get("count")) ?? 0) + 1
      await lock.put("count", String(count))
      return count
    }

    const counts = await Promise.all([0, 1, 0, 1, 0, 1].map((i) => clients[i].lock(name, add)))
    assert.deepEqual(counts.sort(), [1, 2, 3, 4, 5, 6])
  })

  it("show their owner and labels, and that a process holds them", async (t) => {
    const name = unique()
    const client = newClient(t, { labels: { team: "a", job: "b" } })
    const lock = await client.acquire(name, { owner: "report", labels: { job: "c=d" } })

    const [holder] = (await inspect(name)).holders
    assert.equal(holder.owner, "report")
    assert.equal(String(holder.token), lock.token)
    assert.deepEqual(holder.labels, { team: "a", job: "c=d" })
    assert.doesNotMatch(await cli("inspect", name), /without a process/)
  })

  it("name each request to a service anew", async (t) => {
    const lock = await newClient(t).acquire(unique())
    assert.equal(lock.headers["Fencing-Token"], lock.sequencer)
    assert.notEqual(lock.headers["Fencing-Request"], lock.headers["Fencing-Request"])
  })

  it("leave nothing behind after a timeout", async (t) => {
    const name = unique()
    const client = newClient(t)
    await client.acquire(name, { owner: "first" })

    for (const timeout of ["0s", "300ms"]) {
      const refused = retryUntilAnswered(() => client.lock(name, assert.fail, { timeout }))
      await assert.rejects(refused, { name: "LockedError", owner: "first" })
    }
    await awaitWaiters(name, 0)
  })

  it("leave the queue when they are aborted", async (t) => {
    const { name } = await newClient(t).acquire(unique())
    const client = newClient(t)
    const controller = new AbortController()
    const waiting = client.lock(name, assert.fail, { signal: controller.signal })
    await awaitWaiters(name, 1)

    const began = performance.now()
    controller.abort(new Error("no longer wanted"))
    await assert.rejects(waiting, /no longer wanted/)

    // The call waits for its withdrawal for a second, which a busy machine can exceed.
    if (performance.now() - began > 900) await awaitWaiters(name, 0)
    assert.equal((await inspect(name)).waiters.length, 0)
    await assert.rejects(client.acquire(unique(), { signal: controller.signal }), /no longer/)
  })

  it("are held exactly if a call that is aborted at any moment succeeds", async (t) => {
    const client = newClient(t)
    for (let delay = 0; delay < 20; delay++) {
      const name = unique()
      const signal = AbortSignal.timeout(delay)
      const lock = await client.acquire(name, { signal }).catch((error) => {
        assert.equal(error, signal.reason)
      })
      await lock?.release()
      await awaitFree(name)
    }
  })

  it("do not look held to work that outlives their function", async (t) => {
    const name = unique()
    let lock
    const failing = newClient(t).lock(name, (held) => {
      lock = held
      throw new Error("one step fails")
    })
    await assert.rejects(failing, /one step fails/)

    assert.equal(lock.held, false)
    assert(lock.signal.reason instanceof LostError)
    assert.throws(() => lock.check(), /was released/)
    assert.throws(() => lock.headers, /was released/)
    await assert.rejects(lock.put("key", "late"), /was released/)
    await awaitFree(name)
  })

  it("end with an error if they were broken", async (t) => {
    const client = newClient(t)
    for (const shared of [false, true]) {
      const name = unique()
      const broken = client.lock(name, () => breakLock(name), { shared })
      await assert.rejects(broken, { name: "LostError", message: /broken/ })
    }

    const lock = await client.acquire(unique())
    await breakLock(lock.name)
    await assert.rejects(lock.release(), { name: "LostError", completed: false })
  })

  it("abort their signal when they are broken, and leave the others alone", async (t) => {
    const client = newClient(t, { ttl: "21s" })
    const other = await client.acquire(unique())

    const broken = client.lock(unique(), async ({ name, signal }) => {
      await breakLock(name)
      await sleep(60_000, undefined, { signal })
    })

    await assert.rejects(broken, { name: "LostError", message: /broken/ })
    await other.release()
  })

  it("are released if their function throws, and leave an outer lock held", async (t) => {
    const client = newClient(t)
    const name = unique()
    const failure = new RangeError("declined")
    const throwing = () => {
      throw failure
    }

    await client.lock(unique(), async (outer) => {
      for (const work of [throwing, async () => throwing()]) {
        await assert.rejects(client.lock(name, work), failure)
        await awaitFree(name)
        await outer.put("a", "1")
      }
    })
  })

  it("are given up when they are overdue, even if the logger throws", async (t) => {
    const warnings = []
    t.mock.method(process, "emitWarning", (message) => warnings.push(message))
    const fail = () => assert.fail("the log is closed")

    for (const warn of [fail, async () => fail()]) {
      const client = newClient(t, { logger: { warn } })
      const name = unique()

      const hanging = client.lock(name, ({ signal }) => awaitAbort(signal), { maxDuration: "1s" })

      await assert.rejects(hanging, { name: "OverdueError" })
      await awaitFree(name)
      assert.match(warnings.splice(0).join(), /gave it up.*the log is closed/)
    }
  })

  it("refuse a caller that would wait for itself", async (t) => {
    const name = unique()
    const client = newClient(t)
    const ended = Promise.withResolvers()

    let later
    await client.lock(name, async () => {
      const nested = (options) => newClient(t).lock(name, assert.fail, options)
      await assert.rejects(
        retryUntilAnswered(() => nested({ timeout: "0s" })),
        LockedError,
      )

      await Promise.all([
        assert.rejects(nested(), ReentrantError),
        assert.rejects(nested({ shared: true }), ReentrantError),
        client.semaphore(name, 2, () =>
          client.semaphore(name, 2, () =>
            assert.rejects(client.semaphore(name, 2, assert.fail), ReentrantError),
          ),
        ),
      ])

      later = ended.promise.then(() => client.lock(name, () => "taken"))
    })

    ended.resolve()
    assert.equal(await later, "taken")
  })

  it("serve a caller that only shares the holder's async context", async (t) => {
    const name = unique()
    const client = newClient(t)

    // A pool with callbacks runs them in the context of whoever opened the connection.
    const { waiting } = await client.lock(name, () => {
      const connection = new AsyncResource("connection")
      return { waiting: connection.runInAsyncScope(() => client.lock(name, () => "taken")) }
    })
    assert.equal(await waiting, "taken")
  })

  it("tell work that is done from a refused write, and explain a failure", async (t) => {
    const client = newClient(t)
    const broken = (work) =>
      client.lock(unique(), (lock) => breakLock(lock.name).then(() => work(lock)))
    const cause = new Error("connection reset")

    await assert.rejects(
      broken(() => {}),
      { name: "LostError", completed: true },
    )

    await assert.rejects(
      broken((lock) => lock.put("a", "1")),
      { name: "StaleError" },
    )

    const failing = broken(() => Promise.reject(cause))
    await assert.rejects(failing, { name: "LostError", completed: false, cause })

    const outer = client.lock(unique(), () => broken(() => {}))
    await assert.rejects(outer, { name: "LostError", completed: false })
  })

  it("can be shared, or limited to a number of holders", async (t) => {
    const client = newClient(t)
    for (const [options, excluded] of [
      [{ shared: true }, {}],
      [{ limit: 2 }, { limit: 2 }],
    ]) {
      const name = unique()
      const holds = [await client.acquire(name, options), await client.acquire(name, options)]
      assert.equal(holds[0].sequencer, undefined)

      const refused = retryUntilAnswered(() => client.acquire(name, { ...excluded, timeout: "0s" }))
      await assert.rejects(refused, LockedError)

      await Promise.all(holds.map((hold) => hold.release()))
      await client.acquire(name, { ...excluded, timeout: "30s" })
    }

    const { name } = await client.acquire(unique(), { limit: 2 })
    await assert.rejects(client.semaphore(name, 3, assert.fail), { status: 409, message: /limit/ })
  })

  it("wrap a function", async (t) => {
    const account = {
      prefix: unique(),
      pay: newClient(t).locked(
        function (id) {
          return `${this.prefix}/${id}`
        },
        async function pay(lock, id, amount) {
          await sleep(1)
          return [lock.name, this, amount]
        },
      ),
    }

    assert.deepEqual(await account.pay(42, 10), [`${account.prefix}/42`, account, 10])
    assert.deepEqual([account.pay.name, account.pay.length], ["pay", 2])
  })

  it("end with their client", async (t) => {
    const client = newClient(t)
    const lock = await client.acquire(unique())
    const waiting = assert.rejects(client.acquire(lock.name), /closed/)
    await awaitWaiters(lock.name, 1)

    await client.close()
    await Promise.all([waiting, awaitAbort(lock.signal), awaitFree(lock.name)])
    await assert.rejects(client.acquire(unique()), /closed/)
  })
})

describe("once", { concurrency: 4 }, () => {
  const tick = new Date("2026-01-31T02:00:00Z")
  const fail = () => Promise.reject(new Error("no paper"))

  it("runs a tick in one of its callers", async (t) => {
    const name = unique()
    const call = () => newClient(t).once(name, () => "printed", { tick })
    const results = await Promise.all([call(), call(), call()])
    const ran = results.filter((result) => result.ran)
    assert.deepEqual(ran, [{ ran: true, value: "printed" }])

    const earlier = new Date(tick - 1000)
    await assert.rejects(newClient(t).once(name, assert.fail, { tick: earlier }), SkippedError)
  })

  it("tries a failed tick again, unless it runs at most once", async (t) => {
    const client = newClient(t)
    const [name, strict] = [unique(), unique()]

    await assert.rejects(client.once(name, fail, { tick }), /no paper/)
    assert.equal((await inspect(name)).last_run.error, "no paper")
    assert.equal((await client.once(name, () => {}, { tick })).ran, true)

    await assert.rejects(client.once(strict, fail, { tick, atMostOnce: true }), /no paper/)
    await assert.rejects(client.once(strict, assert.fail, { tick }), SkippedError)
  })

  it("tells the job its tick, which follows the caller's clock", async (t) => {
    const name = unique()
    const noon = new Date("2026-01-05T12:00:00Z")
    const client = newClient(t)

    const clock = t.mock.method(Date, "now", () => noon - 700)
    const run = client.once(name, (_, tick) => tick, { cron: "0 13 * * *", zone: "Europe/Berlin" })
    clock.mock.restore()

    assert.deepEqual(await run, { ran: true, value: noon })
    assert.equal((await inspect(name)).last_run.schedule, "0 13 * * * (Europe/Berlin)")
  })

  it("refuses a schedule that could lose a run", async (t) => {
    const client = newClient(t)
    t.mock.method(Date.prototype, "getTimezoneOffset", () => -540)

    for (const [options, message] of [
      [{ every: "45m" }, /"\*\/45 \* \* \* \*"/],
      [{ cron: "0 9,17 * * *" }, /name the zone/],
      [{ cron: "0 0 30 2 *" }, /never fires/],
      [{ every: "60s", zone: "Europe/Atlantis" }, /unknown zone/],
    ]) {
      await assert.rejects(client.once(unique(), assert.fail, options), {
        name: "RangeError",
        message,
      })
    }
  })

  it("waits for at most one period", async (t) => {
    const name = unique()
    const signal = AbortSignal.timeout(20_000)
    const late = () => newClient(t).once(name, assert.fail, { every: "1s", signal })
    const held = await newClient(t).acquire(name)

    await assert.rejects(late, { name: "LockedError", message: /has expired .* has not run here/ })
    await held.release()
  })

  it("runs a job whose start is recorded, even if the signal is aborted meanwhile", async (t) => {
    const name = unique()
    const faults = await startProxy(t)
    const abort = new AbortController()
    await faults.inject("refuse", "POST", "/v1/runs/")

    const options = { tick, atMostOnce: true, signal: abort.signal }
    const run = newClient(t, { endpoints: [faults.url] }).once(name, () => {}, options)
    await eventually("it starts", async () => (await faults.requests("POST", "/v1/runs/")).length)

    abort.abort()
    await faults.heal()
    assert.equal((await run).ran, true)
  })

  it("says that an overdue run counts as interrupted", async (t) => {
    const late = ({ signal }) => new Promise((done) => signal.addEventListener("abort", done))
    const run = newClient(t).once(unique(), late, { tick, maxDuration: "1s" })
    await assert.rejects(run, { name: "OverdueError", message: /counts as interrupted/ })
  })

  it("records a reason for an error without a message", async (t) => {
    const name = unique()
    await assert.rejects(newClient(t).once(name, () => Promise.reject(new RangeError()), { tick }))
    assert.equal((await inspect(name)).last_run.error, "RangeError")
  })

  it("records no success after a break", async (t) => {
    const name = unique()
    const broken = newClient(t).once(name, () => breakLock(name), { tick })
    await assert.rejects(broken, (error) => error instanceof LostError || /may run/.test(error))
    assert.equal((await inspect(name)).last_run.outcome, "interrupted")
  })
})
