// The calls of fencing/sqlfence/schema/README.md, and how each database tells whether a
// transaction is open.
//
// Arguments are written into the statement, because drivers and ORMs agree on no placeholder. A
// name goes as hex digits and a token has only digits, so neither needs escaping.

import { textOf } from "./drivers.js"
import { FenceError } from "./errors.js"

const hex = (name) => Buffer.from(name).toString("hex")

// The cast is for ORMs that cannot read a column of the type void.
const select = (name) => (guard) =>
  `SELECT ${name}(convert_from(decode('${hex(guard.name)}', 'hex'), 'UTF8'), ${guard.token})::text`
const call = (name) => (guard) => `CALL ${name}(_utf8mb4 x'${hex(guard.name)}', ${guard.token})`
const insert = (name) => (guard) =>
  `INSERT INTO ${name} VALUES (CAST(x'${hex(guard.name)}' AS TEXT), ${guard.token})`

const dialects = {
  postgresql: {
    begin: (level) => [level ? `BEGIN ISOLATION LEVEL ${level}` : "BEGIN"],
    advance: select("fencelock_advance"),
    enter: select("fencelock_advance"),
    leave: select("fencelock_check"),
    async inTransaction(query) {
      // A local setting outlives its statement only in a transaction.
      await query("SELECT set_config('fencelock.probe', 'fencelock open', true)")
      const result = await query("SELECT upper(current_setting('fencelock.probe', true)) AS probe")
      return textOf(result).includes("FENCELOCK OPEN")
    },
  },
  mysql: {
    // If the server ends the transaction, as after a deadlock, later statements must not commit.
    prepare: "SET @fencelock_autocommit = @@autocommit, autocommit = 0",
    restore: "SET autocommit = @fencelock_autocommit",
    begin: (level) => (level ? [`SET TRANSACTION ISOLATION LEVEL ${level}`, "BEGIN"] : ["BEGIN"]),
    enterOutlastsCommit: true,
    advance: call("fencelock_advance"),
    enter: call("fencelock_enter"),
    leave: call("fencelock_leave"),
    inTransaction: (query) => failsInTransaction(query, "SET TRANSACTION READ WRITE"),
  },
  sqlite: {
    begin: () => ["BEGIN IMMEDIATE"], // always serializable
    enterOutlastsCommit: true,
    advance: insert("fencelock_advance"),
    enter: insert("fencelock_enter"),
    leave: insert("fencelock_leave"),
    inTransaction: (query) => failsInTransaction(query, "BEGIN"),
    // The number that other databases put into a refusal.
    describeFence: (guard) =>
      "SELECT 'the fence is at ' || coalesce(max(token), (SELECT token FROM fencelock_floor)) " +
      `AS fence FROM fencelock_fence WHERE guard = CAST(x'${hex(guard.name)}' AS TEXT)`,
  },
}

async function failsInTransaction(query, statement) {
  try {
    await query(statement)
  } catch (error) {
    if (error.errno === 1568 || /within a transaction/.test(error.message)) return true
    throw error
  }
  await query("ROLLBACK")
  return false
}

export function dialectOf(name) {
  if (!Object.hasOwn(dialects, name)) {
    throw new FenceError('the first argument must be "postgresql", "mysql" or "sqlite"')
  }
  return dialects[name]
}

/** Returns the fence's own code in an error, such as FL001. ORMs keep only the message. */
export function fenceCode(error) {
  return /fencelock (FL\d{3}):/.exec(error?.message)?.[1]
}

/** Reports whether the transaction was rolled back, and may succeed if it is run again. */
export function isConflict(error) {
  if (["40001", "40P01"].includes(error?.code) || error?.errno === 1213) return true
  return /fencelock 40001:/.test(error?.message)
}

/** Reports whether an error from COMMIT guarantees that nothing was committed. */
export function refusesCommit(error) {
  return isConflict(error) || /^(23...|P0001|SQLITE_(BUSY|CONSTRAINT).*)$/.test(error?.code)
}
