// JavaScript's teller. transfers_test.go describes its commands.

import { createRequire } from "node:module"
import { createInterface } from "node:readline"

const require = createRequire(new URL("../../../../../client/js/test/", import.meta.url))
const { Client, LostError, StaleError, UncertainError, transaction } = require("fencelock")
const pg = require("pg")

const ACCOUNTS = ["\uff21", "\u{1f512}"]
const client = new Client({ endpoints: process.argv[2], ttl: `${process.argv[3]}s` })
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
pool.on("error", (error) => console.error(error.message))
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()

async function transfer(amount, source, stop) {
  async function reach(stage) {
    if (stage !== stop) return
    console.log("reached")
    await lines.next()
  }

  const [from, to] = [ACCOUNTS[source], ACCOUNTS[1 - source]]
  await client.lockAll([`orders/${from}`, `orders/${to}`], async (locks) => {
    await reach("locked")
    await transaction(pool, locks, async (tx) => {
      const { rows } = await tx.query("SELECT id, balance FROM accounts")
      const balances = Object.fromEntries(rows.map(({ id, balance }) => [id, balance]))
      await reach("read")

      const write = "UPDATE accounts SET balance = $1 WHERE id = $2"
      await tx.query(write, [balances[from] - amount, from])
      await tx.query(write, [balances[to] + amount, to])
      await tx.query("INSERT INTO ledger VALUES ($1)", [amount])
    })
    await reach("committed")
  })
  return "ok"
}

function outcomeOf(error) {
  if (error instanceof LostError) return error.completed ? "completed" : "lost"
  if (error instanceof StaleError) return "lost"
  if (error instanceof UncertainError) return "uncertain"
  throw error
}

for await (const line of lines) {
  const [amount, source, stop] = line.split(" ")
  console.log(await transfer(Number(amount), Number(source), stop).catch(outcomeOf))
}
