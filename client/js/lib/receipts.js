// The receipts that databases have returned when this process passed a fence. A rollback undoes a
// pass, so an older holder can get in between two transactions of a newer one. The receipts let the
// fence detect this, and also that a committed pass has been lost.

"use strict"

const { firstValue } = require("./dialects.js")
const { FenceError } = require("./errors.js")

const HOLDERS = 50_000 // receipts are kept for at least this many holders, and at most twice that

// For each name and token, a Map from each stem to the number of its last committed pass, or 0.
let recent = new Map()
let older = new Map()

const keyOf = ({ name, token }) => `${name}#${token}`
const stemsOf = (guard) => recent.get(keyOf(guard)) ?? older.get(keyOf(guard)) ?? new Map()

/** Returns the receipts that a guard's next pass has to show. */
function receiptsOf(guard) {
  return [...stemsOf(guard)].map(([stem, number]) => (number ? `committed-${stem}${number}` : stem))
}

/** Returns the receipt in the result of a pass. */
function parseReceipt(result) {
  const found = /^(receipt:[0-9a-f]+:[0-9a-z.]+:)(\d+)$/.exec(firstValue(result))
  if (!found) throw new FenceError("the fence's receipt is missing: does a plugin rewrite results?")
  return { stem: found[1], number: BigInt(found[2]) }
}

/** Keeps a Map from guards to their receipts. */
function keepReceipts(receipts, { committed }) {
  for (const [guard, { stem, number }] of receipts) {
    const stems = stemsOf(guard)
    const known = stems.get(stem) ?? 0n
    stems.set(stem, committed && number > known ? number : known)

    if (recent.size >= HOLDERS) {
      older = recent
      recent = new Map()
    }
    recent.set(keyOf(guard), stems)
  }
}

module.exports = { keepReceipts, parseReceipt, receiptsOf }
