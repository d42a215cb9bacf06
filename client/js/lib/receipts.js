// What databases have answered to the passes of this process. A rollback undoes a pass, so an older
// holder can get in between two transactions of a newer one. The receipts let the fence notice.

const HOLDERS = 50_000 // the least number whose receipts are kept; at most twice as many are

let recent = new Map() // a Set of receipts for each name and token
let older = new Map()

const keyOf = ({ name, token }) => `${name}#${token}`

/** Returns the receipts that a guard's next pass has to show. */
export function receiptsOf(guard) {
  return [...(recent.get(keyOf(guard)) ?? older.get(keyOf(guard)) ?? [])]
}

export function keepReceipts(guard, issued) {
  const receipts = new Set([...receiptsOf(guard), ...issued])
  if (recent.size >= HOLDERS) {
    older = recent
    recent = new Map()
  }
  recent.set(keyOf(guard), receipts)
}
