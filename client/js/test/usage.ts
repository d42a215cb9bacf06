// How programs use the package. package.test.js has TypeScript check this; nothing runs it.

import { readFileSync } from "node:fs"
import type { IncomingMessage } from "node:http"
import pg from "pg"
import { Client, type Lock, LockedError, LostError, Sequencer } from "fencelock"
import { acquire, fence, lock, locked, once, semaphore, transaction } from "fencelock"

declare const request: IncomingMessage
declare const orm: { raw(sql: string): Promise<unknown[]> }
const pool = new pg.Pool()
const tls = { ca: readFileSync("ca.pem") }
const client = new Client({ endpoints: ["a:2382"], tls, logger: console, labels: { team: "a" } })

const balance: number = await client.lock("a", async (l) => {
  await l.put("balance", new Uint8Array())
  await l.fence("postgresql", await pool.connect())
  await l.fence("postgresql", new pg.Client())
  await l.fence("mysql", (sql) => orm.raw(sql))
  // @ts-expect-error: a pool has no transaction
  await l.fence("postgresql", pool)
  // @ts-expect-error: the function drops its result
  await l.fence("mysql", (sql) => void orm.raw(sql))
  // @ts-expect-error: no such dialect
  await l.fence("oracle", new pg.Client())
  // @ts-expect-error: the record may be missing
  ;(await l.get("balance")).toString()
  // @ts-expect-error: only the caller of acquire releases
  await l.release()
  return l.transaction("postgresql", pool, async (tx) => {
    const { rows } = await tx.query<pg.QueryResult<{ balance: number }>>("SELECT $1", [1])
    return rows[0].balance
  })
})

await lock("a", (hold) => hold.check(), { shared: true, signal: new AbortController().signal })
await semaphore("a", 3, (permit) => permit.progress(), { maxSilence: "30s", maxDuration: "1h" })
// @ts-expect-error: a shared lock has no token
await lock("a", (hold) => hold.sequencer, { shared: true })
// @ts-expect-error: nor has a permit
await semaphore("a", 3, (permit) => permit.sequencer)
// @ts-expect-error: also if it is acquired
;(await acquire("a", { limit: 3 })).sequencer

// @ts-expect-error: a duration needs a unit
await acquire("a", { timeout: 5000 })

const held = await acquire("a", { timeout: "0s" })
const holder = Sequencer.parse(request.headers["fencing-token"], { name: "b" })
await fence("postgresql", new pg.Client(), [held, holder], { schema: "app" })
const text: string = await transaction("postgresql", pool, holder, () => "done")
await held.transaction("postgresql", pool, (tx) => tx.query(""), { isolation: "serializable" })
await held.release()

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

const lost = new LostError()
if (!lost.completed && lost.cause instanceof LockedError) lost.cause.owner?.toUpperCase()
await client.close()
