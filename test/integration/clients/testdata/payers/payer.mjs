// JavaScript's payer. ledger_payer_test.go describes its commands.

import { createInterface } from "node:readline"
import * as fencelock from "../../../../../client/js/node_modules/fencelock/fencelock.js"

const client = new fencelock.Client({ endpoints: process.argv[2], ttl: `${process.argv[3]}s` })
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()

async function pay(method, id, source, target, amount, call) {
  let runs = 0
  async function transfer(txs) {
    const [from, to] = [txs.of(source), txs.of(target)]
    const debited = BigInt(String(await from.get("balance"))) - BigInt(amount)
    const credited = BigInt(String(await to.get("balance"))) + BigInt(amount)
    if (++runs === 1) {
      console.log("read")
      await lines.next()
    }
    if (debited < 0) return `declined-${call}`

    const result = `paid-${call}`
    from.put("balance", String(debited))
    from.put(`paid/${id}`, result)
    to.put("balance", String(credited))
    return result
  }

  const options = { timeout: "30s" }
  if (method !== "once") {
    const result = await client.updateAll([source, target], transfer, options)
    return `ok ${result} ${runs}`
  }
  const request = { id, lock: source, input: `${target} ${amount}`, remember: "1h" }
  const { result, repeat } = await client.updateOnce([source, target], request, transfer, options)
  return `${repeat ? "repeat" : "ok"} ${result} ${runs}`
}

function outcomeOf(error) {
  if (error instanceof fencelock.IDReusedError) return "reused"
  if (error instanceof fencelock.UncertainError) return "uncertain"
  if (error instanceof fencelock.DeniedError) return "refused" // from the test's proxy
  if (error instanceof fencelock.LostError || error instanceof fencelock.StaleError) return "lost"
  if (error instanceof fencelock.LockedError) return "unavailable"
  if (error instanceof fencelock.UnavailableError) return "unavailable"
  throw error
}

for await (const line of lines) {
  if (line !== "continue") console.log(await pay(...line.split(" ")).catch(outcomeOf))
}
