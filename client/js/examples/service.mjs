// A service that passes the fence for its caller, who sends l.headers.
//
// A unique index on requests.name reveals a proxy's duplicate. Accept tokens only from callers that
// you trust: one that is too high locks out all future holders.

import { once } from "node:events"
import { createServer } from "node:http"
import pg from "pg"
import { Sequencer, StaleError, lock } from "fencelock"

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
const service = createServer(async (request, response) => {
  try {
    const holder = Sequencer.parse(request.headers["fencing-token"], { name: "accounts/42" })
    await holder.transaction(pool, async (tx) => {
      const record = "INSERT INTO requests (name) VALUES ($1) ON CONFLICT (name) DO NOTHING"
      const { rowCount } = await tx.query(record, [request.headers["fencing-request"]])
      if (rowCount === 0) return // the original has committed, so its duplicate succeeds too

      await tx.query("UPDATE accounts SET balance = balance - 10 WHERE id = 42")
    })
  } catch (error) {
    response.statusCode = error instanceof StaleError ? 409 : 500
  }
  response.end()
})
await once(service.listen(0, "127.0.0.1"), "listening")

const url = `http://127.0.0.1:${service.address().port}/withdraw`
await lock("accounts/42", async (l) => {
  const response = await fetch(url, { method: "POST", headers: l.headers, signal: l.signal })
  if (!response.ok) throw new Error(`withdraw: status ${response.status}`)
})
service.close()
await pool.end()
