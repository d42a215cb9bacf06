// Reads without a lock.

import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { describe, it } from "node:test"
import { promisify } from "node:util"
import { DeniedError } from "fencelock"
import { newClient, startCluster, startProxy, unique } from "./support.js"

async function collect(records) {
  const lines = []
  for await (const { lock, key, value } of records) lines.push(`${lock} ${key} ${value}`)
  return lines
}

describe("a peek", { concurrency: 4 }, () => {
  it("is not delayed by a holder, and needs no session", async (t) => {
    const faults = await startProxy(t)
    const client = newClient(t, { endpoints: faults.url })
    const name = `${unique()}/é ?&%`
    const stuck = await newClient(t).acquire(name)
    await stuck.commit({ "k +&": new Uint8Array([255, 0]), empty: "" })

    assert.deepEqual(await client.peek(name, "k +&"), Buffer.from([255, 0]))
    assert.deepEqual(await client.peek(name, "empty"), Buffer.alloc(0))
    assert.equal(await client.peek(name, "missing"), undefined)
    assert.equal((await collect(client.peekAll(name))).length, 2)
    assert.deepEqual(await collect(client.peekAll(unique())), [])
    assert.deepEqual(await faults.requests("POST", "/v1/"), [])
  })

  it("lists page by page, at one revision", async (t) => {
    const faults = await startProxy(t)
    const writer = newClient(t)
    const prefix = `${unique()}/`
    const names = [..."abcdefghijk"].map((letter) => prefix + letter)
    const fill = (name, value) =>
      writer.update(name, (tx) => {
        for (let key = 100; key < 200; key++) tx.put(String(key), value)
      })
    await Promise.all(names.map((name) => fill(name, "old")))

    const records = newClient(t, { endpoints: faults.url }).peekAll(prefix)
    assert.deepEqual(await faults.requests("GET", "/v1/peek"), [])
    const first = { lock: names[0], key: "100", value: Buffer.from("old") }
    assert.deepEqual((await records.next()).value, first)
    const pages = async () =>
      new Set((await faults.requests("GET", "/v1/peek")).map(({ query }) => query)).size
    assert.equal(await pages(), 1)

    await Promise.all([names.at(-1), `${prefix}z`].map((name) => fill(name, "new")))
    const rest = await collect(records)
    assert.deepEqual(
      [rest.length, rest.at(-1), await pages()],
      [1099, `${names.at(-1)} 199 old`, 2],
    )
  })

  it("does not take another server's answer for a record, or for none", async (t) => {
    const faults = await startProxy(t)
    const client = newClient(t, { endpoints: faults.url })
    for (const [status, want] of [
      [200, /not from fencelock/],
      [404, /such as a proxy/],
    ]) {
      await faults.inject("refuse", "GET", "/v1/peek", { status, body: "{}" })
      await assert.rejects(client.peek("a", "k"), want)
      await assert.rejects(collect(client.peekAll("a")), want)
    }

    await faults.inject("refuse", "GET", "/v1/peek", { status: 410, problem: "compacted" })
    await assert.rejects(collect(client.peekAll("a")), { status: 410 })
    await assert.rejects(collect(client.peekAll()), /TypeError: a prefix/)
    await assert.rejects(client.peek("a"), /TypeError: a key/)
  })

  it("is open to a read-only user, who cannot update", async (t) => {
    const { http: endpoints, ...own } = await startCluster(t, { users: true })
    const env = {
      FENCELOCK_CLIENT_ENDPOINTS: own.endpoints[0],
      FENCELOCK_CLIENT_USER: "root",
      FENCELOCK_CLIENT_PASSWORD: "secret",
      FENCELOCK_NEW_PASSWORD: "secret",
    }
    const grant = "auth grant viewer --prefix orders/ --read-only".split(" ")
    await promisify(execFile)(process.env.FENCELOCK_BIN, grant, { env: { ...process.env, ...env } })

    const ann = newClient(t, { endpoints, user: "ann", password: "secret" })
    const request = { id: "7", lock: "orders/1", input: "", remember: "1h" }
    await ann.updateOnce(["orders/1"], request, (txs) => txs.of("orders/1").put("state", "new"))
    await ann.update("orders/1", (tx) => tx.put("state", "paid"))

    const viewer = newClient(t, { endpoints, user: "viewer", password: "secret" })
    assert.equal(String(await viewer.peek("orders/1", "state")), "paid")
    assert.deepEqual(await collect(viewer.peekAll("orders/")), ["orders/1 state paid"])
    await assert.rejects(
      viewer.update("orders/1", (tx) => tx.delete("state")),
      DeniedError,
    )
    await assert.rejects(viewer.peek("teams/1", "state"), DeniedError)
    await assert.rejects(collect(viewer.peekAll("teams/")), DeniedError)
  })
})
