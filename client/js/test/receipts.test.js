import assert from "node:assert/strict"
import { it } from "node:test"
import { keepReceipts, receiptsOf } from "../node_modules/fencelock/lib/receipts.js"

const HOLDERS = 50_000

function keep(holder, prefix, number, committed) {
  keepReceipts([[holder, { prefix, number }]], { committed })
}

it("receipts name the latest commit of their own holder", () => {
  const holder = { name: "a", token: 1 }
  keep(holder, "first:", 1n, false)
  for (const number of [1n, 3n, 2n]) keep(holder, "second:", number, true)
  keep(holder, "second:", 4n, false)

  assert.deepEqual(receiptsOf(holder), ["first:", "committed-second:3"])
  assert.deepEqual(receiptsOf({ ...holder, token: 2 }), [])
})

it("receipts are kept for an active holder, and dropped for an idle one", () => {
  const active = { name: "active", token: 1 }
  const idle = { name: "idle", token: 1 }
  keep(active, "prefix:", 1n, true)
  keep(idle, "prefix:", 1n, true)

  for (const name of ["first crowd", "second crowd"]) {
    for (let token = 1; token < HOLDERS; token++) keep({ name, token }, "prefix:", 1n, true)
    keep(active, "prefix:", 2n, false)
    assert.deepEqual(receiptsOf(active), ["committed-prefix:1"])
  }

  assert.deepEqual(receiptsOf(idle), [])
})
