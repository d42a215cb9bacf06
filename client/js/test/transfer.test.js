// The transfer that docs/guides/kv.md shows.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { newClient, unique } from "./support.js"

async function transfer(client, from, to, amount) {
  if (!Number.isSafeInteger(amount) || amount <= 0) {
    throw new RangeError("the amount must be a positive integer")
  }

  async function move(locks) {
    const debited = (await readBalance(locks[0])) - BigInt(amount)
    const credited = (await readBalance(locks[1])) + BigInt(amount)
    if (debited < 0) throw new Error("not enough money")
    await locks.commit({ [from]: { balance: `${debited}` }, [to]: { balance: `${credited}` } })
  }

  return client.lockAll([from, to], move, { timeout: "30s" })
}

async function readBalance(account) {
  const text = String(await account.get("balance"))
  if (!/^\d+$/.test(text)) throw new Error(`${account.name} has no readable balance`)
  return BigInt(text)
}

async function openAccounts(t, ...initial) {
  const client = newClient(t)
  const names = initial.map(() => `accounts/${unique()}`)
  await client.lockAll(names, (locks) =>
    locks.commit(new Map(names.map((name, index) => [name, { balance: initial[index] }]))),
  )

  const read = async (lock) => (await lock.get("balance"))?.toString() ?? null
  const balances = () => client.lockAll(names, (locks) => Promise.all(locks.map(read)))
  return { client, accounts: names, balances }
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

  it("is exact, and takes only a positive integer", async (t) => {
    const { client, accounts, balances } = await openAccounts(t, "9007199254740993", "0")
    for (const amount of ["30", 1.5, 0, -10]) {
      await assert.rejects(transfer(client, ...accounts, amount), RangeError)
    }
    await transfer(client, ...accounts, 10)
    assert.deepEqual(await balances(), ["9007199254740983", "10"])
  })

  for (const balance of [null, "", "ten"]) {
    it(`does not take the balance ${JSON.stringify(balance)} for zero`, async (t) => {
      const { client, accounts, balances } = await openAccounts(t, "100", balance)
      await assert.rejects(transfer(client, ...accounts, 10), /no readable balance/)
      assert.deepEqual(await balances(), ["100", balance])
    })
  }
})
