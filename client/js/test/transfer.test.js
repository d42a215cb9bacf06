// The transfer that docs/guides/kv.md shows.

import assert from "node:assert/strict"
import { describe, it } from "node:test"
import { IDReusedError } from "fencelock"
import { newClient, unique } from "./support.js"

async function transfer(client, id, from, to, amount) {
  if (!Number.isSafeInteger(amount) || amount <= 0) {
    throw new RangeError("the amount must be a positive integer")
  }

  async function move(txs) {
    const debited = await readBalance(txs.of(from))
    const credited = await readBalance(txs.of(to))
    if (debited === null || credited === null) return "no such account"
    if (debited < amount) return "not enough money"
    txs.of(from).put("balance", `${debited - BigInt(amount)}`)
    txs.of(to).put("balance", `${credited + BigInt(amount)}`)
    return "paid"
  }

  const request = { id, lock: from, input: `${amount} to ${to}`, remember: "1h" }
  const { result } = await client.updateOnce([from, to], request, move, { timeout: "30s" })
  return result.toString()
}

async function readBalance(account) {
  const value = await account.get("balance")
  if (value === undefined) return null
  if (!/^\d+$/.test(value.toString())) throw new Error("the balance is not a number")
  return BigInt(value.toString())
}

async function openAccounts(t, ...initial) {
  const client = newClient(t)
  const names = initial.map(() => `accounts/${unique()}`)
  await client.lockAll(names, (locks) =>
    locks.commit(new Map(names.map((name, index) => [name, { balance: initial[index] }]))),
  )

  const read = async (name) => (await client.peek(name, "balance"))?.toString() ?? null
  return { client, accounts: names, balances: () => Promise.all(names.map(read)) }
}

describe("a transfer", { concurrency: 4 }, () => {
  it("moves money in both directions, once for each ID", async (t) => {
    const { client, accounts, balances } = await openAccounts(t, "100", "100")
    const [a, b] = accounts
    const both = (id) => [transfer(client, id, a, b, 10), transfer(client, id, b, a, 3)]
    const results = await Promise.all(["1", "2", "3", "1"].flatMap(both))

    assert.deepEqual(new Set(results), new Set(["paid"]))
    await assert.rejects(transfer(client, "1", a, b, 11), IDReusedError)
    assert.deepEqual(await balances(), ["79", "121"])
  })

  it("stays declined after a deposit", async (t) => {
    const { client, accounts, balances } = await openAccounts(t, "10", "100")
    const [a, b] = accounts
    assert.equal(await transfer(client, "1", a, b, 50), "not enough money")
    assert.equal(await transfer(client, "2", b, a, 90), "paid")
    assert.equal(await transfer(client, "1", a, b, 50), "not enough money")
    assert.deepEqual(await balances(), ["100", "10"])
  })

  it("is exact, and takes only a positive integer", async (t) => {
    const { client, accounts, balances } = await openAccounts(t, "9007199254740993", "0")
    for (const amount of ["30", 1.5, 0, -10]) {
      await assert.rejects(transfer(client, "1", ...accounts, amount), RangeError)
    }
    await transfer(client, "1", ...accounts, 10)
    assert.deepEqual(await balances(), ["9007199254740983", "10"])
  })

  it("is declined if an account does not exist", async (t) => {
    const { client, accounts, balances } = await openAccounts(t, "100", null)
    assert.equal(await transfer(client, "1", ...accounts, 10), "no such account")
    assert.deepEqual(await balances(), ["100", null])
  })

  for (const balance of ["", "ten"]) {
    it(`does not take the balance ${JSON.stringify(balance)} for zero`, async (t) => {
      const { client, accounts, balances } = await openAccounts(t, "100", balance)
      await assert.rejects(transfer(client, "1", ...accounts, 10), /not a number/)
      assert.deepEqual(await balances(), ["100", balance])
    })
  }
})
