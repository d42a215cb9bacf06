// How programs use the package. package.test.js has TypeScript check this; nothing runs it.

import { readFileSync } from "node:fs"
import type { IncomingMessage } from "node:http"
import pg from "pg"
import { type BaseLock, Client, type Lock, LockedError, LostError, Sequencer } from "fencelock"
import { acquire, lock, locked, once, semaphore, transaction } from "fencelock"
import { peek, peekAll, update, updateAll, updateOnce } from "fencelock"

declare const request: IncomingMessage
const pool = new pg.Pool()
const tls = { ca: readFileSync("ca.pem") }
const client = new Client({ endpoints: ["a:2382"], tls, logger: console, labels: { team: "a" } })

const balance: number = await client.lock("a", async (l) => {
  await l.put("balance", new Uint8Array())
  // @ts-expect-error: the record may be missing
  ;(await l.get("balance")).toString()
  // @ts-expect-error: only the caller of acquire releases
  await l.release()
  return l.transaction(pool, async (tx) => {
    const { rows } = await tx.query<{ balance: number }>("SELECT $1", [1])
    return rows[0].balance
  })
})

await lock("a", (l) => l.check(), { shared: true, signal: new AbortController().signal })
await semaphore("a", 3, (p: BaseLock) => p.progress(), { maxSilence: "30s", maxDuration: "1h" })
// @ts-expect-error: a shared lock has no token
await lock("a", (l) => l.sequencer, { shared: true })
// @ts-expect-error: nor has a permit
await semaphore("a", 3, (permit) => permit.sequencer)
// @ts-expect-error: also if it is acquired
;(await acquire("a", { limit: 3 })).sequencer

// @ts-expect-error: a duration needs a unit
await acquire("a", { timeout: 5000 })

const held = await acquire("a", { timeout: "0s" })
const holder = Sequencer.parse(request.headers["fencing-token"], { name: "b" })
const text: string = await transaction(pool, [held, holder], () => "done")
await holder.transaction(pool, (tx) => tx.query(""), { isolationLevel: "serializable" })
await held.release()

{
  await using own = new Client()
  await using exclusive = await own.acquire("a")
  await using permit = await own.acquire(exclusive.token, { limit: 3 })
  // @ts-expect-error: a release has to be awaited
  using hasty = permit
  // @ts-expect-error: so does acquire
  await using promised = own.acquire("a")
}

await client.lockAll(["a", "b"], (locks) => transaction(pool, locks, () => {}), { timeout: "1s" })
await client.lockAll(["a", "b"], async (locks) => {
  await using set = locks
  const [a, b] = set
  await locks.commit({ [a.name]: { balance: "90", old: null }, [b.name]: new Map([["k", "v"]]) })
  await a.commit({ balance: new Uint8Array() })
  // @ts-expect-error: only null deletes
  await a.commit({ balance: undefined })
  // @ts-expect-error: a set takes its changes by lock
  await locks.commit({ balance: "90" })
})
// @ts-expect-error: the locks are exclusive
await client.lockAll(["a", "b"], () => {}, { shared: true })

const result = await once("a", async () => balance, { every: "1h", zone: "UTC", atMostOnce: true })
if (result.ran) result.value.toFixed()

const rename = locked(
  (id: number, _name: string) => `users/${id}`,
  (l, _id, name) => l.put("name", name),
)
const byID = locked(
  (id) => `users/${id}`,
  async (_l: Lock, id: number, name: string) => `${id.toFixed()} ${name}`,
)
await rename(7, await byID(7, text))
// @ts-expect-error: the wrapper has the parameters of its function
await byID("7", text)

const size: number = await update("a", async (tx) => {
  tx.put("k", (await tx.get("old")) ?? "")
  // @ts-expect-error: a read is awaited
  tx.put("k", tx.get("old"))
  return (await tx.list("k"))[0].value.length
})
await updateAll(["a", "b"], (txs) => txs.of("a").delete("k"), { timeout: "1s" })

const payment = { id: "7", lock: "a", input: String(size), remember: "1h" } as const
const { repeat } = await client.updateOnce(["a"], payment, async () => "paid")
await updateOnce(["a"], payment, (txs) => txs.of("a").put("k", String(repeat)))
// @ts-expect-error: a result is text or bytes
await updateOnce(["a"], payment, async () => ({ paid: true }))
// @ts-expect-error: there is no default time
await updateOnce(["a"], { id: "7", lock: "a", input: "" }, () => {})

for await (const record of peekAll("a/"))
  (await peek(record.lock, record.key))?.equals(record.value)

const lost = new LostError()
if (!lost.completed && lost.cause instanceof LockedError) lost.cause.owner?.toUpperCase()
await client.close()
