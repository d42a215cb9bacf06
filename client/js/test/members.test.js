// Host names with several addresses, and endpoints of two clusters. These tests replace the
// resolver and the clock of the process, so they run one at a time.

import assert from "node:assert/strict"
import { randomInt } from "node:crypto"
import dns from "node:dns"
import { once } from "node:events"
import { readFileSync } from "node:fs"
import net from "node:net"
import { pipeline } from "node:stream"
import { describe, it } from "node:test"
import { promisify } from "node:util"
import {
  awaitWaiters,
  defer,
  eventually,
  members,
  newClient,
  startCluster,
  startProxy,
  unique,
} from "./support.js"

// The renewal worker uses the real resolver. This label is too long for a DNS query, so the
// worker's lookups fail at once, and it has to keep using the addresses that it was given.
const HOST = `${"m".repeat(64)}.test`

const take = (client, name = unique()) => client.lock(name, () => {}, { timeout: "30s" })

/** Replaces the resolver, and returns its table. The lookup of a name without addresses fails. */
function resolver(t) {
  const hosts = new Map()
  const real = dns.lookup
  const lookup = (host, options, callback) => {
    if (!hosts.has(host)) return real(host, options, callback)
    const found = hosts.get(host).map((address) => ({ address, family: 4 }))
    setImmediate(callback, found.length > 0 ? null : new Error("the resolver is down"), found)
  }

  t.mock.method(dns, "lookup", lookup)
  t.mock.method(dns.promises, "lookup", promisify(lookup))
  return hosts
}

/** Listens on a loopback address. refuse() breaks all connections, and refuses new ones. */
async function listen(t, host, port, onConnection) {
  const sockets = []
  const server = net.createServer((socket) => {
    sockets.push(socket.on("error", () => {}))
    onConnection?.(socket)
  })

  const refuse = () => {
    server.close()
    for (const socket of sockets) socket.destroy()
  }
  defer(t, refuse)

  await once(server.listen(port, host), "listening")
  return { host, port: server.address().port, refuse }
}

/** Gives HOST one address for each of the given members, with a proxy behind it. */
async function serve(t, targets) {
  const network = `127.${randomInt(1, 255)}.${randomInt(1, 255)}`
  const addresses = []
  for (const target of targets) {
    const faults = await startProxy(t, target)
    const forward = (socket) =>
      pipeline(socket, net.connect(new URL(faults.url).port, "127.0.0.1"), socket, () => {})
    const host = `${network}.${addresses.length + 1}`
    const listener = await listen(t, host, addresses[0]?.port ?? 0, forward)
    addresses.push({ ...listener, ...faults, ignore: () => faults.inject("hang", "", "/") })
  }

  const hosts = resolver(t).set(
    HOST,
    addresses.map(({ host }) => host),
  )
  return { endpoints: `http://${HOST}:${addresses[0].port}`, addresses, hosts }
}

/** Returns the first address that has received such a request, if any. */
async function receiver(addresses, method, path) {
  for (const address of addresses) {
    if ((await address.requests(method, path)).length > 0) return address
  }
}

