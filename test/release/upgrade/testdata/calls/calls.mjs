// The calls that old_members_test.go describes. Arguments: ENDPOINT LOCK.

import * as fencelock from "../../../../../client/js/fencelock.js"

const [endpoints, name] = process.argv.slice(2)
const client = new fencelock.Client({ endpoints })

const calls = {
  put: () =>
    client.lock(name, async (lock) => {
      await lock.put("key", "first")
      return lock.get("key")
    }),
  update: () =>
    client.update(name, async (tx) => {
      const old = await tx.get("key")
      tx.put("key", "second")
      return old
    }),
  peek: () => client.peek(name, "key"),
}

for (const [what, call] of Object.entries(calls)) {
  try {
    console.log(`${what}: ${await call()}`)
  } catch (error) {
    if (!(error instanceof fencelock.FencelockError)) throw error
    console.log(`${what}: failed: ${error.message}`)
  }
}
await client.close()
