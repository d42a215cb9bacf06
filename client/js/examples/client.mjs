// A client that is configured in code, a wrapped function, and a lock without a function.

import { Client } from "fencelock"

await using locks = new Client({
  endpoints: process.env.FENCELOCK_HTTP,
  ttl: "30s",
  logger: console,
})

// locked passes the lock to the function, before the arguments of the call.
const rename = locks.locked(
  (id) => `users/${id}`,
  (l, id, name) => l.put("name", name),
)
await rename(7, "Ann")

{
  await using held = await locks.acquire("deploy", { timeout: "60s" })
  await held.put("version", "2")
}
