// JavaScript's teller. ledger_teller_test.go describes its commands.

import { createInterface } from "node:readline"
import * as fencelock from "../../../../../client/js/node_modules/fencelock/fencelock.js"

const client = new fencelock.Client({ endpoints: process.argv[2], ttl: `${process.argv[3]}s` })
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()

// Answers the last line, and resolves to the words of the next.
async function answer(text) {
  console.log(text)
  return (await lines.next()).value.split(" ")
}

async function read(lock) {
  const balance = BigInt(String(await lock.get("balance")))
  await answer(`read ${balance}`)
  return balance
}

async function transfer(locks, method, source, target, amount) {
  const lockOf = (name) => locks.find((lock) => lock.name === name)
  const debited = String((await read(lockOf(source))) - BigInt(amount))
  const credited = String((await read(lockOf(target))) + BigInt(amount))

  try {
    if (method === "commit") {
      const debit = { balance: debited, [`sent/${amount}`]: target }
      await locks.commit({ [source]: debit, [target]: { balance: credited } })
    } else {
      await lockOf(source).put("balance", debited)
      await lockOf(target).put("balance", credited)
    }
  } catch (error) {
    if (error instanceof fencelock.UncertainError) return "undecided"
    throw error
  }
  return "ok"
}

async function serve(locks) {
  let command = await answer("ok")
  while (command[0] !== "unlock") command = await answer(await transfer(locks, ...command))
  return "ok"
}

function outcomeOf(error) {
  if (error instanceof fencelock.LostError || error instanceof fencelock.StaleError) return "lost"
  if (error instanceof fencelock.UncertainError) return "uncertain"
  if (error instanceof fencelock.LockedError) return "unavailable"
  if (error instanceof fencelock.UnavailableError) return "unavailable"
  throw error
}

for await (const line of lines) {
  const [, ...names] = line.split(" ")
  console.log(await client.lockAll(names, serve, { timeout: "30s" }).catch(outcomeOf))
}