describe("a host name", () => {
  for (const fault of ["refuse", "ignore"]) {
    it(`serves a holder and a new caller if one address begins to ${fault} them`, async (t) => {
      const { endpoints, addresses, hosts } = await serve(t, members)
      const lock = await newClient(t, { endpoints, ttl: "12s" }).acquire(unique())
      const used = await receiver(addresses, "POST", "/v1/sessions")
      const others = addresses.filter((address) => address !== used)

      await used[fault]()
      hosts.set(HOST, [used.host, ...others.map(({ host }) => host)])

      await take(newClient(t, { endpoints }))
      await eventually("another address renews", () => receiver(others, "PUT", "/v1/sessions/"), 30)
      await lock.put("key", "value")
      await lock.release()
    })

    it(`is followed by a waiter if its old address begins to ${fault} it`, async (t) => {
      const { endpoints, addresses, hosts } = await serve(t, members.slice(0, 2))
      const [old, next] = addresses
      const name = unique()
      const lock = await newClient(t).acquire(name)

      hosts.set(HOST, [old.host])
      const client = newClient(t, { endpoints })
      const waiting = take(client, name)
      await awaitWaiters(name, 1)

      hosts.set(HOST, [next.host])
      await old[fault]()
      await take(client)

      await lock.release()
      await waiting
      await old.heal()
    })
  }

  it("is looked up until that succeeds", async (t) => {
    const hosts = resolver(t).set("localhost", [])
    const taking = take(newClient(t, { endpoints: members[0].replace("127.0.0.1", "localhost") }))
    await eventually("it has failed twice", () => dns.promises.lookup.mock.callCount() > 2)

    hosts.set("localhost", ["127.0.0.1"])
    await taking
  })

  it("is what TLS verifies", async (t) => {
    const { http, ca } = await startCluster(t, { tls: true }) // for localhost and 127.0.0.1
    const { port } = new URL(http[0])
    const tls = { ca: readFileSync(ca) }
    const addresses = ["127.0.0.2", "127.0.0.1"]
    resolver(t).set("localhost", addresses).set("other.test", addresses)

    const silent = await listen(t, addresses[0], port)
    await take(newClient(t, { endpoints: `localhost:${port}`, tls }))

    silent.refuse()
    await assert.rejects(take(newClient(t, { endpoints: `other.test:${port}`, tls })), {
      name: "TLSError",
      message: /other\.test\. is not in the cert/,
    })
  })
})

describe("two clusters", () => {
  const isRefused = (client) =>
    take(client).then(
      () => false,
      (error) => /two clusters/.test(error.message) || Promise.reject(error),
    )

  it("are refused behind one name", async (t) => {
    const { endpoints } = await serve(t, [members[0], (await startCluster(t)).http[0]])
    const client = newClient(t, { endpoints })
    await eventually("they are refused", () => isRefused(client))
  })

  it("are refused after a late answer, until the endpoints agree", async (t) => {
    const foreign = await startProxy(t, (await startCluster(t)).http[0])
    await foreign.inject("late-answer", "", "/")
    const client = newClient(t, { endpoints: [members[0], foreign.url] })
    await take(client)

    await foreign.heal()
    await eventually("they are refused", () => isRefused(client))

    await foreign.inject("late-answer", "", "/")
    assert(await isRefused(client))
    await foreign.retarget(members[1])
    await foreign.heal()
    await eventually("they agree", async () => !(await isRefused(client)))
  })

  it("are refused if one was absent at first", async (t) => {
    const foreign = await startProxy(t, (await startCluster(t)).http[0])
    await foreign.inject("refuse", "", "/")
    const client = newClient(t, { endpoints: [members[0], foreign.url] })
    await take(client)

    await foreign.heal()
    const { uptime } = process
    t.mock.method(process, "uptime", () => uptime() + 10)

    // Take only one lock. Among many, a slow request would be hedged to that member.
    await isRefused(client)
    const answered = async () => (await foreign.requests("GET", "/")).some(({ status }) => status)
    await eventually("it is asked again", answered, 30)
    await eventually("they are refused", () => isRefused(client), 30)
  })

  it("are refused at the first lock if both are slow", async (t) => {
    const [ours, foreign] = [
      await startProxy(t),
      await startProxy(t, (await startCluster(t)).http[0]),
    ]

    // The client waits only briefly for the other endpoints after the first answer. On a stalled
    // machine, that wait ends too early, and the test starts over.
    await eventually("a first lock is refused", async () => {
      for (const faults of [ours, foreign]) await faults.inject("late-answer", "GET", "/v1/cluster")

      const asked = async () => (await ours.requests("GET", "/v1/cluster")).length
      const before = await asked()
      const refused = isRefused(newClient(t, { endpoints: [ours.url, foreign.url] }))
      // The second request for the cluster's ID precedes the opening of the session.
      await eventually("the survey has been waited for", async () => (await asked()) >= before + 2)

      await Promise.all([ours.heal(), foreign.heal()])
      return refused
    })
  })
})
