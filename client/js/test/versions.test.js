// What a client says if a member does not understand its request.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import express from "express"
import { control, members, newClient, serve, startProgram, startProxy, unique } from "./support.js"

const UNKNOWN_FIELD = { status: 400, problem: "body" }

// Returns a client, and the proxy in front of its member. The member's identity lacks some fields.
async function connect(t, ...missing) {
  const identity = await control("GET", `${members[0]}/v1/cluster`)
  for (const field of missing) delete identity[field]

  const faults = await startProxy(t)
  const app = express()
  const asked = []
  app.get("/v1/cluster", (request, response) => {
    asked.push(request)
    response.json(identity)
  })
  app.use(express.raw({ type: () => true }), async (request, response) => {
    const { method, url, body } = request
    const headers = { ...request.headers, connection: "keep-alive" }
    const answer = await fetch(faults.url + url, { method, headers, body })
    response.writeHead(answer.status, Object.fromEntries(answer.headers))
    response.end(await answer.bytes())
  })

  const url = await serve(t, app)
  return { url, faults, asked, client: newClient(t, { endpoints: url }) }
}

function tooOld(url, answer) {
  return new RegExp(
    `the member at ${new URL(url).host} is too old for this request \\(${answer}\\): ` +
      "upgrade the members before their clients",
  )
}

describe("a member that is too old", { concurrency: 4 }, () => {
  it("serves what it understands, and is not asked for its age", async (t) => {
    const { client, asked } = await connect(t, "api", "namespace")
    await client.lock(unique(), (lock) => lock.put("key", "1"))
    assert.equal(await client.peek(unique(), "key"), undefined)
    assert.equal(asked.length, 0)
  })

  for (const status of [404, 405]) {
    it(`is named after a bare ${status}`, async (t) => {
      const { url, client, faults } = await connect(t, "api")
      await faults.inject("refuse", "GET", "/v1/peek", { status })
      const message = tooOld(url, `status ${status}`)
      await assert.rejects(client.peek("a", "key"), { name: "FencelockError", message })
    })
  }

  it("is named after it has refused a body, which stays a refusal", async (t) => {
    const { url, client, faults } = await connect(t, "api")
    const lock = await client.acquire(unique())
    const message = tooOld(url, ".+")

    await faults.inject("refuse", "POST", "/v1/commit", UNKNOWN_FIELD)
    await assert.rejects(lock.put("key", "1"), { name: "FencelockError", status: 400, message })

    await faults.inject("refuse", "POST", "/v1/commit", { status: 404 })
    await assert.rejects(lock.put("key", "1"), { name: "UncertainError", message })
  })

  it("is not assumed to have the default namespace", async (t) => {
    const { url } = await connect(t, "api", "namespace")
    const env = { FENCELOCK_HTTP: url, FENCELOCK_CLIENT_NAMESPACE: "fencelock/" }
    const source = 'await (await import("fencelock")).peek("a", "key")'
    assert.match(await startProgram(t, source, { env }).exits(1), tooOld(url, ".+"))
  })
})

describe("a member that is not too old", { concurrency: 4 }, () => {
  it("keeps its own words for a body, even if it then hangs", async (t) => {
    const faults = await startProxy(t)
    const lock = await newClient(t, { endpoints: faults.url }).acquire(unique())
    const want = { name: "FencelockError", status: 400, message: /^(?!.*(too old|in between))/ }

    await faults.inject("refuse", "POST", "/v1/commit", UNKNOWN_FIELD)
    await assert.rejects(lock.put("key", "1"), want)
    await faults.inject("hang", "GET", "/v1/cluster")
    await assert.rejects(lock.put("key", "1"), want)
  })

  it("is told from a server that is no member", async (t) => {
    const faults = await startProxy(t)
    await faults.inject("refuse", "GET", "/v1/peek", { status: 404 })
    const peek = (endpoints) => newClient(t, { endpoints }).peek("a", "key")

    await assert.rejects(peek(faults.url), { message: /^(?!.*2379).*such as a proxy/ })
    await assert.rejects(peek(await serve(t, express())), /not from fencelock.*2379/)
  })
})
