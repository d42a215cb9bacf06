// The transfer that docs/guides/kv.md shows.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { newClient, unique } from "./support.js"

function transfer(client, source, target, amount) {
  async function move(locks) {
    const changes = new Map()
    for (const lock of locks) {
      const text = String(await lock.get("balance"))
      if (!/^\d+$/.test(text)) throw new Error(`${lock.name} has no readable balance`)
      const balance = BigInt(text) + BigInt(lock === locks[0] ? -amount : amount)
      if (balance < 0) throw new Error("not enough money") // nothing is written
      changes.set(lock.name, { balance: String(balance) })
    }
    await locks.commit(changes) // both accounts change, or neither
  }

  return client.lockAll([`accounts/${source}`, `accounts/${target}`], move, { timeout: "30s" })
}

async function openAccounts(t, ...initial) {
  const client = newClient(t)
  const accounts = initial.map(() => unique())
  const names = accounts.map((account) => `accounts/${account}`)
  await client.lockAll(names, (locks) =>
    locks.commit(new Map(names.map((name, index) => [name, { balance: initial[index] }]))),
  )

  const read = async (lock) => (await lock.get("balance"))?.toString() ?? null
  const balances = () => client.lockAll(names, (locks) => Promise.all(locks.map(read)))
  return { client, accounts, balances }
}

describe("a transfer", { concurrency: 4 }, () => {
  it("moves money in both directions, but no more than there is", async (t) => {
    const { client, accounts, balances } = await openAccounts(t, "100", "100")
    const [a, b] = accounts
    const both = () => [transfer(client, a, b, 10), transfer(client, b, a, 3)]
    await Promise.all([...both(), ...both(), ...both()])

    await assert.rejects(transfer(client, a, b, 80), /not enough money/)
    assert.deepEqual(await balances(), ["79", "121"])
  })

  for (const balance of [null, "", "ten"]) {
    it(`does not take the balance ${JSON.stringify(balance)} for zero`, async (t) => {
      const { client, accounts, balances } = await openAccounts(t, "100", balance)
      await assert.rejects(transfer(client, ...accounts, 10), /no readable balance/)
      assert.deepEqual(await balances(), ["100", balance])
    })
  }
})
