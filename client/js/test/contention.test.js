// What a wait for a lock costs the cluster.

import assert from "node:assert/strict"
import { it } from "node:test"
import { control, eventually, newClient, startCluster, startProxy, unique } from "./support.js"

it("a contended lock costs two commits", async (t) => {
  // Nobody else writes to this cluster, and a token is the revision of a commit.
  const [member] = (await startCluster(t)).http
  const proxy = await startProxy(t, member)
  const holders = newClient(t, { endpoints: member })
  const waiters = newClient(t, { endpoints: proxy.url })
  await waiters.acquire(unique()) // opens the session, and keeps it open

  let commits
  await eventually("a wait ends within the first poll, which a stall can prevent", async () => {
    const name = unique()
    const holder = await holders.acquire(name)
    const began = performance.now()
    await assert.rejects(waiters.acquire(name, { timeout: "0s" }), { name: "LockedError" })
    const waiting = waiters.lock(name, () => {})
    await eventually("it waits", async () => {
      const state = await control("GET", `${member}/v1/locks/${name}`)
      return state.waiters?.length === 1
    })
    await holder.release()
    await waiting
    const next = await holders.acquire(name)
    if (performance.now() - began >= 1000) return false

    // A request that finds its claim commits too, but makes no revision.
    const requests = await proxy.requests("POST", `/v1/locks/${name}`)
    const revisions = Number(next.token - holder.token) - 4 // less the try, and the holder's writes
    commits = revisions + requests.length - 2
    return true
  })
  assert.equal(commits, 2)
})
