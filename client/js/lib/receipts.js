// The receipts that databases have returned when this process passed a fence. A rollback undoes a
// pass, so an older holder can get in between two transactions of a newer one. The receipts let the
// fence detect this, and also that a committed pass has been lost.

"use strict"

const { firstValue } = require("./dialects.js")
const { FenceError } = require("./errors.js")

const HOLDERS = 50_000 // receipts are kept for at least this many holders, and at most twice that

// For each name and token, a Map from each receipt prefix to the number of its last committed pass, or 0.
let recent = new Map()
let older = new Map()

const keyOf = ({ name, token }) => `${name}#${token}`
const prefixesOf = (guard) => recent.get(keyOf(guard)) ?? older.get(keyOf(guard)) ?? new Map()

/** Returns the receipts that a guard's next pass has to show. */
function receiptsOf(guard) {
  return [...prefixesOf(guard)].map(([prefix, number]) =>
    number ? `committed-${prefix}${number}` : prefix,
  )
}

/** Returns the receipt in the result of a pass. */
function parseReceipt(result) {
  const found = /^(receipt:[0-9a-f]+:[0-9a-z.]+:)(\d+)$/.exec(firstValue(result))
  if (!found) throw new FenceError("the fence's receipt is missing: does a plugin rewrite results?")
  return { prefix: found[1], number: BigInt(found[2]) }
}

/** Keeps a Map from guards to their receipts. */
function keepReceipts(receipts, { committed }) {
  for (const [guard, { prefix, number }] of receipts) {
    const prefixes = prefixesOf(guard)
    const known = prefixes.get(prefix) ?? 0n
    prefixes.set(prefix, committed && number > known ? number : known)

    if (recent.size >= HOLDERS) {
      older = recent
      recent = new Map()
    }
    recent.set(keyOf(guard), prefixes)
  }
}

module.exports = { keepReceipts, parseReceipt, receiptsOf }
